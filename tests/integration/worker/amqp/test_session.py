"""Tests of AMQP sessions against a real broker and against peers that hang or disconnect."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock
from uuid import uuid4

import aio_pika
import pytest
from aiormq.exceptions import ConnectionInternalError
from pamqp import commands, frame

from heimdall.infra.rabbitmq import watched
from heimdall.infra.tasks import cancel_all
from tests.support.fake_worker import Proxy
from tests.support.waiting import until
from worker.amqp import connect as connecting
from worker.amqp import session, spare_channels
from worker.amqp.direct_reply import ReplyNodes
from worker.amqp.flow import Flow
from worker.amqp.prefetch import tiers
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.amqp.session import AmqpSession, open_session
from worker.amqp.topology import Route, Topology
from worker.runtime.errors import Unavailable

PREFETCH = 4


class SilentConnection:
    """A connection that is never used."""


async def test_cleanup_timeout_does_not_hide_the_connection_error(broker, monkeypatch):
    """A timeout during cleanup does not hide the error that kept an AMQP session from opening.

    A session has two connections. Here the second fails to open, and closing the first then times out.
    """
    proxy = Proxy(broker.url)

    async def connect(url, name):
        if not proxy.thawed.is_set():
            raise ConnectionResetError("reset by peer")
        connection = await connecting.connect(url, name)
        proxy.thawed.clear()
        return connection

    monkeypatch.setattr(session, "connect", connect)
    monkeypatch.setattr(watched, "CLOSE_TIMEOUT_S", 0.01)
    topology = Topology(queue="q", routing_key="r", queue_max_bytes=1, dead_max_bytes=1, declare=False)
    async with proxy.running() as url:
        with pytest.raises(Unavailable, match="reset by peer"):
            await open_session(url, topology, prefetch_count=1, confirm_timeout=1, name="w")


async def test_heartbeat_and_confirm_timeouts_have_descriptive_messages():
    """The session supplies its own message, because the AMQP library's timeout exceptions have none."""
    lost = AmqpSession(SilentConnection(), SilentConnection(), ReplyNodes(SilentConnection), None, 0.01)
    lost._on_lost(None, asyncio.CancelledError())
    assert lost.reason == "no heartbeat from the broker"
    unconfirmed = AmqpSession(SilentConnection(), SilentConnection(), ReplyNodes(SilentConnection), None, 0.01)
    unconfirmed._publisher = SimpleNamespace(publish=lambda *_: asyncio.Event().wait())
    with pytest.raises(Unavailable, match=r"^no confirm within 0.01 s$"):
        await unconfirmed.confirmed([])
    assert unconfirmed.reason == "no confirm within 0.01 s"


@pytest.mark.parametrize(
    ("text", "undeliverable"),
    [("INTERNAL_ERROR", True), ("INTERNAL_ERROR - Could not add binding due to timeout", False)],
)
async def test_only_an_unexplained_internal_error_means_an_undeliverable_message(text, undeliverable):
    """A timeout within the cluster has the same code, but must not make the worker take jobs one at a time."""
    closed = AmqpSession(SilentConnection(), SilentConnection(), ReplyNodes(SilentConnection), None, 0.01)
    closed._on_consumer_closed(None, ConnectionInternalError(text))
    assert (closed.lost.is_set(), closed.undeliverable) == (True, undeliverable)


async def test_a_drain_waits_for_a_consumer_that_is_about_to_start():
    """Draining an AMQP session waits for a consumer that is still starting.

    Treating that consumer as idle would cause redeliveries.
    """
    requested = asyncio.Event()

    async def set_qos(**_):
        requested.set()
        await asyncio.Event().wait()

    starting = AmqpSession(SilentConnection(), SilentConnection(), ReplyNodes(SilentConnection), None, 0.01)
    starting.consumer.reader = SimpleNamespace(intercept=lambda *_: None, body_bytes=0)
    starting._inbox, starting._jobs = SimpleNamespace(number=1), SimpleNamespace(set_qos=set_qos)
    consuming = asyncio.ensure_future(starting.consume(Flow(), lambda _: None))
    await requested.wait()
    assert not starting.idle.is_set()
    consuming.cancel()


