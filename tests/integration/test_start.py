"""Errors and log lines of a worker at its start."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit, urlunsplit

import pytest

from tests.support.children import children_in_process  # noqa: F401
from tests.support.services import NOBODY, running_service, without_servers
from tests.support.station import PATIENCE_S, Station
from tests.support.waiting import until, wait_until
from worker.errors import SettingRefused
from worker.stack import BrokerServer

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def taken() -> Iterator[str]:
    """A port that is in use."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield str(listener.getsockname()[1])


def started(**settings: str) -> subprocess.CompletedProcess[str]:
    """Start a worker that fails, and return the result."""
    ours = {name: value for name, value in os.environ.items() if not name.startswith("HEIMDALL_")}
    away = {
        "AMQP_URL": f"amqp://{NOBODY}/",
        "REDIS_URL": f"redis://{NOBODY}/0",
        "MLFLOW_TRACKING_URI": f"http://{NOBODY}",
    }
    given = {f"HEIMDALL_{name}": value for name, value in (away | settings).items()}
    command = [sys.executable, "-m", "worker"]
    return subprocess.run(command, env=ours | given, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)


def events(done: subprocess.CompletedProcess[str]) -> list[dict[str, Any]]:
    """Parse the log; fails if a line is not JSON."""
    return [json.loads(line) for line in done.stderr.splitlines()]


def test_each_setting_that_does_not_fit_has_its_line() -> None:
    """All errors are reported at once."""
    done = started(MLFLOW_TRACKING_URI="", REDIS_URL="redis://127.0.0.1/0?foo=bar", MAX_BATCH_SIZE="0")
    assert done.returncode == 2
    starts = [" ".join(line.split()[:2]) for line in done.stderr.splitlines()]
    names = ("REDIS_URL", "MLFLOW_TRACKING_URI", "MAX_BATCH_SIZE")
    assert starts == [f"heimdall-worker: HEIMDALL_{name}:" for name in names]
    assert "Value error" not in done.stderr


def test_a_misspelt_variable_and_a_port_in_use(taken: str) -> None:
    """The first is a warning, because other programs may use the prefix; the second ends the worker with code 2."""
    done = started(PREFETCH="256", HTTP_PORT=taken)
    warning, _kernels, refusal = events(done)
    assert (warning["event"], warning["level"]) == ("settings.unknown", "warning")
    assert (warning["variable"], warning["resembles"]) == ("HEIMDALL_PREFETCH", "HEIMDALL_PREFETCH_COUNT")
    assert (refusal["event"], refusal["level"], done.returncode) == ("settings.refused", "critical", 2)
    assert f"HEIMDALL_HTTP_HOST '127.0.0.1', HEIMDALL_HTTP_PORT {taken}: " in refusal["error"]


@pytest.mark.slow
def test_a_variable_without_effect(taken: str) -> None:
    """The warning names it, and the setting that overrules it."""
    warning, kernels, _ = events(started(MAX_WAIT_MS="50", EAGER="true", HTTP_PORT=taken))
    assert kernels["event"] == "kernels.chosen"
    assert (warning["event"], warning["level"]) == ("settings.ignored", "warning")
    assert (warning["variable"], warning["reason"]) == ("HEIMDALL_MAX_WAIT_MS", "HEIMDALL_EAGER is true")


@pytest.mark.parametrize("host", ["192.0.2.1", "a..b"])
async def test_an_http_address_that_cannot_be_listened_on(host: str) -> None:
    """One of another machine, or an invalid one."""
    with pytest.raises(SettingRefused, match=f"HEIMDALL_HTTP_HOST '{host}'"):
        async with running_service(without_servers(), ready=False, http_host=host):
            pass


@pytest.mark.slow
def test_every_line_is_json_while_the_broker_refuses(broker: BrokerServer) -> None:
    """This includes Python's warnings about coroutines that the library leaves behind."""
    url = urlsplit(broker.url)
    wrong = urlunsplit(url._replace(netloc=f"nobody:wrong@{url.hostname}:{url.port or 5672}"))
    worker = Station(wrong, f"redis://{NOBODY}/0", f"http://{NOBODY}").unready_worker(HEIMDALL_LOG_LEVEL="INFO")
    try:
        worker.start()
        wait_until(lambda: worker.log_text().count('"broker.unavailable"') >= 3)
        worker.terminate()
        assert worker.wait(PATIENCE_S) == 0
        output = [json.loads(line) for line in worker.log_text().splitlines()]
    finally:
        worker.close()
    assert any("ACCESS_REFUSED" in line.get("error", "") for line in output)


async def test_a_vhost_that_is_missing_is_named(broker: BrokerServer) -> None:
    """The message is RabbitMQ's, not the library's exception for an unexpected frame."""
    url = urlunsplit(urlsplit(broker.url)._replace(path="/nowhere"))
    async with running_service(without_servers(), ready=False, amqp_url=url) as worker:
        refused, *_ = await until(lambda: worker.logged("broker.unavailable"))
    assert "vhost nowhere not found" in refused["error"]
    assert "Expected" not in refused["error"]


@pytest.mark.slow
def test_a_user_id_without_a_home(own_station: Station) -> None:
    """Containers may run with an arbitrary user id: worker and commands read the registry."""
    someone = ["unshare", "--user", "--map-user=12345", "--map-group=12345", "env", "-u", "HOME"]
    if subprocess.run([*someone, "true"], check=False, capture_output=True).returncode:
        pytest.skip("no user namespaces here")
    worker = own_station.worker(argv=[*someone, *own_station.argv])
    assert "home directory" not in worker.log_text()
    command = [*someone, sys.executable, "-m", "heimdall.cli", "ctl", "promote", "99"]
    command += ["--tracking-uri", own_station.tracking_uri, "--amqp-url", own_station.amqp_url]
    ended = subprocess.run(command, check=False, capture_output=True, text=True)
    assert "version=99) not found" in ended.stderr
