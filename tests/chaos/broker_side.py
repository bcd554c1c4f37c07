"""Broker operations for the chaos tests: clean up, count messages, collect dead letters and republish jobs."""

import asyncio
import json
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import aio_pika
from aio_pika.abc import AbstractChannel

from heimdall.wire.job import EXCHANGE, ROUTING_KEY
from tests.chaos.recorder import EVENTS, REPLIES, USER
from worker.amqp.topology import LETTER_QUEUES

JOBS: Final = "heimdall.inference"
DEAD: Final = "heimdall.dead"
UNROUTED: Final = "heimdall.unrouted"
QUEUES: Final = (JOBS, *LETTER_QUEUES, UNROUTED, REPLIES, EVENTS)
_TIMEOUT_S: Final = 30.0
_ALL_LETTERS_S: Final = 600.0
"""Timeout for reading all dead letters. It is long because they are read singly, and there can be 20,000."""


def on_channel[ResultT](
    url: str, use: Callable[[AbstractChannel], Awaitable[ResultT]], timeout_s: float = _TIMEOUT_S
) -> ResultT:
    """Open a channel, run the coroutine function `use` on it, and return the result.

    Raises:
        TimeoutError: the broker did not answer in time.
        aiormq.exceptions.AMQPError: the broker rejected the request.
    """

    async def run() -> ResultT:
        async with asyncio.timeout(timeout_s), await aio_pika.connect(url) as connection:
            return await use(await connection.channel(on_return_raises=True))

    return asyncio.run(run())


def delete_queues(url: str) -> None:
    """Delete every queue that a scenario may have left; workers declare them again."""

    async def delete(channel: AbstractChannel) -> None:
        for name in QUEUES:
            await channel.queue_delete(name)

    on_channel(url, delete)


def delete_queue(url: str, name: str) -> None:
    """Delete a queue and its messages."""
    on_channel(url, lambda channel: channel.queue_delete(name))


def delete_exchange(url: str, name: str) -> None:
    """Delete an exchange and its bindings."""
    on_channel(url, lambda channel: channel.exchange_delete(name))


def purge(url: str, name: str) -> None:
    """Remove the ready messages of a queue."""

    async def empty(channel: AbstractChannel) -> None:
        await (await channel.get_queue(name, ensure=False)).purge()

    on_channel(url, empty)


def ready(url: str, *names: str) -> int:
    """Return the total number of ready messages in the named queues."""

    async def count(channel: AbstractChannel) -> int:
        queues = [await channel.declare_queue(name, passive=True) for name in names]
        return sum(queue.declaration_result.message_count or 0 for queue in queues)

    return on_channel(url, count)


def dead_letters(url: str) -> list[tuple[str, str | None]]:
    """Consume all dead letters and return them as (job id, error code) pairs.

    The code is None for messages that the broker itself dead-lettered.
    """

    async def take(channel: AbstractChannel) -> list[tuple[str, str | None]]:
        letters = []
        for name in LETTER_QUEUES:
            queue = await channel.get_queue(name)
            while (letter := await queue.get(fail=False, no_ack=True)) is not None:
                code = letter.headers.get("heimdall-code")
                job = letter.headers.get("heimdall-job-id") or letter.message_id
                letters.append((str(job), None if code is None else str(code)))
        return letters

    return on_channel(url, take, _ALL_LETTERS_S)


def reroute(url: str) -> list[str]:
    """Republish the jobs in `heimdall.unrouted`, as an operator would, and return their ids."""

    async def move(channel: AbstractChannel) -> list[str]:
        moved = []
        queue = await channel.get_queue(UNROUTED)
        exchange = await channel.get_exchange(EXCHANGE, ensure=False)
        while (message := await queue.get(fail=False)) is not None:
            await exchange.publish(message, ROUTING_KEY, mandatory=True, timeout=_TIMEOUT_S)
            await message.ack()
            moved.append(str(message.message_id))
        return moved

    return on_channel(url, move)


def command(url: str, name: str, *, to: str = "all", timeout: float = 20.0) -> dict[str, Any]:
    """Send a control command to one or all workers, and return the first reply, or `{}` on timeout."""

    async def give(channel: AbstractChannel) -> dict[str, Any]:
        replies = await channel.declare_queue(exclusive=True)
        body = json.dumps({"command_id": uuid.uuid4().hex, "command": name}).encode()
        exchange = await channel.get_exchange("heimdall.control", ensure=False)
        message = aio_pika.Message(body, reply_to=replies.name, user_id=USER)
        await exchange.publish(message, f"worker.{to}", mandatory=True)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout), replies.iterator(no_ack=True) as answers:
                async for answer in answers:
                    return dict(json.loads(answer.body))
        return {}

    return on_channel(url, give, _TIMEOUT_S + timeout)
