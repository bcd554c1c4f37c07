"""Hold letters that RabbitMQ cannot deliver by AMQP 0-9-1, so that the letters behind them can be read.

Such a letter has an application property of a type that AMQP 0-9-1 does not have (uuid, char, in some releases
decimal). The broker fails to deliver it and closes the connection (541), but can deliver it by AMQP 1.0. So all letters
are taken by AMQP 1.0 first; those with such properties are kept, and the others return in order for a reader with
0-9-1.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from typing import Any, Final, cast

from heimdall.amqp.channel import nodes_of
from heimdall.errors import BrokerUnreachable, reason_of
from worker.amqp.topology import DEAD
from worker.commands.dead.amqp10.connection import Amqp10Error, Amqp10Receiver, Received, open_receiver
from worker.commands.dead.amqp10.message import Amqp10Message, read_message
from worker.commands.dead.letter import Letter, read_letter, unreadable

ROUND: Final = 32
"""Up to this number, letters returned by one command keep their order; see `worker.commands.dead.queue`."""


class Amqp10Letters:
    """Dead letters held by an AMQP 1.0 link."""

    def __init__(self, receiver: Amqp10Receiver) -> None:
        self._receiver = receiver
        self.seen = 0
        """Number of letters in the queue."""
        self.held: dict[int, tuple[Letter, bytes]] = {}
        """Held letters, each with its body, by the tag that acknowledges them."""

    async def collect(self, limit: int) -> None:
        """Take the letters in the queue, keep those that AMQP 0-9-1 cannot represent, and return the others.

        Bodies of the others are not kept, because the queue may exceed the memory.
        """
        ordinary: list[int] = []
        while self.seen < limit and (taken := await self._receiver.take(min(ROUND, limit - self.seen))):
            self.seen += len(taken)
            ordinary += [one.delivery_id for one in taken if not self._keep(one)]
        for first, last in ranges(ordinary, ROUND):
            self._receiver.release(first, last)
        await self._receiver.flush()

    def letters(self) -> list[tuple[Letter, bytes, int]]:
        """The held letters, each with its body and tag."""
        return [(letter, body, tag) for tag, (letter, body) in self.held.items()]

    async def acknowledge(self, tag: int) -> None:
        """Remove a letter from the queue permanently."""
        self._receiver.accept(tag)
        await self._receiver.flush()
        del self.held[tag]

    async def close(self) -> None:
        """Return the held letters."""
        for first, last in ranges(list(self.held), ROUND):
            self._receiver.release(first, last)
        self.held.clear()
        await self._receiver.flush()

    def _keep(self, one: Received) -> bool:
        try:
            message = read_message(one.octets)
        except Exception as error:  # One malformed letter must not hide the others.
            self.held[one.delivery_id] = unreadable(one.octets, error), b""
            return True
        if message.foreign:
            self.held[one.delivery_id] = _letter(message), message.body
        return bool(message.foreign)


@asynccontextmanager
async def open_amqp10_letters(url: str, limit: int) -> AsyncIterator[Amqp10Letters]:
    """Hold the letters that AMQP 0-9-1 cannot represent until the block ends.

    Raises:
        BrokerUnreachable: the broker does not support AMQP 1.0, refuses the login, or the connection was lost.
    """
    try:
        async with AsyncExitStack() as exits:
            receiver = await nodes_of(url).first(lambda node: exits.enter_async_context(open_receiver(node, DEAD)))
            amqp10 = Amqp10Letters(receiver)
            await amqp10.collect(limit)
            yield amqp10
    except BrokerUnreachable:  # From the block. It is an OSError too, but already says what is wrong.
        raise
    except (Amqp10Error, OSError, EOFError, TimeoutError) as error:
        raise BrokerUnreachable(f"{DEAD} cannot be read by AMQP 1.0: {reason_of(error)}") from error


def ranges(numbers: list[int], longest: int) -> list[tuple[int, int]]:
    """Split numbers into runs of consecutive ones, at most `longest` long: first and last of each. Pure."""
    runs: list[tuple[int, int]] = []
    for number in numbers:
        first, last = runs[-1] if runs else (number, number - 2)
        if number == last + 1 and number - first < longest:
            runs[-1] = (first, number)
        else:
            runs.append((number, number))
    return runs


def _letter(message: Amqp10Message) -> Letter:
    letter = read_letter(cast("Any", message))
    named = ", ".join(f"{name} is a {value.kind}" for name, value in message.foreign.items())
    return replace(letter, reason=f"RabbitMQ cannot deliver it by AMQP 0-9-1: property {named}; {letter.reason}")