async def test_session_is_consuming_only_once_the_broker_has_confirmed_the_consumer():
    """Otherwise a worker would report ready while the broker still shows a queue without consumers."""
    requested, confirmed = asyncio.Event(), asyncio.Event()

    async def basic_consume(*_, **__):
        requested.set()
        await confirmed.wait()

    flow = Flow()
    it = AmqpSession(SilentConnection(), SilentConnection(), ReplyNodes(SilentConnection), None, 0.01)
    it.consumer.reader = SimpleNamespace(intercept=lambda *_: None, body_bytes=0)
    it._inbox = SimpleNamespace(number=1, basic_consume=basic_consume, basic_cancel=AsyncMock())
    it._jobs, it._topology = SimpleNamespace(set_qos=AsyncMock()), SimpleNamespace(queue="jobs")
    consuming = asyncio.ensure_future(it.consume(flow, lambda _: None))
    for stop in (partial(flow.stop, "store"), partial(it.lose, "gone")):
        requested.clear()
        confirmed.clear()
        flow.clear("store")
        await requested.wait()
        assert not it.is_consuming
        confirmed.set()
        await until(lambda: it.is_consuming)
        stop()
        await it.idle.wait()
        assert not it.is_consuming
    consuming.cancel()


@asynccontextmanager
async def opened(url: str, prefetch_count: int = PREFETCH, queue: str = "") -> AsyncIterator[AmqpSession]:
    """Open a session, by default with its own queue."""
    queue = queue or f"test-{uuid4()}"
    topology = Topology(queue=queue, routing_key=queue, queue_max_bytes=2**20, dead_max_bytes=2**20, declare=True)
    it = await open_session(url, topology, prefetch_count=prefetch_count, confirm_timeout=30, name="w")
    try:
        yield it
    finally:
        await it.close()


async def test_pausing_and_resuming_does_not_exceed_the_prefetch_limit(broker):
    """Pausing and resuming consumption never exceeds the prefetch limit.

    The broker applies the limit afresh to each new consumer. The session therefore starts a new consumer only after all
    earlier messages are settled.
    """
    flow, got = Flow(), []
    async with opened(broker.url) as it, await aio_pika.connect(broker.url) as connection:
        channel = await connection.channel()
        for number in range(3 * PREFETCH):
            await channel.default_exchange.publish(aio_pika.Message(b"%d" % number), it._topology.queue)
        consuming = asyncio.ensure_future(it.consume(flow, got.append))
        await until(lambda: len(got) == PREFETCH)
        for _ in range(2):
            flow.stop("store")
            await until(it.idle.is_set)
            flow.clear("store")
            await asyncio.sleep(0.2)
        assert (it.held, len(got)) == (PREFETCH, PREFETCH)
        it.ack(got[:1])
        await asyncio.sleep(0.2)
        assert len(got) == PREFETCH
        it.ack(got[1:])
        await until(lambda: len(got) == 2 * PREFETCH)
        it.release(got[PREFETCH:])
        await until(lambda: len(got) == 3 * PREFETCH)
        consuming.cancel()


@pytest.mark.parametrize(
    ("prefetch_count", "counts"), [(1, [1]), (4, [1, 1, 2]), (12, [1, 1, 2, 4, 4]), (128, [1, 1, 2, 4, 24, 96])]
)
def test_consumers_share_the_prefetch_count(prefetch_count, counts):
    """Their priorities fall, and the first two are above that of earlier releases."""
    assert tiers(prefetch_count) == list(zip([2, 1, 0, -1, -2, -3], counts, strict=False))


@asynccontextmanager
async def consuming(url: str, prefetch_count: int, queue: str = "", **options):
    """Yield a session whose consumers have all started, its flow, and the list of its deliveries."""
    flow, got = Flow(), []
    async with opened(url, prefetch_count, queue) as it:
        task = asyncio.ensure_future(it.consume(flow, got.append, **options))
        await until(lambda: len(it.consumer_tags) == (1 if options else len(tiers(prefetch_count))))
        try:
            yield it, flow, got
        finally:
            task.cancel()


async def offer(it: AmqpSession, jobs: int) -> None:
    """Put jobs into the session's queue."""
    assert set(await it.confirmed([Publication("", it._topology.queue, b"", "application/json")] * jobs)) == {
        Confirm.ACCEPTED
    }


async def test_broker_prefers_the_worker_that_holds_fewer_jobs(broker):
    """Dealt in turn, the busy worker would get half of the further jobs."""
    async with consuming(broker.url, 128) as (busy, _, stuck):
        await offer(busy, 8)
        await until(lambda: len(stuck) == 8)
        async with consuming(broker.url, 128, busy._topology.queue) as (_, _, got):
            await offer(busy, 10)
            await until(lambda: len(stuck) + len(got) == 18)
            assert (len(stuck), len(got)) == (9, 9)


