"""Buffer the latest result events at the broker, and consume them only while a subscriber needs them.

Most events are never read, so consuming all of them would be wasteful. Receiving one event costs a third as much as
publishing a job and receiving its reply.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from heimdall.client.transport.channel import nodes_of
from heimdall.client.transport.subscriber import Feed, RawEvent, declare_feed
from heimdall.infra.rabbitmq.connect import connect
from heimdall.infra.rabbitmq.deliveries import consume
from heimdall.infra.rabbitmq.message import Message

Take = Callable[[RawEvent], None]

_STEP_S: Final = 10.0


class Backlog:
    """A broker queue that buffers the latest events. Create it with `open_backlog`.

    Args:
        take: called with each consumed event. It must not block.
    """

    def __init__(self, feed: Feed, take: Take) -> None:
        self._feed, self._take = feed, take
        self._consumer: str | None = None
        self.lost = feed.lost
        """A future that is resolved, with the reason, when the connection is lost."""

    async def read(self) -> None:
        """Start consuming, and wait until the buffered events have been delivered or the connection is lost."""
        if self._consumer is None:
            with self._feed.lost_on_error():
                await self._start()

    async def pause(self) -> None:
        """Stop consuming, so that the broker buffers new events again."""
        if self._consumer is not None:
            with self._feed.lost_on_error():
                consumer, self._consumer = self._consumer, None
                await self._feed.queue.cancel(consumer, timeout=_STEP_S)

    async def _start(self) -> None:
        channel = await self._feed.queue.channel.get_underlay_channel()
        declared = await channel.queue_declare(self._feed.queue.name, passive=True, timeout=_STEP_S)
        kept, read = declared.message_count or 0, asyncio.get_running_loop().create_future()

        def deliver(message: Message) -> None:
            nonlocal kept
            self._take(RawEvent(message.routing_key or "", message.body))
            kept -= 1
            if kept == 0:
                read.set_result(None)

        self._consumer = await consume(
            self._feed.connection, channel, self._feed.queue.name, deliver, no_ack=True, timeout=_STEP_S
        )
        if kept > 0:
            await asyncio.wait({read, self.lost}, timeout=_STEP_S, return_when=asyncio.FIRST_COMPLETED)


@asynccontextmanager
async def open_backlog(url: str, length: int, take: Take, *, timeout: float) -> AsyncIterator[Backlog]:
    """Declare a queue that buffers the latest events for the duration of the `async with` block.

    Args:
        length: number of events to buffer.
        take: called with each consumed event. It must not block.
        timeout: connection timeout, in seconds.

    Raises:
        InvalidUrl: the URL is not a valid AMQP URL.
        BrokerUnreachable: no connection in time, or there is no event exchange.
    """
    feed = await connect(nodes_of(url), partial(declare_feed, length=length), timeout=timeout)
    try:
        yield Backlog(feed, take)
    finally:
        await feed.connection.close()
