"""Tests of the worker's startup errors and log output."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit, urlunsplit

import pytest

from heimdall_apps.stack.broker import BrokerServer
from tests.support.checkout import ROOT
from tests.support.children import children_in_process  # noqa: F401
from tests.support.services import NOBODY, running_service, without_servers
from tests.support.station import PATIENCE_S, Station
from tests.support.waiting import until, wait_until
from worker.runtime.errors import SettingRefused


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


def test_each_invalid_setting_is_reported_on_its_own_line() -> None:
    """The worker reports all invalid settings at once, each on its own line."""
    done = started(MLFLOW_TRACKING_URI="", REDIS_URL="redis://127.0.0.1/0?foo=bar", MAX_BATCH_SIZE="0")
    assert done.returncode == 2
    starts = [" ".join(line.split()[:2]) for line in done.stderr.splitlines()]
    names = ("REDIS_URL", "MLFLOW_TRACKING_URI", "MAX_BATCH_SIZE")
    assert starts == [f"heimdall-worker: HEIMDALL_{name}:" for name in names]
    assert "Value error" not in done.stderr


def test_misspelt_variable_warns_and_busy_port_is_fatal(taken: str) -> None:
    """An unknown variable only warns, as other programs may use the prefix. A busy port exits with code 2."""
    done = started(PREFETCH="256", HTTP_PORT=taken)
    warning, refusal = events(done)
    assert (warning["event"], warning["level"]) == ("settings.unknown", "warning")
    assert (warning["variable"], warning["resembles"]) == ("HEIMDALL_PREFETCH", "HEIMDALL_PREFETCH_COUNT")
    assert (refusal["event"], refusal["level"], done.returncode) == ("settings.refused", "critical", 2)
    assert f"HEIMDALL_HTTP_HOST '127.0.0.1', HEIMDALL_HTTP_PORT {taken} (" in refusal["error"]


@pytest.mark.slow
def test_variable_of_a_removed_setting_does_not_stop_the_start(taken: str) -> None:
    """The worker gets as far as binding its port, which is the last step before it connects."""
    warning, refusal = events(started(KERNELS="compiled", HTTP_PORT=taken))
    assert (warning["event"], warning["variable"]) == ("settings.unknown", "HEIMDALL_KERNELS")
    assert "HEIMDALL_HTTP_PORT" in refusal["error"]


@pytest.mark.slow
def test_ineffective_setting_logs_a_warning(taken: str) -> None:
    """The warning names the ignored variable and the setting that overrides it."""
    warning, _ = events(started(MAX_WAIT_MS="50", EAGER="true", HTTP_PORT=taken))
    assert (warning["event"], warning["level"]) == ("settings.ignored", "warning")
    assert (warning["variable"], warning["reason"]) == ("HEIMDALL_MAX_WAIT_MS", "HEIMDALL_EAGER is true")


@pytest.mark.parametrize("host", ["192.0.2.1", "a..b"])
async def test_unbindable_http_address_is_rejected(host: str) -> None:
    """A non-local or malformed HEIMDALL_HTTP_HOST raises `SettingRefused`."""
    with pytest.raises(SettingRefused, match=f"HEIMDALL_HTTP_HOST '{host}'"):
        async with running_service(without_servers(), ready=False, http_host=host):
            pass


@pytest.mark.slow
def test_log_stays_json_while_broker_authentication_fails(broker: BrokerServer) -> None:
    """Even Python's warnings about the AMQP library's abandoned coroutines are logged as JSON."""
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


async def test_missing_virtual_host_is_named_in_the_log(broker: BrokerServer) -> None:
    """The log shows RabbitMQ's own error message instead of the AMQP library's "unexpected frame" exception."""
    url = urlunsplit(urlsplit(broker.url)._replace(path="/nowhere"))
    async with running_service(without_servers(), ready=False, amqp_url=url) as worker:
        refused, *_ = await until(lambda: worker.logged("broker.unavailable"))
    assert "vhost nowhere not found" in refused["error"]
    assert "Expected" not in refused["error"]


@pytest.mark.slow
def test_worker_runs_as_a_user_without_a_home_directory(own_station: Station) -> None:
    """The worker and the commands can read the registry under an arbitrary user id, as is common in containers."""
    someone = ["unshare", "--user", "--map-user=12345", "--map-group=12345", "env", "-u", "HOME"]
    if subprocess.run([*someone, "true"], check=False, capture_output=True).returncode:
        pytest.skip("no user namespaces here")
    worker = own_station.worker(argv=[*someone, *own_station.argv])
    assert "home directory" not in worker.log_text()
    command = [*someone, sys.executable, "-m", "heimdall_apps.cli", "ctl", "promote", "99"]
    command += ["--tracking-uri", own_station.tracking_uri, "--amqp-url", own_station.amqp_url]
    ended = subprocess.run(command, check=False, capture_output=True, text=True)
    assert "version=99) not found" in ended.stderr
