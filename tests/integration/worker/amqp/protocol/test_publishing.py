"""Tests of batched publishing with per-message confirms on a real broker."""

import asyncio
from uuid import uuid4

import aio_pika
import aiormq.exceptions
import pytest

from heimdall.infra.rabbitmq.watched import WatchedConnection
from worker.amqp.protocol.publishing import Confirm, Publication, Publisher

ACCEPTED, DROPPED, REFUSED, _ = Confirm


@pytest.fixture
async def connection(broker):
    """Open a `WatchedConnection` to the broker."""
    async with await aio_pika.connect(broker.url, connection_class=WatchedConnection) as opened:
        yield opened


@pytest.fixture
async def channel(connection):
    """Open a separate channel for declaring and reading queues."""
    return await connection.channel()


@pytest.fixture
async def way(connection):
    """A publisher with its own channel."""
    own = await connection.channel()
    return Publisher(connection, await own.get_underlay_channel())


def to(queue, body=b"x", **options):
    """Build a mandatory message."""
    return Publication("", queue, body, "application/json", mandatory=True, **options)


async def bodies(queue, count):
    """Read the bodies in a queue."""
    return [(await queue.get(no_ack=True, timeout=5)).body for _ in range(count)]


async def test_messages_arrive_in_order_with_their_properties(channel, way):
    """Published messages arrive in order with all their properties.

    The test covers empty bodies, short bodies and bodies longer than one frame.
    """
    queue = await channel.declare_queue(exclusive=True)
    sent = [b"", b"a", b"b" * 300_000]
    publications = [to(queue.name, body, correlation_id=f"c{len(body)}", headers={"n": len(body)}) for body in sent]
    assert await way.publish([*publications, to(queue.name, b"kept", persistent=True)]) == [ACCEPTED] * 4
    messages = [await queue.get(no_ack=True, timeout=5) for _ in range(4)]
    assert [message.body for message in messages] == [*sent, b"kept"]
    assert [message.correlation_id for message in messages] == ["c0", "c1", "c300000", None]
    assert [message.headers for message in messages] == [{"n": 0}, {"n": 1}, {"n": 300_000}, {}]
    assert [message.delivery_mode for message in messages] == [1, 1, 1, 2]
    assert {message.content_type for message in messages} == {"application/json"}


async def test_unroutable_message_is_reported_as_dropped(channel, way):
    """An unroutable message is reported as dropped, without affecting its own batch or later batches."""
    queue = await channel.declare_queue(exclusive=True)
    nobody = to(f"nobody-{uuid4().hex}")
    assert await way.publish([to(queue.name, b"1"), nobody, to(queue.name, b"2"), nobody]) == [
        ACCEPTED,
        DROPPED,
        ACCEPTED,
        DROPPED,
    ]
    assert await way.publish([to(queue.name, b"3")]) == [ACCEPTED]
    assert await bodies(queue, 3) == [b"1", b"2", b"3"]


async def test_message_rejected_by_a_full_queue_is_reported_as_refused(channel, way):
    """A full queue nacks only the messages that exceed its length limit."""
    full = {"x-max-length": 2, "x-overflow": "reject-publish"}
    queue = await channel.declare_queue(exclusive=True, arguments=full)
    taken = await way.publish([to(queue.name, bytes([n])) for n in range(4)])
    assert (taken.count(ACCEPTED), taken.count(REFUSED)) == (2, 2)
    assert len(await bodies(queue, 2)) == 2
    assert await way.publish([to(queue.name)]) == [ACCEPTED]


async def test_concurrent_batches_each_get_their_own_confirms(channel, way):
    """Each batch gets the confirms of its own messages during concurrent publishing."""
    queue = await channel.declare_queue(exclusive=True)
    nobody = f"nobody-{uuid4().hex}"
    batches = [[to(queue.name if (b + n) % 3 else nobody) for n in range(20)] for b in range(10)]
    answers = await asyncio.gather(*(way.publish(batch) for batch in batches))
    assert answers == [[ACCEPTED if (b + n) % 3 else DROPPED for n in range(20)] for b in range(10)]


