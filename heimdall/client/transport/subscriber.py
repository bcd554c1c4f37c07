"""Subscribe to live results on the event exchange.

Each subscriber has its own exclusive queue, which the broker deletes when the connection closes. Events published while
disconnected are missed, but their outcomes can still be looked up in the store. If the exchange is deleted, the
subscriber reconnects as if the connection had been lost.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from typing import Final

from aio_pika.abc import AbstractChannel, AbstractQueue
from aio_pika.exceptions import ChannelNotFoundEntity
from aiormq.abc import AbstractChannel as BareChannel
from pamqp.common import FieldTable
from pydantic import ValidationError

from heimdall.client.options import DEFAULT_PATIENCE_S, DEFAULT_TIMEOUT_S, time_limit_s
from heimdall.client.transport.channel import nodes_of
from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.connect import connect, in_words, was_cancelled
from heimdall.infra.rabbitmq.deliveries import consume
from heimdall.infra.rabbitmq.message import Message
from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.infra.tasks import keeping_cancellation
from heimdall.wire.events import COMPLETE, EXCHANGE, FAILED, CompleteEvent, FailedEvent
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

Event = CompleteEvent | FailedEvent
"""An event that reports either a successful fix or a failed job."""


@dataclass(frozen=True, slots=True)
class RawEvent:
    """An unparsed event, as published by a worker.

    Attributes:
        key: the routing key, which is the name of the event.
        body: the event as JSON.
    """

    key: str
    body: bytes


_HELD: Final = 200
"""The prefetch count: the number of unacknowledged events that the broker may send."""
_QUEUED: Final = 100_000
"""Number of events kept for a slow reader; beyond that, the oldest are dropped."""
_STEP_S: Final = 10.0
BINDING_CHECK_S: Final = 2.0
"""Seconds between a subscriber's checks that its queue is still bound to the exchange."""


class Feed:
    """One subscriber's queue of result events, valid for one broker connection. Created by `declare_feed`.

    Args:
        queue: the subscriber's queue, bound to the event exchange.
        sentinel: a second queue, bound at the same time, which `_watch_binding` uses to detect a lost binding.
    """

    def __init__(
        self, connection: WatchedConnection, channel: AbstractChannel, queue: AbstractQueue, sentinel: AbstractQueue
    ) -> None:
        # Keep a reference: the connection only has weak ones.
        self.connection, self._channel, self.queue = connection, channel, queue
        self.arrived: asyncio.Queue[Message | None] = asyncio.Queue()
        self.lost: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        channel.close_callbacks.add(self._on_close)
        self._bare: BareChannel
        self._taken = self._acknowledged = 0
        self._watching = asyncio.create_task(self._watch_binding(sentinel))

    async def start(self) -> None:
        """Start consuming."""
        self._bare = await self._channel.get_underlay_channel()
        await consume(
            self.connection, self._bare, self.queue.name, self.arrived.put_nowait, no_ack=False, timeout=_STEP_S
        )

    async def take(self) -> RawEvent | None:
        """Return the next event, or None once the connection is lost and no events remain."""
        message = await self.arrived.get()
        if message is None:
            return None
        self._taken = message.delivery_tag
        if self._taken - self._acknowledged >= _HELD // 2:
            with self.lost_on_error():
                await self._acknowledge()
        return RawEvent(message.routing_key or "", message.body)

    async def _acknowledge(self) -> None:
        """Acknowledge all events taken so far. One acknowledgement per event would wake up the broker each time."""
        if self._taken > self._acknowledged:
            self._acknowledged = self._taken
            await self._bare.basic_ack(self._taken, multiple=True)

    @contextmanager
    def lost_on_error(self) -> Iterator[None]:
        """Mark the connection as lost if a call to the broker fails inside the `with` block."""
        try:
            with keeping_cancellation():
                yield
        except Exception as error:
            self.lose(in_words(error))
        except asyncio.CancelledError:  # The library cancels pending calls if the broker stops responding.
            if was_cancelled():
                raise
            self.lose("the broker stopped responding")

    def lose(self, reason: str) -> None:
        """Mark the connection as lost, and wake up the reader."""
        if not self.lost.done():
            self.lost.set_result(reason)
            self.arrived.put_nowait(None)
            self._watching.cancel()

    async def _watch_binding(self, sentinel: AbstractQueue) -> None:
        """Mark the connection as lost if the event exchange is deleted and redeclared.

        Deleting an exchange silently removes its bindings, and AMQP cannot query a binding. Two extra queues therefore
        reveal the loss. The sentinel queue is bound only once, at the start. The probe queue is rebound repeatedly
        while no events arrive, as is the subscriber's main queue. If an event reaches the probe but not the sentinel,
        the original bindings are gone and events may have been missed.
        """
        probe: AbstractQueue | None = None
        with self.lost_on_error():
            while True:
                await asyncio.sleep(BINDING_CHECK_S)
                await self._acknowledge()  # The broker closes a channel that holds an event for too long.
                published = probe is not None and await _purge(probe)
                if await _purge(sentinel):
                    if probe is not None:
                        await probe.delete(if_unused=False, if_empty=False, timeout=_STEP_S)
                    probe = None
                elif published:
                    self.lose(f"the exchange {EXCHANGE} was deleted and declared again")
                    return
                else:
                    probe = probe or await _declare(self._channel, 1)
                    await _bind(self.queue, probe)

    def _on_close(self, _: object, reason: BaseException | None) -> None:
        self.lose(in_words(reason) if reason else "the connection closed")


