"""Cancel asyncio tasks for certain, and wait for them in ways that `asyncio` does not offer."""

import asyncio
from collections.abc import Coroutine
from collections.abc import Set as AbstractSet
from typing import Any, Final, TypeVar

ResultT = TypeVar("ResultT")

_AGAIN_S: Final = 4.0
"""Twice the time that a client's connection gets to close."""


async def cancel_all(tasks: AbstractSet[asyncio.Future[Any]], again_s: float = _AGAIN_S) -> None:
    """Cancel tasks, and wait until all have ended. Their exceptions count as seen.

    A cancellation may be lost: in Python 3.11, `asyncio.wait_for` ignores one that arrives while its awaitable ends.
    The AMQP library may swallow one while it connects or closes.

    Args:
        again_s: after this time, tasks that still run are cancelled again. It must be longer than their clean-up, which
            another cancellation would interrupt.
    """
    running = tasks
    while running:
        for task in running:
            task.cancel()
        _, running = await asyncio.wait(running, timeout=again_s)
    await asyncio.gather(*tasks, return_exceptions=True)


async def shield(future: asyncio.Future[ResultT]) -> ResultT:
    """Wait for a future, which goes on if the caller is cancelled.

    Since Python 3.14, `asyncio.shield` logs a traceback if the future then fails.
    """
    future.add_done_callback(_retrieve)
    await asyncio.wait({future})
    return future.result()


def _retrieve(ended: asyncio.Future[Any]) -> None:
    """Mark an exception as seen. If the caller was cancelled, asyncio would log it with a traceback."""
    if not ended.cancelled():
        ended.exception()


async def first_of(*waits: Coroutine[Any, Any, object]) -> None:
    """Wait until one of several events occurs, and cancel the waits for the others."""
    tasks = [asyncio.ensure_future(wait) for wait in waits]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