async def test_jobs_of_a_lost_session_come_back_in_their_order(broker):
    """The job that crashed a process is then the first of the next one, which knows what happened to it."""
    queue, bodies = f"test-{uuid4()}", [b"%d" % number for number in range(10)]
    async with opened(broker.url, queue=queue) as publishing:
        assert set(
            await publishing.confirmed([Publication("", queue, body, "application/json") for body in bodies])
        ) == {Confirm.ACCEPTED}
        for _ in range(3):
            async with consuming(broker.url, 12, queue) as (_, _, got):  # The jobs then span three consumers.
                await until(lambda: len(got) == len(bodies))
                assert [message.body for message in got] == bodies


async def test_a_crash_on_the_first_job_counts_for_all_waiting_jobs(broker):
    """Otherwise each new process would begin with another job, and many would crash before one is a suspect."""
    queue, crashed = f"test-{uuid4()}", asyncio.Event()
    async with opened(broker.url, 128, queue) as it:
        await offer(it, 10)

        def crash(_):
            it.consumer.writer.transport.abort()
            crashed.set()

        task = asyncio.ensure_future(it.consume(Flow(), crash))
        await crashed.wait()
        await cancel_all({task})
    async with consuming(broker.url, 128, queue) as (_, _, got):
        await until(lambda: len(got) == 10)
        assert all(message.redelivered for message in got)


async def test_few_failed_jobs_keep_their_slots_until_consumption_stops(broker, monkeypatch):
    """They count as settled meanwhile, so nothing runs or requeues them. A backlog of bad jobs is not held up."""
    monkeypatch.setattr(session, "ERROR_PENALTY_S", 3600)
    async with consuming(broker.url, 128) as (it, flow, got):
        await offer(it, 20)
        await until(lambda: len(got) == 20)
        it.ack(got[:5], failed=got[:5])
        assert it.held == 15
        it.ack(got[5:], failed=got[6:])
        assert it.held == 8
        assert not any(map(it.holds, got))
        assert it.release(got) == 0
        flow.stop("drain")
        await until(it.idle.is_set)
        assert it.held == 0


async def test_failed_job_is_acknowledged_after_its_penalty(broker, monkeypatch):
    """Its slot then takes the next job."""
    monkeypatch.setattr(session, "ERROR_PENALTY_S", 0.01)
    async with consuming(broker.url, PREFETCH) as (it, _, got):
        await offer(it, 1)
        await until(lambda: got)
        it.ack(got, failed=got)
        assert it.held == 1
        await until(lambda: it.held == 0)


async def test_failed_jobs_do_not_slow_a_session_that_takes_them_one_by_one(broker):
    """It would otherwise need a second for each."""
    async with consuming(broker.url, 128, one_by_one=5) as (it, _, got):
        await offer(it, 1)
        await until(lambda: got)
        it.ack(got, failed=got)
        assert it.held == 0


async def test_a_blocked_broker_does_not_keep_a_session_from_closing(broker, monkeypatch):
    """A session can close even if megabytes of data remain unsent because the broker has stopped reading."""
    monkeypatch.setattr(watched, "CLOSE_TIMEOUT_S", 0.5)
    proxy = Proxy(broker.url)
    async with asyncio.timeout(60), proxy.running() as url:
        async with opened(url) as it:
            await it.size_limit_exceeded_by(4 << 20)  # So that the messages themselves are written, and no probe.
            proxy.thawed.clear()
            publications = [Publication("", it._topology.queue, bytes(4 * 2**20), "application/json") for _ in range(8)]
            publishing = asyncio.ensure_future(it.confirmed(publications))
            await until(it.publisher.writer.transport.get_write_buffer_size)
        with pytest.raises(Unavailable):
            await publishing


@asynccontextmanager
async def full_queue(url: str) -> AsyncIterator[aio_pika.abc.AbstractQueue]:
    """Declare a queue that rejects all messages until it is purged."""
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        full = {"x-max-length": 1, "x-overflow": "reject-publish"}
        queue = await channel.declare_queue(auto_delete=True, arguments=full)
        await channel.default_exchange.publish(aio_pika.Message(b"first"), queue.name)
        yield queue


@pytest.fixture
def retried(monkeypatch):
    """Return a spy on publish retries, and extend the retry period so that slow machines stay within it."""
    attempts = AsyncMock(wraps=spare_channels._accepts)
    monkeypatch.setattr(spare_channels, "PATIENCE_S", 60.0)
    monkeypatch.setattr(spare_channels, "_accepts", attempts)
    return attempts


async def test_new_session_retries_a_nacked_publish_on_another_channel(broker, retried):
    """A newly opened AMQP session retries a nacked publish on another channel.

    On RabbitMQ 3.10, a channel that was opened during a leader election nacks every message.
    """
    async with opened(broker.url) as it, full_queue(broker.url) as queue:
        letter = Publication("", queue.name, b"x", "application/json", persistent=True, headers={"code": "expired"})
        publishing = asyncio.ensure_future(it.confirmed([letter]))
        await until(lambda: retried.called)
        await queue.purge()
        assert await publishing == [Confirm.ACCEPTED]
        again = await queue.get(no_ack=True)
        assert (again.body, again.headers, again.delivery_mode) == (b"x", {"code": "expired"}, 2)
        assert not it.lost.is_set()


