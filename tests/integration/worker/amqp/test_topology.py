"""Tests of how workers and subscribers handle exchanges that are deleted or declared differently."""

import asyncio
from contextlib import aclosing, suppress

import aio_pika
import pytest
from aio_pika import ExchangeType
from aio_pika.exceptions import ChannelPreconditionFailed, DeliveryError

from heimdall.client.transport import subscriber
from heimdall.client.transport.backlog import open_backlog
from heimdall.client.transport.control import open_fleet
from heimdall.wire.events import EXCHANGE
from tests.support.children import children_in_process  # noqa: F401
from tests.support.models import tone
from tests.support.services import running_service
from tests.support.stack import management
from tests.support.station import publisher
from tests.support.waiting import PATIENCE_S, until
from worker.amqp import housekeeping
from worker.amqp.topology import Topology


@pytest.fixture(autouse=True)
def _quick_checks(monkeypatch):
    """Shorten the interval between checks for deleted exchanges."""
    monkeypatch.setattr(housekeeping, "TOPOLOGY_CHECK_S", 0.05)
    monkeypatch.setattr(subscriber, "BINDING_CHECK_S", 0.2)


@pytest.fixture
async def channel(amqp_url):
    """An operator's channel."""
    async with await aio_pika.connect(amqp_url) as connection:
        yield await connection.channel()


@pytest.mark.parametrize(("kind", "durable"), [(ExchangeType.TOPIC, False), (ExchangeType.FANOUT, True)])
async def test_existing_exchange_with_different_arguments_is_used(own_station, channel, kind, durable):
    """If the events exchange already exists with different arguments, the worker uses it and logs the difference."""
    await channel.declare_exchange(EXCHANGE, kind, durable=durable)
    async with running_service(own_station) as worker, publisher(own_station.amqp_url) as jobs:
        await jobs.locate(tone(1))
        await jobs.until(lambda: bool(jobs.events))
    (line,) = worker.logged("topology.differs")
    assert line["what"] == f"exchange {EXCHANGE}"
    assert "inequivalent arg" in line["error"]


async def test_worker_can_declare_the_events_exchange_as_non_durable(own_station, channel):
    """With `events_durable=False`, another program can later declare the same transient exchange."""
    async with running_service(own_station, events_durable=False):
        await channel.declare_exchange(EXCHANGE, ExchangeType.TOPIC, durable=False)
        with pytest.raises(ChannelPreconditionFailed):
            await channel.declare_exchange(EXCHANGE, ExchangeType.TOPIC, durable=True)


async def test_a_worker_declares_deleted_exchanges_again(own_station, channel, broker, vhost):
    """The worker restores the exchanges and their bindings without reconnecting."""
    async with running_service(own_station) as worker, publisher(own_station.amqp_url) as jobs:
        for name in ("heimdall.iq", "heimdall.control"):
            await channel.exchange_delete(name)

        def bound():
            sources = [binding["source"] for binding in management(broker, "GET", f"/bindings/{vhost}")]
            return (sources.count("heimdall.iq"), sources.count("heimdall.control")) == (1, 2)

        await until(lambda: asyncio.to_thread(bound))
        assert (await jobs.locate(tone(1))).code is None
        async with open_fleet(own_station.amqp_url) as fleet:
            assert len(await fleet.roll_call()) == 1
        assert worker.logged("topology.missing")
        assert not worker.logged("broker.lost")


@pytest.mark.slow
async def test_binding_created_while_its_exchange_is_being_deleted_is_repaired(own_station, channel, monkeypatch):
    """A binding that was created while its exchange was being deleted is repaired.

    RabbitMQ 4.2 routes nothing through such a binding. The test provokes the race by checking the topology
    continuously.
    """
    monkeypatch.setattr(housekeeping, "TOPOLOGY_CHECK_S", 0)

    async def is_routed():
        async with open_fleet(own_station.amqp_url, PATIENCE_S) as fleet:
            return await fleet.ask("ping")

    async with running_service(own_station):
        for _ in range(20):
            await channel.exchange_delete("heimdall.control")
            await until(is_routed, "a command to reach the worker's queue")


async def test_worker_that_cannot_declare_exchanges_reports_a_deleted_exchange(own_station, channel):
    """The worker is unready until the exchange is restored, but keeps consuming queued jobs."""
    async with await aio_pika.connect(own_station.amqp_url) as connection:
        await Topology("heimdall.inference", "localize", 2**20, 2**20, declare=True).establish(connection.channel, 15)
    async with running_service(own_station, declare_topology=False) as worker:
        await channel.exchange_delete("heimdall.iq")
        await worker.until_reported("missing in RabbitMQ: exchange heimdall.iq")
        assert await worker.metric("heimdall_consuming") == 1
        await channel.declare_exchange("heimdall.iq", durable=True)
        await worker.until_reported("")


@pytest.mark.parametrize("at_once", [True, False])
async def test_subscriber_rebinds_and_reports_a_gap_after_exchange_deletion(amqp_url, teller, channel, at_once):
    """After the events exchange is deleted, a subscriber binds its queue again and reports a gap in the events.

    This holds even if the exchange is recreated before the subscriber notices that it is missing.
    """
    seen = []

    async def follow():
        callbacks = {"on_ready": lambda: seen.append("ready"), "on_lost": lambda _: seen.append("gap")}
        async with aclosing(subscriber.follow(amqp_url, **callbacks)) as events:
            async for event in events:
                seen.append(event.data.job_id)  # noqa: PERF401

    async def heard(job_id):
        with suppress(DeliveryError):  # RabbitMQ may reject an event while the subscriber's old queue is being deleted.
            await teller.locate(job_id)
        return job_id in seen

    async def resubscribed():
        await heard("meanwhile")  # Only an event that reaches the probe queue reveals the lost binding.
        return seen.count("ready") == 2

    following = asyncio.create_task(follow())
    await until(lambda: heard("before"))
    await channel.exchange_delete(EXCHANGE)
    if not at_once:
        await until(lambda: "gap" in seen)
    await channel.declare_exchange(EXCHANGE, "topic", durable=True)
    await until(lambda: heard("after"))
    await until(resubscribed)
    await until(lambda: heard("later"))
    following.cancel()
    await asyncio.gather(following, return_exceptions=True)
    assert seen.count("gap") == 1


async def test_unread_backlog_detects_a_deleted_exchange(amqp_url, teller, channel, broker, vhost):
    """A backlog reports lost events when the exchange is deleted, but not after a merely idle period."""

    def queues():
        return len(
            {binding["destination"] for binding in management(broker, "GET", f"/bindings/{vhost}") if binding["source"]}
        )

    async def after_an_event(condition):
        await teller.locate("job")
        return await asyncio.to_thread(condition)

    async with open_backlog(amqp_url, 3, lambda _: None, timeout=20) as backlog:
        await until(lambda: asyncio.to_thread(lambda: queues() == 3), "a check during silence")
        await until(lambda: after_an_event(lambda: queues() == 2), "a check that has seen events")
        assert not backlog.lost.done()
        await channel.exchange_delete(EXCHANGE)
        await channel.declare_exchange(EXCHANGE, "topic", durable=True)
        await until(lambda: after_an_event(backlog.lost.done))
        assert EXCHANGE in backlog.lost.result()
