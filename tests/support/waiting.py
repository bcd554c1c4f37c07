"""Wait for a condition. The time limit only ends a test that would hang: it is no measure of speed."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

PATIENCE_S = 60.0
_POLL_S = 0.01
_LONGEST_POLL_S = 0.25


def wait_until(condition: Callable[[], Any], what: str = "", *, timeout: float = PATIENCE_S) -> Any:
    """Call `condition` until it returns something true, and return that."""
    began = time.monotonic()
    while not (found := condition()):
        time.sleep(_pause(began, timeout, what or repr(condition)))
    return found


async def until(condition: Callable[[], Any], what: str = "", *, timeout: float = PATIENCE_S) -> Any:
    """The same while other tasks run. The condition may be a coroutine function."""
    began = time.monotonic()
    while True:
        found = condition()
        if found := await found if inspect.iscoroutine(found) else found:
            return found
        await asyncio.sleep(_pause(began, timeout, what or repr(condition)))


def _pause(began: float, timeout: float, what: str) -> float:
    waited = time.monotonic() - began
    if waited > timeout:
        raise TimeoutError(f"waited {timeout:g} s for {what}")
    return min(max(_POLL_S, waited / 10), _LONGEST_POLL_S)