async def test_closed_channel_fails_the_pending_publish(way):
    """Publishing to a missing exchange closes the channel, and the waiting task gets an error."""
    lost = Publication(f"none-{uuid4().hex}", "x", b"x", "application/json")
    with pytest.raises(aiormq.exceptions.AMQPError):
        await asyncio.wait_for(way.publish([lost]), 10)
    with pytest.raises(aiormq.exceptions.AMQPError):
        await asyncio.wait_for(way.publish([lost]), 10)


async def test_lost_connection_fails_the_pending_publish(connection, channel, way):
    """A pending publish raises an error if the connection is lost, because its confirm can no longer arrive."""
    queue = await channel.declare_queue(exclusive=True)
    waiting = asyncio.create_task(way.publish([to(queue.name)]))
    await asyncio.sleep(0)
    connection.writer.transport.abort()
    with pytest.raises((aiormq.exceptions.AMQPError, ConnectionError)):
        await asyncio.wait_for(waiting, 10)


@pytest.mark.parametrize(
    "spoilt", [{"correlation_id": "x" * 256}, {"headers": {"x": "y" * 140_000}}, {"headers": {"x": 2**64}}]
)
async def test_unencodable_message_does_not_affect_its_batch(channel, way, spoilt):
    """If one message cannot be encoded, the rest of its batch is still published.

    Later publisher confirms are still matched to the right messages.
    """
    queue = await channel.declare_queue(exclusive=True)
    batch = [to(queue.name, b"1"), to(queue.name, b"2", **spoilt), to(queue.name, b"3")]
    assert await way.publish(batch) == [ACCEPTED, DROPPED, ACCEPTED]
    assert await way.publish([batch[1]]) == [DROPPED]
    assert await way.publish([to(queue.name, b"next"), to(f"nobody-{uuid4().hex}")]) == [ACCEPTED, DROPPED]
    assert await bodies(queue, 3) == [b"1", b"3", b"next"]


async def test_optional_headers_are_dropped_in_order_until_the_frame_fits(strict_amqp_url):
    """Headers are removed only if the message would exceed the negotiated frame size."""
    async with await aio_pika.connect(strict_amqp_url, connection_class=WatchedConnection) as connection:
        own, queues = await connection.channel(), await connection.channel()
        way = Publisher(connection, await own.get_underlay_channel())
        queue = await queues.declare_queue(exclusive=True)
        headers = {"kept": "k", "last": "l" * 3000, "second": "s" * 3000, "first": "f" * 3000}
        sheds = ("first", "absent", "second", "last")
        large = to(queue.name, b"large", headers=headers, sheds=sheds)
        larger = to(queue.name, b"larger", headers=headers | {"kept": "k" * 8000}, sheds=sheds)
        fits = to(queue.name, b"fits", headers={"kept": "k", "first": "f" * 3000}, sheds=sheds)
        assert await way.publish([large, larger, fits]) == [ACCEPTED, ACCEPTED, ACCEPTED]
        found = [await queue.get(no_ack=True, timeout=5) for _ in range(3)]
        assert [set(message.headers) for message in found] == [
            {"kept", "last", "second"},
            {"kept"},
            {"kept", "first"},
        ]


async def test_cancelled_publish_does_not_affect_later_ones(channel, way):
    """Cancelling a publish does not affect later publishes. The confirms of the cancelled publish are ignored."""
    queue = await channel.declare_queue(exclusive=True)
    given_up = asyncio.create_task(way.publish([to(queue.name)]))
    await asyncio.sleep(0)
    given_up.cancel()
    assert await way.publish([to(queue.name)]) == [ACCEPTED]
    assert len(await bodies(queue, 2)) == 2


async def test_publisher_keeps_no_state_after_a_batch(channel, way):
    """Confirms and returned messages are deleted when a batch is done."""
    queue = await channel.declare_queue(exclusive=True)
    await way.publish([to(queue.name), to(f"nobody-{uuid4().hex}"), to(queue.name)])
    await way.publish([to(queue.name)])
    assert not way._open
    assert not way._returned


async def test_empty_batch_returns_immediately(way):
    """Publishing no messages returns an empty list."""
    assert await way.publish([]) == []
