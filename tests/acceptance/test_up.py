"""End-to-end tests of `heimdall up` and `heimdall demo` with real servers."""

import json
import re
import shutil
import signal
import subprocess

import httpx
import psutil
import pytest
from yarl import URL

from docs import measured
from heimdall_apps.demo import TORINO_MODEL
from heimdall_apps.stack import store
from heimdall_apps.stack.kept.folder import open_folder
from heimdall_apps.stack.service import read_page
from tests.support.checkout import ROOT
from tests.support.own_servers import given_by_url
from tests.support.processes import of_each
from tests.support.up import heimdall_up, terminal
from tests.support.waiting import wait_until
from worker.rollout.registry.client import Registry

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(given_by_url(), reason="`up` starts its own"),
]

SCENE = str(ROOT / "examples/scene.sigmf-meta")


@pytest.fixture(autouse=True)
def beside_the_users_modules(tmp_path, monkeypatch):
    """Run each test in a folder containing modules that have the same names as Heimdall's packages."""
    monkeypatch.chdir(tmp_path)
    for name in ("client", "schemas", "worker"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('the wrong module')")


def heimdall(folder, *arguments):
    """Run a `heimdall` command as if from a second terminal."""
    argv = ["heimdall", *arguments]
    return subprocess.run(argv, env=terminal(folder), capture_output=True, text=True, check=False)


def of_gateway(up, path):
    """Request a page of the gateway, with the token that `heimdall up` printed."""
    token = re.search(r"export HEIMDALL_GATEWAY_TOKEN=(\w+)", up.log.read_text())[1]
    return httpx.get(pages(up)["gateway"] + path, headers={"Authorization": f"Bearer {token}"}, trust_env=False)


def pages(up):
    """Return the URLs of the map, gateway and worker that `heimdall up` printed."""
    return dict(re.findall(r"^  (map|gateway|worker) +(\S+)", up.log.read_text(), re.MULTILINE))


def alive(processes):
    """Return the processes that are still running."""
    statuses = of_each(filter(psutil.Process.is_running, processes), psutil.Process.status)
    return [process for process, status in statuses.items() if status != psutil.STATUS_ZOMBIE]


def test_up_command_serves_jobs_stops_cleanly_and_keeps_data_across_restarts(tmp_path):
    """`heimdall up` keeps its model, data and URLs across runs, and leaves no process after Ctrl-C or SIGKILL."""
    interrupted = tmp_path / "up/data"  # Simulate a Ctrl-C during creation of the registry.
    interrupted.mkdir(parents=True)
    open_folder(interrupted)
    (interrupted / "registry.unfinished").touch()
    (interrupted / "mlflow.db").write_text("half a database")
    with heimdall_up(tmp_path, "--model", str(TORINO_MODEL)) as up:
        located = heimdall(tmp_path, "locate", SCENE, "--job-id", "kept", "--json", "--truth", "45,7.6")
        assert located.returncode == 0, located.stderr
        wait_until(lambda: of_gateway(up, "/model/performance").json()[0]["truth_count"])
        assert heimdall(tmp_path, "locate", SCENE, "--job-id", "too-short", "--samples", "16").returncode == 1
        second = heimdall(tmp_path, "up")
        assert second.returncode == 2
        assert f"already running, as process {up.pid}, with its map at {pages(up)['map']}" in second.stderr
        first_pages, children = pages(up), psutil.Process(up.pid).children(recursive=True)
        sockets = of_each(children, lambda child: child.net_connections("tcp")).values()
        listening = [link.laddr.ip for links in sockets for link in links if link.status == "LISTEN"]
        assert set(listening) <= {"127.0.0.1", "::1"}
        assert len(listening) >= 3
        up.signal(signal.SIGINT)
        assert up.wait(120) == 0
        wait_until(lambda: not alive(children), "the end of all processes")

    with heimdall_up(tmp_path) as up:
        assert pages(up) == first_pages
        assert "version 1 " in up.log.read_text()
        assert "1 of 1 dead letters" in heimdall(tmp_path, "dead", "list").stdout
        kept = heimdall(tmp_path, "result", "kept", "--json")
        assert json.loads(kept.stdout)["position"] == json.loads(located.stdout)["position"]
        assert json.loads(located.stdout)["model"]["digest"] in of_gateway(up, "/model/info").text
        assert httpx.get(first_pages["map"], trust_env=False).is_success
        assert read_page(first_pages["map"])[0] == 403  # This drops the query.
        assert read_page(f"{first_pages['gateway']}/model/info")[0] == 401
        assert "version" in (tmp_path / "up/logs/worker.previous.log").read_text()
        children = psutil.Process(up.pid).children(recursive=True)
        up.kill()
        wait_until(lambda: not alive(children), "the end of all processes")


def child_named(up, *names):
    """Return the child process of `heimdall up` that has one of the given names."""
    named = of_each(alive(psutil.Process(up.pid).children()), psutil.Process.name)
    return next(child for child, name in named.items() if name in names)


@pytest.mark.long
def test_up_command_recovers_from_paused_workers_a_power_cut_and_server_crashes(tmp_path):
    """`heimdall up` recovers from paused workers, a damaged Redis log and killed servers.

    The test also covers a folder name with a space, and checks that the servers require a password.
    """
    folder = tmp_path / "Ada Lovelace"
    folder.mkdir()
    with heimdall_up(folder, "--model", str(TORINO_MODEL)) as up:
        urls = json.loads((folder / "up/state.json").read_text())["urls"]
        assert not store.answers(str(URL(urls["redis"]).with_user(None)))
        stranger = heimdall(folder, "locate", SCENE, "--amqp-url", str(URL(urls["rabbitmq"]).with_password("guest")))
        assert "rejected the credentials" in " ".join(stranger.stderr.split())
        assert heimdall(folder, "locate", SCENE, "--job-id", "kept").returncode == 0
        assert heimdall(folder, "ctl", "pause").returncode == 0
    for file in folder.rglob("*.incr.aof"):
        file.write_bytes(file.read_bytes() + bytes(4096))

    with heimdall_up(folder) as up:
        assert "the workers are paused" in up.log.read_text()
        assert heimdall(folder, "ctl", "resume").returncode == 0
        if (folder / "up/data/redis/source").read_text() == "containers":
            return
        child_named(up, "redis-server", "valkey-server").kill()
        child_named(up, "beam.smp").kill()
        wait_until(lambda: up.log.read_text().count("is running again") == 2, "both restarts", timeout=600)
        assert heimdall(folder, "result", "kept").returncode == 0
        assert heimdall(folder, "locate", SCENE, "--timeout", "300").returncode == 0


def test_up_command_restarts_a_service_that_ends(tmp_path):
    """Each comes back at its address, and with its token."""
    with heimdall_up(tmp_path, "--temporary") as up:
        for child, words in of_each(psutil.Process(up.pid).children(), psutil.Process.cmdline).items():
            if {"map", "gateway", "worker"} & set(words):
                child.terminate()
        wait_until(lambda: up.log.read_text().count("is running again") == 3, "three restarts", timeout=600)
        assert httpx.get(pages(up)["map"].partition("/?")[0].partition("/#")[0], trust_env=False).status_code < 500
        wait_until(lambda: of_gateway(up, "/model/info").status_code == 200, "the model", timeout=600)


def test_up_command_names_the_version_that_serves_if_production_cannot_be_loaded(tmp_path):
    """A version that was added with MLflow alone has no files, so the worker falls back."""
    with heimdall_up(tmp_path, "--model", str(TORINO_MODEL)) as up:
        uri = re.search(r"HEIMDALL_MLFLOW_TRACKING_URI=(\S+)", up.log.read_text())[1]
    client = Registry(uri, "heimdall")._client()
    client.create_model_version("heimdall", str(tmp_path / "gone"))
    client.set_registered_model_alias("heimdall", "production", "2")
    with heimdall_up(tmp_path) as up:
        said = " ".join(up.log.read_text().split())
    assert "version 2 is in production, but the worker could not load it" in said
    assert "running, with version 1 " in said


def test_up_command_serves_from_the_users_registry_and_leaves_its_roll_out_alone(tmp_path, registry_file):
    """Other commands find that registry, and nothing is registered or promoted in it."""
    uri = f"sqlite:///{shutil.copy(registry_file, tmp_path)}"
    theirs = Registry(uri, "theirs")
    theirs.register(TORINO_MODEL, alias="production")
    theirs.register(TORINO_MODEL, alias=None)
    with heimdall_up(tmp_path, "--tracking-uri", uri, "--name", "theirs"):
        assert json.loads(heimdall(tmp_path, "locate", SCENE, "--json").stdout)["model"]["name"] == "theirs"
        listed = json.loads(heimdall(tmp_path, "model", "list", "--json").stdout)["versions"]
    assert [(version["version"], version["role"], version["verdict"]) for version in listed] == [
        ("2", None, None),
        ("1", "production", "serving"),
    ]
    assert not (tmp_path / "up/data/mlflow.db").exists()


def test_demo_locates_every_job_through_a_broker(tmp_path):
    """`heimdall demo` prints the figures shown in README.md."""
    ran = heimdall(tmp_path, "demo")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "the servers cannot be started" not in ran.stdout
    shown_m = measured.read()["accuracy"]["demo_m"]
    assert ran.stdout.splitlines()[-1].startswith(f"demo: jobs=60 results=60 errors=0 median_error_m={shown_m} ")
