"""`heimdall top` with a real broker and real workers."""

import asyncio
import json
from typing import Any
from uuid import uuid4

import pytest
from typer.testing import CliRunner
from yarl import URL

from heimdall.client.transport import control
from heimdall_apps.cli.commands.top.cli import app
from heimdall_apps.stack.broker import BrokerServer
from tests.support.children import children_in_process  # noqa: F401
from tests.support.models import tone
from tests.support.services import NOBODY, running_service
from tests.support.stack import EVERYTHING, management
from tests.support.station import PATIENCE_S, Publisher, Station
from worker.operate.control import Control


def top(station: Station, *arguments: str, code: int = 0) -> str:
    """Run `heimdall top --once`, and return its output."""
    options = ["--once", "--interval", "0.5", "--url", station.amqp_url, *arguments]
    done = CliRunner().invoke(app, options, env={"COLUMNS": "160"})
    assert done.exit_code == code, done.output
    return done.stdout or done.stderr


async def busy(jobs: Publisher) -> None:
    """Publish jobs continuously, making every fourth job invalid."""
    for number in range(1_000_000):
        await jobs.locate(tone(number)[: -3 if number % 4 == 3 else None])


async def viewed(station: Station, jobs: Publisher, *arguments: str) -> dict[str, Any]:
    """Return the JSON output of `heimdall top` while jobs are being published."""
    load = asyncio.create_task(busy(jobs))
    try:
        return json.loads(await asyncio.to_thread(top, station, "--json", *arguments))
    finally:
        load.cancel()


async def test_top_command_shows_the_job_rates_of_a_busy_worker(
    shared_station: Station, jobs: Publisher, broker: BrokerServer
) -> None:
    """Worker statistics come from the metrics endpoint, and queue statistics from the management API."""
    url = shared_station.workers[0].http_url
    async with asyncio.timeout(120):  # The management API learns of a new queue some seconds later.
        while True:
            view = await viewed(shared_station, jobs, "--worker", url, "--management-url", broker.management_url)
            if view["queues"][0]["unacked"] is not None:
                break
    measured = view["workers"]
    assert [worker["state"] for worker in measured] == ["serving"]  # One row, with its name, and not a second by URL.
    assert measured[0]["worker"] != url
    assert measured[0]["jobs_per_s"] > measured[0]["errors_per_s"] > 0
    assert measured[0]["p95_ms"] > 0
    assert measured[0]["serving"] == {"production": "1"}
    queue = {found["name"]: found for found in view["queues"]}
    assert queue["heimdall.inference"]["consumers"] == 1
    assert queue["heimdall.inference"]["unacked"] is not None
    assert queue["heimdall.inference"]["ready"] is not None
    assert queue["heimdall.dead"]["consumers"] == 1  # The publisher of this test.
    assert view["problems"] == []


def test_top_command_works_without_metrics_or_management_api(shared_station: Station) -> None:
    """With only AMQP access, `top` shows the queue depth, consumers, worker states and model versions.

    The output also says how to get the remaining statistics.
    """
    text = top(shared_station)
    assert "production 1" in text
    assert "serving" in text
    assert "--worker" in text
    row = next(line.split() for line in text.splitlines() if line.startswith("heimdall.inference"))
    assert row == ["heimdall.inference", "0", "-", "1", "-", "-"]


def test_top_command_reports_an_unreachable_worker_and_a_missing_queue(shared_station: Station) -> None:
    """A wrong worker URL or a missing queue is reported, the rest is shown, and the exit code is 1."""
    text = top(shared_station, "--worker", f"http://{NOBODY}", "--queue", "heimdall.other", code=1)
    assert f"http://{NOBODY}" in text
    assert "missing" in text
    assert "production 1" in text


async def test_top_command_reports_an_empty_virtual_host(amqp_url: str) -> None:
    """The view shows that the virtual host has no workers and queues."""
    text = await asyncio.to_thread(top, Station(amqp_url, "", ""), code=1)
    assert "no worker answers" in text
    assert text.count("missing") == 5


async def test_top_command_reports_a_deleted_exchange(
    own_station: Station, broker: BrokerServer, vhost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`top` detects a deleted exchange before any worker has noticed it."""
    monkeypatch.setattr("worker.amqp.housekeeping.TOPOLOGY_CHECK_S", 3600)
    async with running_service(own_station):
        await asyncio.to_thread(top, own_station)
        management(broker, "DELETE", f"/exchanges/{vhost}/heimdall.iq")
        assert "heimdall.iq is missing" in await asyncio.to_thread(top, own_station, code=1)


def test_top_command_accepts_a_non_ascii_password(shared_station: Station, broker: BrokerServer) -> None:
    """The password is sent to RabbitMQ's management API as UTF-8."""
    user = f"top-{uuid4().hex[:8]}"
    management(broker, "PUT", f"/users/{user}", {"password": "più€", "tags": "monitoring"})
    management(broker, "PUT", f"/permissions{URL(shared_station.amqp_url).path}/{user}", EVERYTHING)
    url = str(URL(broker.management_url).with_user(user).with_password("più€"))
    assert json.loads(top(shared_station, "--management-url", url, "--json"))["problems"] == []
    management(broker, "DELETE", f"/users/{user}")


@pytest.mark.parametrize(
    ("url", "code", "message"),
    [
        ("http://example.org", 2, "amqp://"),
        ("amqp://guest:secret@127.0.0.1:PORT/", 2, "its port must be a number"),
        pytest.param(f"amqp://guest:secret@{NOBODY}/", 3, "no connection", id="nobody"),
    ],
)
def test_top_command_reports_an_invalid_or_unreachable_broker(url: str, code: int, message: str) -> None:
    """An invalid or unreachable broker URL gives a one-line error that omits the password."""
    text = top(Station(url, "", ""), code=code)
    assert message in text
    assert "secret" not in text


async def test_top_waits_for_a_late_worker_and_counts_a_silent_one(own_station, monkeypatch):
    """A slow worker replies after the others, and is the very one that the operator is looking for."""
    answer, delays_s = Control._answer, {"quick": 0, "late": 0.5}

    async def delayed(self, message):
        await asyncio.sleep(delays_s[self._identity.instance])
        return await answer(self, message)

    monkeypatch.setattr(Control, "_answer", delayed)
    monkeypatch.setattr(control, "ROLL_CALL_S", 0)
    async with running_service(own_station, instance="quick"), running_service(own_station, instance="late"):
        with monkeypatch.context() as patch:
            patch.setattr(control, "_PATIENCE_S", PATIENCE_S)
            view = json.loads(await asyncio.to_thread(top, own_station, "--json"))
        assert ([row["worker"] for row in view["workers"]], view["unanswered"]) == (["late", "quick"], 0)
        delays_s["late"] = 3600
        assert "1 of the job queue's consumers did not answer" in await asyncio.to_thread(top, own_station)
