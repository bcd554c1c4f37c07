"""The operator's tools during a resource alarm of RabbitMQ, which blocks every connection that publishes."""

import asyncio
import sys
from contextlib import suppress

import aio_pika
import pytest

from heimdall.client.transport.channel import check_url
from heimdall.client.transport.control import connect
from heimdall.infra.rabbitmq.alarm import ResourceAlarm
from heimdall_apps.cli.commands.doctor.service.broker import examine_broker
from heimdall_apps.cli.commands.top.sources import Sources
from heimdall_apps.cli.console.finding import State
from heimdall_apps.stack.broker import rabbitmq
from tests.support.waiting import until
from worker.config import Settings

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def url():
    """The URL of a broker that is short of disk space."""
    with rabbitmq(config={"disk_free_limit.absolute": "100000GB"}) as broker:
        yield broker.url


async def test_doctor_names_the_alarm_and_publishes_nothing_more(url, monkeypatch):
    """Each further check would hang."""
    monkeypatch.setenv("HEIMDALL_AMQP_URL", url)
    *_, alarm, rest = [finding async for finding in examine_broker(Settings())]
    assert (alarm.state, rest.state) == (State.WRONG, State.SKIPPED)
    assert "resource alarm (low on disk)" in alarm.found


async def test_top_names_the_alarm(url):
    """Its roll call cannot reach the workers."""
    async with await aio_pika.connect(url) as other:
        await (await other.channel()).declare_exchange("heimdall.control", "topic")
    async with await connect(url) as connection:
        with pytest.raises(ResourceAlarm, match="low on disk"):
            await Sources(connection, check_url(url), "heimdall.inference", None, []).look()


async def test_live_top_names_an_alarm_and_goes_on_after_it(tmp_path):
    """A program that reads its lines must not lose it because of an alarm that passes."""
    lines, messages = tmp_path / "lines", tmp_path / "messages"
    with rabbitmq() as broker, lines.open("w") as out, messages.open("w") as errors:
        async with await aio_pika.connect(broker.url) as other:
            await (await other.channel()).declare_exchange("heimdall.control", "topic")
        command = [sys.executable, "-m", "heimdall_apps.cli", "top", "--json", "--interval=0.2", "--url", broker.url]
        top = await asyncio.create_subprocess_exec(*command, stdout=out, stderr=errors)
        try:
            await until(lines.read_text)
            await asyncio.to_thread(broker.ctl, "set_disk_free_limit", "100000GB")
            await until(lambda: "resource alarm (low on disk)" in messages.read_text())
            before = lines.read_text()
            await asyncio.to_thread(broker.ctl, "set_disk_free_limit", "1MB")
            await until(lambda: top.returncode is not None or lines.read_text() != before)
            assert top.returncode is None
        finally:
            with suppress(ProcessLookupError):
                top.kill()
            await top.wait()
