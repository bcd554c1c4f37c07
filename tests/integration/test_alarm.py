"""The operator's tools during a resource alarm of RabbitMQ, which blocks every connection that publishes."""

import aio_pika
import pytest

from heimdall.amqp.alarm import ResourceAlarm
from heimdall.amqp.channel import check_url
from heimdall.amqp.control import connect
from heimdall.doctor.finding import State
from worker.commands.doctor.broker import examine_broker
from worker.commands.top.sources import Sources
from worker.config import Settings
from worker.stack.broker import rabbitmq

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
