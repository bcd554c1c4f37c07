"""Examples of docs/deployment.md are accepted by the programs that read them."""

import re
import shutil
import sqlite3
import subprocess
import sys
import tomllib
from configparser import ConfigParser
from pathlib import Path
from textwrap import dedent

import pytest
import yaml

from deploy.local.prometheus import promtool
from heimdall.client.transport.job_message import MAX_BODY_BYTES
from tests.support.checkout import ROOT
from worker.config import Settings
from worker.operate.processes.count import needed_memory

PAGE = (ROOT / "docs/deployment.md").read_text(encoding="utf-8")


def example(name: str) -> str:
    """Return the code block that follows the named HTML comment in docs/deployment.md."""
    (text,) = re.findall(rf"<!-- {name} -->\n *```\w+\n(.*?)```", PAGE, re.DOTALL)
    return dedent(text)


def test_prometheus_accepts_the_scrape_job_of_the_gateways(tmp_path: Path) -> None:
    """The documented scrape job is valid, including the token file that gateways in Kubernetes require."""
    (job,) = yaml.safe_load(example("scrape job"))
    assert job.pop("kubernetes_sd_configs")  # Debian's Prometheus is built without it.
    job["authorization"]["credentials_file"] = str(tmp_path / "token")
    (tmp_path / "token").write_text("secret")
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump({"scrape_configs": [job]}))
    assert "SUCCESS" in promtool(["check", "config", "prometheus.yml"], tmp_path)


def test_prometheus_accepts_the_alertmanager_example(tmp_path: Path) -> None:
    """The deployed configuration remains valid when the Alertmanager example is added."""
    deployed = yaml.safe_load((ROOT / "deploy/prometheus/prometheus.yml").read_text())
    (tmp_path / "alerts.yml").write_text((ROOT / "deploy/prometheus/alerts.yml").read_text())
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(deployed | yaml.safe_load(example("alertmanager"))))
    assert "SUCCESS" in promtool(["check", "config", "prometheus.yml"], tmp_path)


def test_systemd_accepts_the_documented_unit_file(tmp_path: Path) -> None:
    """The example unit starts an existing program, and its stop timeout lets the worker drain."""
    unit = ConfigParser(interpolation=None)
    unit.read_string(example("unit"))
    service = unit["Service"]
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["scripts"]
    assert Path(service["ExecStart"]).name in scripts
    assert float(service["TimeoutStopSec"]) > Settings.model_fields["grace_s"].default
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd is not installed")
    file = tmp_path / "heimdall-worker.service"
    file.write_text(example("unit").replace(service["ExecStart"], "/bin/true"))
    done = subprocess.run(["systemd-analyze", "verify", file], check=False, capture_output=True, text=True)
    assert (done.returncode, "heimdall-worker" in done.stderr) == (0, False), done.stderr


def test_the_backup_of_a_running_registry_is_complete(tmp_path: Path) -> None:
    """The documented backup commands copy an open database. A folder stands in for the container."""
    (tmp_path / "artifacts").mkdir()
    with sqlite3.connect(tmp_path / "mlflow.db") as database:
        database.execute("CREATE TABLE versions AS SELECT 7 AS version")
        database.execute("BEGIN")  # As a server that is writing.
        script = example("backup").replace("docker compose exec -T mlflow ", "").replace("/data", str(tmp_path))
        script = script.replace("python", sys.executable, 1)
        subprocess.run(["sh", "-ec", script], check=True, cwd=tmp_path)
    subprocess.run(["tar", "-x", "-f", "mlflow.tar", "--one-top-level"], check=True, cwd=tmp_path)
    with sqlite3.connect(tmp_path / "mlflow/backup.db") as saved:
        assert saved.execute("SELECT version FROM versions").fetchall() == [(7,)]


def test_example_settings_for_large_jobs_fit_the_default_memory_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """The example settings are valid, and allow the largest body that the client can send."""
    for line in example("larger jobs").splitlines():
        monkeypatch.setenv(*line.split("="))
    assert Settings().max_body_bytes == MAX_BODY_BYTES


def test_small_container_settings_need_the_stated_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker accepts the settings for a small container together, and does not warn with 640 MiB."""
    for line in example("small container").splitlines():
        monkeypatch.setenv(*line.split("="))
    assert needed_memory(Settings()) == 640 << 20