async def test_headers_too_large_for_a_frame_do_not_end_a_new_session(broker, retried):
    """Oversized headers do not end a newly opened AMQP session when it retries a publish on another channel.

    Like the first attempt, the retry drops the optional headers that do not fit in a frame.
    """
    async with opened(broker.url) as it, full_queue(broker.url) as queue:
        headers = {"code": "expired", "diagnosis": "d" * 131_072}
        letter = Publication("", queue.name, b"x", "application/json", headers=headers, sheds=("diagnosis",))
        publishing = asyncio.ensure_future(it.confirmed([letter]))
        await until(lambda: retried.called)
        await queue.purge()
        assert await publishing == [Confirm.ACCEPTED]
        assert (await queue.get(no_ack=True)).headers == {"code": "expired"}
        assert not it.lost.is_set()


async def test_nacked_publish_is_retried_only_while_the_session_is_new(broker, monkeypatch):
    """A nacked publish is retried only for a limited time after the AMQP session opens.

    After that time, a nack is final and does not affect other messages.
    """
    monkeypatch.setattr(spare_channels, "PATIENCE_S", 0.5)
    async with opened(broker.url) as it, full_queue(broker.url) as queue:
        reply = Publication("", queue.name, b"reply", "application/json")
        assert await it.confirmed([reply]) == [Confirm.REFUSED]
        monkeypatch.setattr(spare_channels, "_accepts", None)
        assert await it.confirmed([reply, Publication("", it._topology.queue, b"", "application/json")]) == [
            Confirm.REFUSED,
            Confirm.ACCEPTED,
        ]
        assert not it.lost.is_set()


async def test_prefetch_stays_at_one_until_enough_jobs_are_settled(broker):
    """The full prefetch is restored after enough acknowledgements. Requeued jobs do not count."""
    flow, got = Flow(), []
    async with opened(broker.url) as it, await aio_pika.connect(broker.url) as connection:
        channel = await connection.channel()
        for number in range(10 * PREFETCH):
            await channel.default_exchange.publish(aio_pika.Message(b"%d" % number), it._topology.queue)
        consuming = asyncio.ensure_future(it.consume(flow, got.append, one_by_one=2))
        for number in range(3):
            await until(lambda count=number + 1: len(got) == count)
            await asyncio.sleep(0.1)
            assert it.held == 1
            settle = it.release if number == 0 else it.ack
            settle(got[-1:])

        def full() -> bool:
            if it.held == 1:  # Came while the consumer was being cancelled.
                it.ack(got[-1:])
            return it.held == PREFETCH

        await until(full)
        consuming.cancel()


async def test_amqp_session_fails_to_open_if_it_cannot_publish(broker):
    """The session does not open if it cannot publish; the check itself publishes nothing."""
    queue = f"test-{uuid4()}"
    topology = Topology(
        queue=queue,
        routing_key=queue,
        queue_max_bytes=2**20,
        dead_max_bytes=2**20,
        declare=True,
        published=(Route("", queue), Route("no-such-exchange", "x")),
    )
    with pytest.raises(Unavailable, match="no-such-exchange"):
        await open_session(broker.url, topology, prefetch_count=1, confirm_timeout=30, name="w")
    async with await aio_pika.connect(broker.url) as connection:
        channel = await connection.channel()
        declared = (await channel.declare_queue(queue, passive=True)).declaration_result
        assert declared.message_count == 0


async def test_disconnect_right_after_the_handshake_raises_unavailable():
    """A disconnect right after the handshake raises `Unavailable`. Any other exception would stop the worker."""
    start = commands.Connection.Start(mechanisms="PLAIN", locales="en_US")
    start.server_properties = {"capabilities": {"publisher_confirms": True}}
    greeting = (start, commands.Connection.Tune(0, 131072, 10), commands.Connection.OpenOk())

    async def greet(reader, writer):
        writer.write(b"".join(frame.marshal(part, 0) for part in greeting))
        writer.write_eof()
        await reader.read()
        writer.close()

    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    topology = Topology(queue="q", routing_key="r", queue_max_bytes=1, dead_max_bytes=1, declare=False)
    async with server, asyncio.timeout(60):
        with pytest.raises(Unavailable, match="unexpectedly closed"):
            await open_session(f"amqp://{host}:{port}", topology, prefetch_count=1, confirm_timeout=1, name="w")
