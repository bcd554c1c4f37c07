"""Read `heimdall.dead` without losing or reordering letters.

Letters are delivered but not acknowledged, so the broker keeps them whatever happens to this process. At the end, the
remaining ones are returned. Only as many letters are read as there were at the start, so new ones (from a replayed job
that fails again) cannot keep a reader busy forever.

They are read in rounds of 32, each with its own channel and consumer, because of two properties of the broker:
a quorum queue requeues messages in the order of an Erlang map, which preserves their order only up to 32
keys; and a channel with 32 pending acknowledgements delays further ones, and loses them when it closes.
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
"""Maximum number of letters per reader, since a connection has 2047 channels."""
_STEP_TIMEOUT_S: Final = 15.0
_QUIET_S: Final = 2.0
"""A letter that does not arrive within this time is held by another reader."""
_LOOK_AGAIN_S: Final = 0.02
_LOST: Final = f"letters that were not yet acknowledged are still in {DEAD}, but the connection was lost"


class Undeliverable(BrokerUnreachable):
    """The broker could not deliver a letter by AMQP 0-9-1, and closed the connection."""


@dataclass(frozen=True, slots=True)
class DeliveryKey:
    """Identifies a held letter by its round and delivery tag."""

    round: int
    tag: int


@dataclass(frozen=True, slots=True)
class Held:
    """A letter that this reader holds.

    Attributes:
        letter: without its body.
        place: to acknowledge it.
    """

    letter: Letter
    body: bytes
    place: DeliveryKey


@dataclass(slots=True)
class _Round:
    """A channel and the tags of the letters held on it. Bodies are not kept: the queue may exceed the memory."""

    channel: AbstractChannel
    held: set[int] = field(default_factory=set)

    async def take(self, count: int) -> list[AbstractIncomingMessage]:
        """Take up to `count` letters; fewer if other readers hold some."""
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
        """Remove a letter from the queue permanently."""
        underlay = await self.channel.get_underlay_channel()
        await underlay.basic_ack(tag)
        self.held.discard(tag)

    async def close(self) -> None:
        """Return the held letters. The broker confirms this after processing all earlier acknowledgements."""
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
        """Number of letters at the start, without those held by other readers."""
        self.fetched = 0
        self._amqp10 = amqp10
        self._rounds: list[_Round | Amqp10Letters] = [amqp10] if amqp10 else []
        self._lost = self._failed = False
        self._acknowledged = 0
        connection.close_callbacks.add(self._on_closed)

    async def read(self) -> AsyncIterator[Held]:
        """Yield all letters, first those held by AMQP 1.0, then oldest first. They are held until settled or returned.

        Do not stop early and then read again: letters returned from a partial reading go to the end of the queue.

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
        """Remove letters from the queue permanently.

        Raises:
            BrokerUnreachable: the connection was lost; they are still in the queue.
        """
        with self._connected():
            for place in places:
                await self._rounds[place.round].acknowledge(place.tag)
                self._acknowledged += 1

    async def close(self) -> None:
        """Return the held letters, oldest first, and wait until all are in the queue."""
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
        amqp10: letters of the same queue that are already held, to be handled with the others.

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
                raise BrokerUnreachable(f"{DEAD} cannot be read: {error}; was a worker ever started there?") from error
        letters = DeadLetters(connection, ready, amqp10)
        try:
            yield letters
        finally:
            with broker_errors(_LOST):
                await letters.close()


async def _count(connection: AbstractConnection, at_least: int) -> int:
    """Count the letters in the queue, waiting until there are `at_least` as many.

    Closing a channel is not enough: RabbitMQ 4.3 may take another second to requeue thousands of letters.
    """
    deadline = time.monotonic() + _QUIET_S  # Other readers may have taken some.
    async with connection.channel(publisher_confirms=False) as channel:
        while True:
            queue = await channel.declare_queue(DEAD, passive=True, timeout=_STEP_TIMEOUT_S)
            found = queue.declaration_result.message_count or 0
            if found >= at_least or time.monotonic() > deadline:
                return found
            await asyncio.sleep(_LOOK_AGAIN_S)
