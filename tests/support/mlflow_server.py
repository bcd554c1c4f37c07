"""Helpers that run a real MLflow server, installed the same way as in deploy/Dockerfile."""

import hashlib
import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path

from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess
from heimdall_apps.stack.service import read_page
from tests.support.checkout import ROOT

LOCK = ROOT / "deploy/requirements/mlflow.lock"
READY_TIMEOUT_S = 300.0


def mlflow_environment() -> Path:
    """Return a virtual environment with the locked MLflow server. It is cached, as installing takes minutes."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "heimdall"
    venv = cache / f"mlflow-{hashlib.sha256(LOCK.read_bytes()).hexdigest()[:12]}"
    # The program appears before all its libraries have, so it does not show that an installation has ended.
    ready = venv / ".ready"
    if not ready.exists():
        install = ["--no-compile", "--no-deps", "--require-hashes", "-r", str(LOCK)]  # Most modules are never used.
        subprocess.run(
            ["sh", str(ROOT / "deploy/local/venv.sh"), str(venv), *install], check=True, cwd=ROOT, timeout=1800
        )
        ready.touch()
    return venv


@contextmanager
def mlflow_server(folder: Path, artifacts: str, env: Mapping[str, str]) -> Iterator[str]:
    """Start an MLflow server and yield its URL.

    Args:
        folder: existing directory for the database and for `mlflow.log`.
        artifacts: URI at which the server stores model files.
        env: extra environment variables for the server.
    """
    program = str(mlflow_environment() / "bin/mlflow")
    settings = {**os.environ, "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false", **env}
    with PortLease.take() as lease:
        url = f"http://127.0.0.1:{lease.port}"
        argv = [program, "server", "--host", "127.0.0.1", "--port", str(lease.port), "--workers", "1"]
        argv += ["--backend-store-uri", f"sqlite:///{folder}/mlflow.db", "--artifacts-destination", artifacts]
        process = OwnedProcess("MLflow", argv, settings, folder / "mlflow.log")
        with process.serving(lambda: read_page(f"{url}/health")[0] == HTTPStatus.OK, READY_TIMEOUT_S, "health check"):
            yield url