async def follow(  # noqa: PLR0913 - options of following
    url: str,
    *,
    session_id: str | None = None,
    connect_timeout: float | None = DEFAULT_TIMEOUT_S,
    patience_s: float | None = 10 * DEFAULT_PATIENCE_S,
    on_ready: Callable[[], None] = lambda: None,
    on_lost: Callable[[str], None] = lambda _: None,
) -> AsyncGenerator[Event]:
    """Yield the workers' results and failures as they are published, reconnecting when necessary.

    Args:
        url: the broker's URL, `amqp://user:password@host:port/vhost`.
        session_id: if given, yield only the events of this session.
        connect_timeout: timeout for the first connection, in seconds, or None for no limit.
        patience_s: how long to keep trying to reconnect, in seconds, or None for no limit.
        on_ready: called each time that the subscription has been established.
        on_lost: called with the reason whenever the connection is lost.

    Yields:
        Events in order of arrival; sort them by `capture_time` if order matters.

    Raises:
        InvalidUrl: the URL is not a valid AMQP URL.
        BrokerUnreachable: no connection in time, or there is no event exchange at the start.
    """
    options = {
        "connect_timeout": time_limit_s("connect_timeout", connect_timeout),
        "patience_s": time_limit_s("patience_s", patience_s),
    }
    async with aclosing(listen(url, on_ready=on_ready, on_lost=on_lost, **options)) as events:
        async for raw in events:
            event = read_event(raw)
            if event is not None and session_id in (None, event.data.session_id):
                yield event


async def listen(
    url: str,
    *,
    connect_timeout: float = DEFAULT_TIMEOUT_S,
    patience_s: float = 10 * DEFAULT_PATIENCE_S,
    on_ready: Callable[[], None] = lambda: None,
    on_lost: Callable[[str], None] = lambda _: None,
) -> AsyncGenerator[RawEvent]:
    """Yield the workers' result events without parsing them. See `follow` for the arguments and errors."""
    nodes, prepare, timeout = nodes_of(url), subscribe, connect_timeout
    while True:
        feed = await connect(nodes, prepare, timeout=timeout)
        prepare, timeout = _subscribe_again, patience_s
        on_ready()
        try:
            while (event := await feed.take()) is not None:
                yield event
            on_lost(feed.lost.result())
            logger.warning("connection lost (%s): events are missed until it is restored", feed.lost.result())
        finally:
            await feed.connection.close()


async def subscribe(connection: WatchedConnection) -> Feed:
    """Declare an event queue on the connection and start consuming it. See `declare_feed` for the errors."""
    feed = await declare_feed(connection, _QUEUED)
    await feed.start()
    return feed


async def _subscribe_again(connection: WatchedConnection) -> Feed:
    """Subscribe after a reconnection, treating a missing exchange as a retriable error.

    A broker that has lost its data lacks the exchange until a worker declares it again.
    """
    try:
        return await subscribe(connection)
    except BrokerUnreachable as error:
        raise ConnectionError(str(error)) from error


async def declare_feed(connection: WatchedConnection, length: int) -> Feed:
    """Declare and bind an event queue, without consuming it yet.

    Args:
        length: maximum number of queued events. Beyond that, the oldest are dropped.

    Raises:
        BrokerUnreachable: there is no event exchange.
        AMQPError, OSError: the broker refuses, or does not answer.
    """
    channel = await connection.channel()
    await channel.set_qos(prefetch_count=_HELD, timeout=_STEP_S)
    queue, sentinel = await _declare(channel, length), await _declare(channel, 1)
    try:
        await _bind(queue, sentinel)
    except ChannelNotFoundEntity:
        raise BrokerUnreachable(
            f"events cannot be followed, because the exchange {EXCHANGE} does not exist: start a worker, which "
            "declares it",
            final=True,
        ) from None
    return Feed(connection, channel, queue, sentinel)


async def _declare(channel: AbstractChannel, length: int) -> AbstractQueue:
    # The overflow is stated, because a policy could otherwise make the broker refuse events when this queue is full.
    arguments: FieldTable = {"x-max-length": length, "x-overflow": "drop-head"}
    return await channel.declare_queue(exclusive=True, arguments=arguments, timeout=_STEP_S)


async def _bind(*queues: AbstractQueue) -> None:
    for queue in queues:
        for key in (COMPLETE, FAILED):
            await queue.bind(EXCHANGE, key, timeout=_STEP_S)


async def _purge(queue: AbstractQueue) -> bool:
    """Empty a queue. Returns whether it held an event."""
    return bool((await queue.purge(timeout=_STEP_S)).message_count)


def read_event(raw: RawEvent) -> Event | None:
    """Parse an event. An invalid one is logged, and gives None."""
    model = CompleteEvent if raw.key == COMPLETE else FailedEvent
    try:
        return model.model_validate_json(raw.body, extra="ignore")  # Newer workers may add fields.
    except ValidationError as error:
        logger.warning("ignored an invalid event: %s", explain(error))
        return None
