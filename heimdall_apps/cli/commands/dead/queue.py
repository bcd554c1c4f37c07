"""Read the queues of dead letters and of unrouted jobs without losing or reordering messages.

Messages are received but not acknowledged, so the broker keeps them even if this process dies. At the end, the
remaining messages are requeued. Only as many are read as a queue held at the start, so replayed jobs that fail again
cannot keep a reader busy for ever.

Messages are read in rounds of 32, each with its own channel and consumer, for two reasons:

- A quorum queue requeues messages in the order of an Erlang map, which preserves order only up to 32 keys.
- A channel with 32 pending acknowledgements delays further acknowledgements, and loses them when it closes.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractIncomingMessage
from aio_pika.exceptions import ChannelClosed
from aiormq.exceptions import ChannelAccessRefused, ChannelNotFoundEntity, ConnectionInternalError

from heimdall.client.transport.control import connect
from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.connect import broker_errors
from heimdall.wire.job import UNROUTED
from heimdall_apps.cli.commands.dead.amqp10_fallback import ROUND, Amqp10Letters
from heimdall_apps.cli.commands.dead.letter import Letter, read_letter
from worker.amqp.topology import DEAD, prove_may_consume

log = logging.getLogger(__name__)

MAX_LETTERS: Final = ROUND * 2000
"""Maximum number of dead letters that one reader can hold.

