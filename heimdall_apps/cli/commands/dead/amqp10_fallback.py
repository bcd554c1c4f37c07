"""Read dead letters that RabbitMQ cannot deliver over AMQP 0-9-1, so that they do not block the queue.

Such a message has an application property of a type that AMQP 0-9-1 lacks (uuid, char, in some releases decimal).
Delivering it over AMQP 0-9-1 closes the connection with code 541. This module therefore receives the whole queue over
AMQP 1.0 and holds the affected messages unsettled. It requeues the remaining messages in order, for the normal AMQP
0-9-1 reader.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from yarl import URL

from heimdall.client.transport.channel import nodes_of
from heimdall.errors import BrokerUnreachable, reason_of
from heimdall.wire.job import UNROUTED
from heimdall_apps.cli.commands.dead.amqp10.connection import Amqp10Error, Amqp10Receiver, Received, open_receiver
from heimdall_apps.cli.commands.dead.amqp10.message import Amqp10Message, read_message
from heimdall_apps.cli.commands.dead.letter import Letter, read_letter, unreadable

_CONNECT_S: Final = 60.0
ROUND: Final = 32
"""Largest number of messages that keep their order when requeued together (see the module `queue`)."""


class Amqp10Letters:
    """Dead letters held by an AMQP 1.0 link."""

    def __init__(self, receiver: Amqp10Receiver, queue: str) -> None:
        self._receiver = receiver
        self.queue = queue
        self.seen = 0
        """Number of messages received from the queue."""
        self.held: dict[int, tuple[Letter, bytes]] = {}
        """The unsettled dead letters and their bodies, keyed by delivery tag."""

    async def collect(self, limit: int) -> None:
        """Receive the dead letters, hold those that AMQP 0-9-1 cannot represent, and requeue the rest.

        The bodies of requeued messages are discarded, because the whole queue may not fit into memory.
        """
        ordinary: list[int] = []
        while self.seen < limit and (taken := await self._receiver.take(min(ROUND, limit - self.seen))):
            self.seen += len(taken)
            ordinary += [received.delivery_id for received in taken if not self._keep(received)]
        for first, last in ranges(ordinary, ROUND):
            self._receiver.release(first, last)
        await self._receiver.flush()

    def letters(self) -> list[tuple[Letter, bytes, int]]:
        """Return each unsettled dead letter with its body and delivery tag."""
        return [(letter, body, tag) for tag, (letter, body) in self.held.items()]

    async def acknowledge(self, tag: int) -> None:
        """Remove a dead letter from the queue permanently."""
        self._receiver.accept(tag)
        await self._receiver.flush()
        del self.held[tag]

    async def close(self) -> None:
        """Requeue all dead letters that are still unsettled."""
        for first, last in ranges(list(self.held), ROUND):
            self._receiver.release(first, last)
        self.held.clear()
        await self._receiver.flush()

    def _keep(self, received: Received) -> bool:
        try:
            message = read_message(received.octets)
        except Exception as error:  # One malformed letter must not hide the others.
            self.held[received.delivery_id] = unreadable(received.octets, error), b""
            return True
        if message.foreign:
            self.held[received.delivery_id] = _letter(message, self.queue), message.body
        return bool(message.foreign)


async def _attach(queue: str, node: URL) -> tuple[AsyncExitStack, Amqp10Receiver]:
    """Attach to a queue on one node. Closing the returned stack closes the connection."""
    opened = AsyncExitStack()
    return opened, await opened.enter_async_context(open_receiver(node, queue))


@asynccontextmanager
async def open_amqp10_letters(url: str, queue: str, limit: int) -> AsyncIterator[Amqp10Letters]:
    """Receive the dead letters that AMQP 0-9-1 cannot represent, and hold them during the `with` block.

    Raises:
        BrokerUnreachable: the broker does not support AMQP 1.0, refuses the login, or the connection was lost.
    """
    try:
        async with AsyncExitStack() as exits:
            async with asyncio.timeout(_CONNECT_S):
                attach = partial(_attach, queue)
                opened, receiver = await nodes_of(url).race(attach, _CONNECT_S, lambda other: other[0].aclose())
            exits.push_async_exit(opened)
            amqp10 = Amqp10Letters(receiver, queue)
            await amqp10.collect(limit)
            yield amqp10
    except BrokerUnreachable:  # From the block. It is an OSError too, but already says what is wrong.
        raise
    except (Amqp10Error, OSError, EOFError, TimeoutError) as error:
        raise BrokerUnreachable(f"{queue} cannot be read over AMQP 1.0: {reason_of(error)}") from error


def ranges(numbers: list[int], longest: int) -> list[tuple[int, int]]:
    """Group consecutive numbers into runs of at most `longest`, and return each run as (first, last)."""
    runs: list[tuple[int, int]] = []
    for number in numbers:
        first, last = runs[-1] if runs else (number, number - 2)
        if number == last + 1 and number - first < longest:
            runs[-1] = (first, number)
        else:
            runs.append((number, number))
    return runs


def _letter(message: Amqp10Message, queue: str) -> Letter:
    letter = read_letter(cast("Any", message), is_unrouted=queue == UNROUTED)
    named = ", ".join(f"{name} is a {value.kind}" for name, value in message.foreign.items())
    return replace(letter, reason=f"RabbitMQ cannot deliver it over AMQP 0-9-1: property {named}; {letter.reason}")
