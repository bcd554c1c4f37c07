"""Read the dead-letter queue `heimdall.dead` without losing or reordering messages.

Messages are received but not acknowledged, so the broker keeps them even if this process dies. At the end, the
remaining messages are requeued. Only as many are read as the queue held at the start, so replayed jobs that fail again
cannot keep a reader busy for ever.

Messages are read in rounds of 32, each with its own channel and consumer, for two reasons:

- A quorum queue requeues messages in the order of an Erlang map, which preserves order only up to 32 keys.
- A channel with 32 pending acknowledgements delays further acknowledgements, and loses them when it closes.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractIncomingMessage
from aio_pika.exceptions import ChannelClosed
from aiormq.exceptions import ConnectionInternalError

from heimdall.amqp.connect import broker_errors
from heimdall.amqp.control import connect
from heimdall.errors import BrokerUnreachable
from worker.amqp.topology import DEAD
from worker.commands.dead.amqp10_fallback import ROUND, Amqp10Letters
from worker.commands.dead.letter import Letter, read_letter

MAX_LETTERS: Final = ROUND * 2000
"""Maximum number of dead letters that one reader can hold.

Every 32 messages need their own channel, and a connection has at most 2047 channels.
"""
_STEP_TIMEOUT_S: Final = 15.0
_QUIET_S: Final = 2.0
"""Time to wait for an expected dead letter before assuming that another reader holds it."""
_LOOK_AGAIN_S: Final = 0.02
_LOST: Final = f"the connection was lost; the dead letters that were not yet handled are still in {DEAD}"


class Undeliverable(BrokerUnreachable):
    """Raised when the broker closes the connection because it cannot deliver a message over AMQP 0-9-1."""


@dataclass(frozen=True, slots=True)
class DeliveryKey:
    """Identifies an unacknowledged dead letter by its channel index (`round`) and delivery tag."""

    round: int
    tag: int


@dataclass(frozen=True, slots=True)
class Held:
    """A dead letter that has been received but not acknowledged.

    Attributes:
        letter: the parsed metadata.
        place: the key with which the message is acknowledged.
    """

    letter: Letter
    body: bytes
    place: DeliveryKey


@dataclass(slots=True)
class _Round:
    """A channel and the tags of its unacknowledged dead letters. Bodies are not kept, to save memory."""

    channel: AbstractChannel
    held: set[int] = field(default_factory=set)

    async def take(self, count: int) -> list[AbstractIncomingMessage]:
        """Receive up to `count` dead letters. Fewer arrive if other readers hold some of them."""
        arrived: asyncio.Queue[AbstractIncomingMessage] = asyncio.Queue()
        await self.channel.set_qos(prefetch_count=count, timeout=_STEP_TIMEOUT_S)
        queue = await self.channel.get_queue(DEAD, ensure=False)
        consumer = await queue.consume(arrived.put, timeout=_STEP_TIMEOUT_S)
        messages: list[AbstractIncomingMessage] = []
        with suppress(TimeoutError):
            while len(messages) < count:
                messages.append(await asyncio.wait_for(arrived.get(), _QUIET_S))
        await queue.cancel(consumer, timeout=_STEP_TIMEOUT_S)
        while not arrived.empty():  # Arrived while the consumer was being cancelled.
            messages.append(arrived.get_nowait())
        self.held.update(message.delivery_tag or 0 for message in messages)
        return messages

    async def acknowledge(self, tag: int) -> None:
        """Remove a dead letter from the queue permanently."""
        underlay = await self.channel.get_underlay_channel()
        await underlay.basic_ack(tag)
        self.held.discard(tag)

    async def close(self) -> None:
        """Requeue the unacknowledged dead letters and close the channel.

        The broker confirms the close only after it has processed all earlier acknowledgements.
        """
        if self.channel.is_closed:
            return
        if self.held:
            underlay = await self.channel.get_underlay_channel()
            await underlay.basic_nack(max(self.held), multiple=True, requeue=True)
            self.held.clear()
        await self.channel.close()


class DeadLetters:
    """A reader of the dead-letter queue. Created by `open_dead_letters`."""

    def __init__(self, connection: AbstractConnection, ready: int, amqp10: Amqp10Letters | None) -> None:
        self.connection = connection
        self.ready = ready
        """Number of dead letters in the queue at the start, excluding any held by other readers."""
        self.fetched = 0
        self._amqp10 = amqp10
        self._rounds: list[_Round | Amqp10Letters] = [amqp10] if amqp10 else []
        self._lost = self._failed = False
        self._acknowledged = 0
        connection.close_callbacks.add(self._on_closed)

    async def read(self) -> AsyncIterator[Held]:
        """Yield all dead letters without acknowledging them.

        Messages received over AMQP 1.0 come first. The rest follow from oldest to newest.

        Do not stop early and then read again: messages requeued after a partial read go to the end of the queue.

        Raises:
            Undeliverable: the broker cannot deliver a letter. All unacknowledged letters are back in the queue.
            BrokerUnreachable: the connection was lost. All unacknowledged letters are back in the queue.
        """
        for letter, body, tag in self._amqp10.letters() if self._amqp10 else ():
            self.fetched += 1
            yield Held(letter, body, DeliveryKey(0, tag))
        while self.fetched < min(self.ready, MAX_LETTERS):
            with self._connected():
                round_ = _Round(await self.connection.channel(publisher_confirms=False))
                self._rounds.append(round_)
                messages = await round_.take(min(ROUND, self.ready - self.fetched))
            self.fetched += len(messages)
            if not messages:
                return
            for message in messages:
                yield Held(
                    read_letter(message), message.body, DeliveryKey(len(self._rounds) - 1, message.delivery_tag or 0)
                )

    async def acknowledge(self, places: Iterable[DeliveryKey]) -> None:
        """Remove dead letters from the queue permanently.

        Raises:
            BrokerUnreachable: the connection was lost; they are still in the queue.
        """
        with self._connected():
            for place in places:
                await self._rounds[place.round].acknowledge(place.tag)
                self._acknowledged += 1

    async def close(self) -> None:
        """Requeue the unacknowledged dead letters, oldest first, and wait until they are back in the queue."""
        if self._lost:
            return  # The broker returns them itself.
        for round_ in self._rounds:
            await round_.close()
        if self.fetched:
            await _count(self.connection, self.ready - self._acknowledged)

    def _on_closed(self, _connection: object, error: BaseException | None) -> None:
        self._lost = True
        self._failed = isinstance(error, ConnectionInternalError)

    @contextmanager
    def _connected(self) -> Iterator[None]:
        """Raise `Undeliverable` or `BrokerUnreachable` if the connection fails in the block."""
        try:
            with broker_errors(_LOST):
                yield
        except BrokerUnreachable as error:
            if self._failed:
                raise Undeliverable(str(error.__cause__)) from error
            raise


@asynccontextmanager
async def open_dead_letters(url: str, amqp10: Amqp10Letters | None = None) -> AsyncIterator[DeadLetters]:
    """Open the dead-letter queue of a broker's virtual host.

    Args:
        amqp10: dead letters already received over AMQP 1.0, which the reader should include.

    Raises:
        CaptureError: the URL is not valid.
        BrokerUnreachable: no connection, no such queue, or no permission to read it.
    """
    connection = await connect(url)
    async with connection:
        held, seen = (len(amqp10.held), amqp10.seen) if amqp10 else (0, 0)
        with broker_errors(f"{DEAD} cannot be read"):
            try:
                ready = held + await _count(connection, seen - held)
            except ChannelClosed as error:
                raise BrokerUnreachable(
                    f"{DEAD} cannot be read: {error}; if the queue does not exist, start a worker, which declares it"
                ) from error
        letters = DeadLetters(connection, ready, amqp10)
        try:
            yield letters
        finally:
            with broker_errors(_LOST):
                await letters.close()


async def _count(connection: AbstractConnection, at_least: int) -> int:
    """Return the length of the dead-letter queue, after waiting briefly for it to reach `at_least`.

    Closing a channel is not enough: RabbitMQ 4.3 may take another second to requeue thousands of letters.
    """
    deadline = time.monotonic() + _QUIET_S  # Other readers may have taken some.
    async with connection.channel(publisher_confirms=False) as channel:
        while True:
            queue = await channel.declare_queue(DEAD, passive=True, timeout=_STEP_TIMEOUT_S)
            count = queue.declaration_result.message_count or 0
            if count >= at_least or time.monotonic() > deadline:
                return count
            await asyncio.sleep(_LOOK_AGAIN_S)
