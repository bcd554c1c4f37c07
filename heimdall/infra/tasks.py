"""Helpers that cancel asyncio tasks reliably and wait for them."""

import asyncio
from collections.abc import Coroutine, Iterator
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from typing import Any, Final

_AGAIN_S: Final = 4.0
"""Seconds to wait before repeating the cancellation of a task that is still running.

The value is twice the timeout for closing a broker connection, so that this clean-up is not interrupted.
"""


async def cancel_all(tasks: AbstractSet[asyncio.Future[Any]], again_s: float = _AGAIN_S) -> None:
    """Cancel tasks, repeatedly if necessary, and wait until all have ended. Their exceptions are discarded.

    A cancellation may be lost: the AMQP library may swallow one while it connects or closes.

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


@contextmanager
def keeping_cancellation() -> Iterator[None]:
    """Raise `CancelledError` at the end of the `with` block if the task was cancelled inside it.

    Put this around calls to the AMQP and Redis libraries. They may swallow a cancellation (see `cancel_all`), or turn
    it into a connection error, which the caller would answer with a retry.
    """
    task = asyncio.current_task()
    assert task is not None
    cancellations = task.cancelling()  # Not 0 if the task is already cleaning up after a cancellation.
    try:
        yield
    except Exception as error:
        if task.cancelling() > cancellations:
            raise asyncio.CancelledError from error
        raise
    if task.cancelling() > cancellations:
        raise asyncio.CancelledError


async def shield[ResultT](future: asyncio.Future[ResultT]) -> ResultT:
    """Wait for a future, and leave it running if the caller is cancelled.

    If the abandoned future later fails, nothing is logged. `asyncio.shield` logs a traceback in that
    case.
    """
    future.add_done_callback(_retrieve)
    await asyncio.wait({future})
    return future.result()


def _retrieve(ended: asyncio.Future[Any]) -> None:
    """Retrieve a future's exception, so that asyncio does not log it as never retrieved."""
    if not ended.cancelled():
        ended.exception()


async def first_of(*waits: Coroutine[Any, Any, object]) -> None:
    """Wait until the first of several coroutines finishes, and cancel the rest."""
    tasks = [asyncio.ensure_future(wait) for wait in waits]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
