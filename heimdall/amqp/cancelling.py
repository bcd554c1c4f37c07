"""End tasks that use the AMQP library, without importing it."""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

_AGAIN_S: Final = 4.0
"""Twice the time that a connection gets to close, which a second cancellation would cut short."""


async def cancel_all(tasks: Iterable[asyncio.Task[Any]], again_s: float = _AGAIN_S) -> None:
    """Cancel tasks until they have ended: the AMQP library may swallow a cancellation while it connects or closes."""
    ended = asyncio.gather(*(tasks := list(tasks)), return_exceptions=True)
    while not ended.done():
        for task in tasks:
            task.cancel()
        await asyncio.wait([ended], timeout=again_s)
