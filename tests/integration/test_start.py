"""Errors and log lines of a worker at its start."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit, urlunsplit

import pytest

from tests.support.station import PATIENCE_S, Station
from worker.stack import BrokerServer, ServiceProcess

ROOT = Path(__file__).parents[2]
NOBODY = "127.0.0.1:9"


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


def test_settings_that_do_not_fit_each_other() -> None:
    """The message names the variables to change, without the library's wording."""
    done = started(PREFETCH_COUNT="5", HTTP_PORT="0")
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert line.startswith("heimdall-worker: HEIMDALL_PREFETCH_COUNT 5 is less than 4 x HEIMDALL_MAX_BATCH_SIZE 32: ")


def test_each_setting_that_does_not_fit_has_its_line() -> None:
    """All errors are reported at once."""
    done = started(MLFLOW_TRACKING_URI="", REDIS_URL="redis://127.0.0.1/0?foo=bar", MAX_BATCH_SIZE="0")
    assert done.returncode == 2
    starts = [" ".join(line.split()[:2]) for line in done.stderr.splitlines()]
    names = ("REDIS_URL", "MLFLOW_TRACKING_URI", "MAX_BATCH_SIZE")
    assert starts == [f"heimdall-worker: HEIMDALL_{name}:" for name in names]
    assert "Value error" not in done.stderr


def test_a_misspelt_variable_is_warned_of(taken: str) -> None:
    """It is only a warning, because other programs may use the prefix."""
    warning, *_ = events(started(PREFETCH="256", HTTP_PORT=taken))
    assert (warning["event"], warning["level"]) == ("settings.unknown", "warning")
    assert (warning["variable"], warning["resembles"]) == ("HEIMDALL_PREFETCH", "HEIMDALL_PREFETCH_COUNT")


@pytest.mark.parametrize("host", ["127.0.0.1", "1.2.3.4", "nobody.invalid", "a..b"])
def test_an_http_address_that_cannot_be_listened_on(host: str, taken: str) -> None:
    """A used port, a foreign, unknown or invalid address: one line with the variables, and exit code 2."""
    done = started(HTTP_HOST=host, HTTP_PORT=taken)
    assert done.returncode == 2
    (line,) = events(done)
    assert (line["event"], line["level"]) == ("settings.refused", "critical")
    assert f"HEIMDALL_HTTP_HOST '{host}', HEIMDALL_HTTP_PORT {taken}: " in line["error"]


def test_every_line_is_json_while_the_broker_refuses(broker: BrokerServer) -> None:
    """This includes Python's warnings about coroutines that the library leaves behind."""
    url = urlsplit(broker.url)
    wrong = urlunsplit(url._replace(netloc=f"nobody:wrong@{url.hostname}:{url.port or 5672}"))
    worker = Station(wrong, f"redis://{NOBODY}/0", f"http://{NOBODY}").unready_worker(HEIMDALL_LOG_LEVEL="INFO")
    try:
        worker.start()
        deadline = time.monotonic() + PATIENCE_S
        while worker.log_text().count('"broker.unavailable"') < 3:
            assert time.monotonic() < deadline
            time.sleep(0.1)
        worker.terminate()
        assert worker.wait(PATIENCE_S) == 0
        output = [json.loads(line) for line in worker.log_text().splitlines()]
    finally:
        worker.close()
    assert any("ACCESS_REFUSED" in line.get("error", "") for line in output)


def test_a_vhost_that_is_missing_is_named(broker: BrokerServer) -> None:
    """The message is RabbitMQ's, not the library's exception for an unexpected frame."""
    url = urlunsplit(urlsplit(broker.url)._replace(path="/nowhere"))
    worker = Station(url, f"redis://{NOBODY}/0", f"http://{NOBODY}").unready_worker()
    try:
        worker.start()
        refused = _first(worker, "broker.unavailable")
    finally:
        worker.close()
    assert "vhost nowhere not found" in refused["error"]
    assert "Expected" not in refused["error"]


def test_a_worker_that_is_told_to_end_while_it_starts() -> None:
    """The exit code is 0."""
    worker = Station(f"amqp://{NOBODY}/", f"redis://{NOBODY}/0", f"http://{NOBODY}").unready_worker()
    try:
        worker.start()
        deadline = time.monotonic() + PATIENCE_S
        while not _imports(worker.pid):
            assert time.monotonic() < deadline
        assert "http.listening" not in worker.log_text()
        worker.terminate()
        assert worker.wait(PATIENCE_S) == 0
        assert "Traceback" not in worker.log_text()
    finally:
        worker.close()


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


def _imports(pid: int) -> bool:
    """Whether it is importing its libraries, which is after its first log lines."""
    return "uvloop" in Path(f"/proc/{pid}/maps").read_text()


def _first(worker: ServiceProcess, event: str) -> dict[str, Any]:
    """Wait for the first log line with this event."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        for line in worker.log_text().splitlines():
            if f'"{event}"' in line and line.endswith("}"):
                return json.loads(line)
        assert time.monotonic() < deadline
        time.sleep(0.1)
