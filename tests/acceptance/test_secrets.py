"""Tests that a worker never reveals the broker, Redis or registry password, even on failure."""

import base64
import http.client
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from urllib.parse import quote, urlsplit
from uuid import uuid4

import psutil
import pytest

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.service import ServiceProcess
from tests.support.bad_jobs import BAD_JOBS
from tests.support.metrics import get
from tests.support.models import tone
from tests.support.processes import of_each
from tests.support.stack import EVERYTHING, management
from tests.support.station import Publisher, Station, command, publisher
from tests.support.waiting import until, wait_until

CANARY = "c4nary-in-the-m1ne"
PAGES = ("/metrics", "/health/live", "/health/ready", "/health/startup", "/model/info", "/model/versions")
ATTEMPTS = 3
WORKERS_CONNECTIONS = 2


@dataclass
class Login:
    """A RabbitMQ and Redis user with an easily recognised password, whose access the test can revoke."""

    name: str
    station: Station
    broker: BrokerServer

    @property
    def urls(self) -> dict[str, str]:
        """The worker's URL settings, with this user's credentials."""
        return {
            "HEIMDALL_AMQP_URL": self._with_login(self.station.amqp_url),
            "HEIMDALL_REDIS_URL": self._with_login(self.station.redis_url),
        }

    def lock_out(self) -> None:
        """Change the password at both servers, and close every connection."""
        management(self.broker, "PUT", f"/users/{self.name}", {"password": "another", "tags": ""})
        for name in self._connections():
            with suppress(RuntimeError):  # It may be gone already.
                management(self.broker, "DELETE", f"/connections/{quote(name, safe='')}")
        self.station.redis.acl_setuser(self.name, reset=True, enabled=True, passwords=["+another"])
        self.station.redis.client_kill_filter(user=self.name)

    def _connections(self) -> list[str]:
        """Return the names of the worker's two connections, waiting until the broker lists both."""

        def both() -> list[str]:
            listed = [c["name"] for c in management(self.broker, "GET", "/connections") if c.get("user") == self.name]
            return listed if len(listed) >= WORKERS_CONNECTIONS else []

        return wait_until(both)

    def _with_login(self, url: str) -> str:
        parts = urlsplit(url)
        return parts._replace(netloc=f"{self.name}:{CANARY}@{parts.netloc.rsplit('@')[-1]}").geturl()


@pytest.fixture
def login(own_station: Station, broker: BrokerServer) -> Iterator[Login]:
    """Create a user for the test."""
    user = Login(f"w-{uuid4().hex[:8]}", own_station, broker)
    vhost = urlsplit(own_station.amqp_url).path
    management(broker, "PUT", f"/users/{user.name}", {"password": CANARY, "tags": ""})
    management(broker, "PUT", f"/permissions{vhost}/{user.name}", EVERYTHING)
    own_station.redis.acl_setuser(user.name, enabled=True, passwords=[f"+{CANARY}"], keys="*", commands=["+@all"])
    yield user
    own_station.redis.acl_deluser(user.name)
    management(broker, "DELETE", f"/users/{user.name}")


def assert_silent(what: str, output: str) -> None:
    """Check that `output` does not contain the password in plain, URL-encoded or Base64 form."""
    assert output, f"{what} says nothing at all"
    forms = {CANARY, quote(CANARY), *(base64.b64encode(f"{user}:{CANARY}".encode()).decode() for user in ("op", "w"))}
    forms |= {base64.b64encode(CANARY.encode()).decode().rstrip("=")}
    leaked = next((form for form in forms if form in output), None)
    if leaked is not None:
        at = output.index(leaked)
        pytest.fail(f"{what} holds a password: …{output[max(0, at - 200) : at]}[HERE]…")


async def all_answers(jobs: Publisher) -> str:
    """Send the worker one job of each kind and a command, and collect everything that it publishes."""
    sent = [await jobs.publish(tone(1))]
    sent += [await jobs.publish(**make()) for make in BAD_JOBS.values()]
    replies = [await jobs.reply(correlation_id) for correlation_id in sent]
    output = await command(jobs, command="info")
    await jobs.until(lambda: bool(jobs.dead) and bool(jobs.events))
    return repr([output, replies, jobs.dead, jobs.events])


def pages(worker: ServiceProcess) -> str:
    """Return the concatenated responses of the worker's HTTP endpoints."""
    output = ""
    for path in PAGES:
        try:
            output += get(worker, path)[1]
        except OSError, http.client.HTTPException:
            continue
    return output


def command_lines(worker: ServiceProcess) -> list[str]:
    """Read the command lines of the worker and its children."""
    process = psutil.Process(worker.pid)
    commands = of_each([process, *process.children(recursive=True)], psutil.Process.cmdline)
    return [" ".join(words) for words in commands.values()]


@pytest.mark.slow
async def test_password_is_not_leaked_before_or_after_access_is_revoked(login: Login) -> None:
    """No password appears in debug logs, HTTP endpoints or messages, whether or not authentication succeeds."""
    worker = login.station.worker(**login.urls)
    async with publisher(login.station.amqp_url) as jobs:
        assert_silent("what is published", await all_answers(jobs))
    assert_silent("a page", pages(worker))
    assert_silent("the process list", " ".join(command_lines(worker)))
    login.lock_out()
    await until_printed(worker, "broker.unavailable")
    await until_printed(worker, "store.")
    await until(lambda: worker.log_text().count("broker.unavailable") >= ATTEMPTS)
    assert_silent("a page", pages(worker))
    assert_silent("the log", worker.log_text())


@pytest.mark.slow
async def test_password_is_not_leaked_when_no_server_is_reachable(own_station: Station) -> None:
    """No password leaks when connections to the broker, Redis and the registry all fail at startup."""
    nobody = PortLease.take()
    try:
        away = f"op:{CANARY}@127.0.0.1:{nobody.port}"
        worker = own_station.unready_worker(
            HEIMDALL_AMQP_URL=f"amqp://{away}/",
            HEIMDALL_REDIS_URL=f"redis://{away}/0",
            HEIMDALL_MLFLOW_TRACKING_URI=f"http://{away}/{CANARY}?token={CANARY}",
            HEIMDALL_LOG_FORMAT="console",
        )
        try:
            worker.start()
            worker.wait_ready(path="/health/live")
            await until_printed(worker, "broker.unavailable")
            await until_printed(worker, "registry")
            worker_line, *children = command_lines(worker)
            assert_silent("the worker's command line", worker_line)
            assert_silent("the command line of the process that asks the registry", " ".join(children))
            await until(lambda: worker.log_text().count("broker.unavailable") >= ATTEMPTS)
            assert_silent("a page", pages(worker))
            assert_silent("the log", worker.log_text())
        finally:
            worker.close()
    finally:
        nobody.release()


def test_password_is_not_leaked_by_invalid_settings() -> None:
    """The error message for invalid settings does not include their values."""
    settings = {
        "HEIMDALL_AMQP_URL": f"amqp://op:12345/{CANARY}@host/",
        "HEIMDALL_REDIS_URL": f"http://op:{CANARY}@host/",
    }
    ended = subprocess.run(
        [sys.executable, "-m", "worker"], env=settings, capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.returncode == 2
    assert_silent("the refusal", ended.stderr)


async def until_printed(worker: ServiceProcess, text: str) -> None:
    """Wait until `text` appears in the worker's log."""
    await until(lambda: text in worker.log_text(), text)
