"""Consume a queue straight from the connection's stream, for a fraction of the CPU time that aiormq would take."""

from collections.abc import Callable

from aiormq.abc import AbstractChannel

from heimdall.infra.rabbitmq.frames import DELIVER
from heimdall.infra.rabbitmq.message import Message, read_delivery_frames
from heimdall.infra.rabbitmq.watched import WatchedConnection


async def consume(  # noqa: PLR0913 - the last two are options
    connection: WatchedConnection,
    channel: AbstractChannel,
    queue: str,
    take: Callable[[Message], None],
    *,
    no_ack: bool,
    timeout: float | None = None,
) -> str:
    """Start the connection's only consumer, and return its tag.

    Args:
        take: receives each message. It must not block, and an exception closes the connection.
    """
    connection.reader.intercept(channel.number, (DELIVER,), lambda *frames: take(read_delivery_frames(*frames)))
    started = await channel.basic_consume(queue, intercepted, no_ack=no_ack, timeout=timeout)
    assert started.consumer_tag is not None
    return started.consumer_tag


async def intercepted(_: object) -> None:
    """Stand in for aiormq's callback of a consumer whose deliveries are taken from the stream."""
    raise AssertionError("a delivery reached the library; the reader takes them all")