Every 32 messages need their own channel, and a connection has at most 2047 channels.
"""
_STEP_TIMEOUT_S: Final = 15.0
_QUIET_S: Final = 2.0
"""Time to wait for an expected dead letter before assuming that another reader holds it."""
_LOOK_AGAIN_S: Final = 0.02
_COUNTING_S: Final = 0.25
"""If a quorum queue takes longer to count its messages, RabbitMQ answers 0."""
_BUSY_S: Final = 5.0
"""How long to ask such a queue again. On a slow link, an empty queue looks the same."""
_LOST: Final = "the connection was lost; the dead letters that were not yet handled are still in their queue"


class Undeliverable(BrokerUnreachable):
    """Raised when the broker closes the connection because it cannot deliver a message over AMQP 0-9-1."""

    def __init__(self, message: str, queue: str) -> None:
        super().__init__(message)
        self.queue = queue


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
    queue: str
    held: set[int] = field(default_factory=set)

    async def take(self, count: int) -> list[AbstractIncomingMessage]:
        """Receive up to `count` dead letters. Fewer arrive if other readers hold some of them."""
        arrived: asyncio.Queue[AbstractIncomingMessage] = asyncio.Queue()
        await self.channel.set_qos(prefetch_count=count, timeout=_STEP_TIMEOUT_S)
        queue = await self.channel.get_queue(self.queue, ensure=False)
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
    """A reader of dead letters. Created by `open_dead_letters`.

    Args:
        ready: the length of each queue at the start, without the messages that other readers hold.
        amqp10: the letters of these queues that were received over AMQP 1.0.
    """

    def __init__(
        self, connection: AbstractConnection, ready: Mapping[str, int], amqp10: Mapping[str, Amqp10Letters]
    ) -> None:
        self.connection = connection
        self.fetched = 0
        self._ready = ready
        self._amqp10 = amqp10
        self._rounds: list[_Round | Amqp10Letters] = []
        self._acknowledged = Counter[str]()
        self._reading = DEAD
        self._lost = self._failed = False
        connection.close_callbacks.add(self._on_closed)

    async def read(self) -> AsyncIterator[Held]:
        """Yield all dead letters without acknowledging them, one queue after the other.

        In each queue, messages received over AMQP 1.0 come first. The rest follow from oldest to newest.

        Do not stop early and then read again: messages requeued after a partial read go to the end of the queue.

        Raises:
            Undeliverable: the broker cannot deliver a letter. All unacknowledged letters are back in the queue.
            BrokerUnreachable: the connection was lost. All unacknowledged letters are back in the queue.
        """
        for queue, length in self._ready.items():
            self._reading, end = queue, min(self.fetched + length, MAX_LETTERS)
            if amqp10 := self._amqp10.get(queue):
                self._rounds.append(amqp10)
                for letter, body, tag in amqp10.letters():
                    yield self._held(letter, body, tag)
            while self.fetched < end and (messages := await self._take(queue, min(ROUND, end - self.fetched))):
                for message in messages:
                    letter = read_letter(message, is_unrouted=queue == UNROUTED)
                    yield self._held(letter, message.body, message.delivery_tag or 0)

    async def acknowledge(self, places: Iterable[DeliveryKey]) -> None:
        """Remove dead letters from their queue permanently.

        Raises:
            BrokerUnreachable: the connection was lost; they are still in the queue.
        """
        with self._connected():
            for place in places:
                round_ = self._rounds[place.round]
                await round_.acknowledge(place.tag)
                self._acknowledged[round_.queue] += 1

    async def close(self) -> None:
        """Requeue the unacknowledged dead letters, oldest first, and wait until they are back in their queues."""
        if self._lost:
            return  # The broker returns them itself.
        for round_ in self._rounds:
            await round_.close()
        for queue in {round_.queue for round_ in self._rounds}:
            await _count(self.connection, queue, self._ready[queue] - self._acknowledged[queue])

    async def _take(self, queue: str, count: int) -> list[AbstractIncomingMessage]:
        """Begin a new round, and receive its messages."""
        with self._connected():
            round_ = _Round(await self.connection.channel(publisher_confirms=False), queue)
            self._rounds.append(round_)
            return await round_.take(count)

    def _held(self, letter: Letter, body: bytes, tag: int) -> Held:
        """Count a letter of the latest round."""
        self.fetched += 1
        return Held(letter, body, DeliveryKey(len(self._rounds) - 1, tag))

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
                raise Undeliverable(str(error.__cause__), self._reading) from error
            raise


@asynccontextmanager
async def open_dead_letters(
    url: str, queues: Sequence[str], amqp10: Mapping[str, Amqp10Letters]
) -> AsyncIterator[DeadLetters]:
    """Open queues of a broker's virtual host. Each but `heimdall.dead` is left out if it is missing or forbidden.

    Args:
        amqp10: dead letters already received over AMQP 1.0, which the reader should include, by their queue.

    Raises:
        CaptureError: the URL is not valid.
        BrokerUnreachable: no connection, no queue `heimdall.dead`, or no permission to read it.
    """
    connection = await connect(url)
    async with connection:
        ready = {}
        for queue in queues:
            with broker_errors(f"{queue} cannot be read"):
                if queue == DEAD or await _is_readable(connection, queue):
                    ready[queue] = await _length(connection, queue, amqp10.get(queue))
        letters = DeadLetters(connection, ready, amqp10)
        try:
            yield letters
        finally:
            with broker_errors(_LOST):
                await letters.close()


async def _is_readable(connection: AbstractConnection, queue: str) -> bool:
    try:
        await prove_may_consume(connection, queue, _STEP_TIMEOUT_S)
    except ChannelNotFoundEntity:
        return False
    except ChannelAccessRefused:
        log.warning("heimdall dead: %s is left out, because this user may not read it", queue)
        return False
    return True


async def _length(connection: AbstractConnection, queue: str, amqp10: Amqp10Letters | None) -> int:
    """Return the length of a queue, including the letters that are held over AMQP 1.0."""
    held, seen = (len(amqp10.held), amqp10.seen) if amqp10 else (0, 0)
    try:
        return held + await _count(connection, queue, seen - held)
    except ChannelClosed as error:
        raise BrokerUnreachable(
            f"{queue} cannot be read: {error}; if the queue does not exist, start a worker, which declares it"
        ) from error


async def _count(connection: AbstractConnection, name: str, at_least: int) -> int:
    """Return the length of a queue, after waiting briefly for it to reach `at_least`.

    Closing a channel is not enough: RabbitMQ 4.3 may take another second to requeue thousands of letters.
    """
    began = time.monotonic()
    async with connection.channel(publisher_confirms=False) as channel:
        while True:
            asked = time.monotonic()
            queue = await channel.declare_queue(name, passive=True, timeout=_STEP_TIMEOUT_S)
            count, now = queue.declaration_result.message_count or 0, time.monotonic()
            is_busy = not count and now - asked >= _COUNTING_S and now - began < _BUSY_S
            if not is_busy and (count >= at_least or now - began > _QUIET_S):  # Other readers may have taken some.
                return count
            await asyncio.sleep(_LOOK_AGAIN_S)
