"""Helpers that poll for a condition. Their timeouts only stop hanging tests and are not performance checks."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

PATIENCE_S = 60.0
_POLL_S = 0.01
_LONGEST_POLL_S = 0.25


def wait_until(condition: Callable[[], Any], what: str = "", *, timeout: float = PATIENCE_S) -> Any:
    """Poll `condition` until it returns a true value, and return that value."""
    began = time.monotonic()
    while not (result := condition()):
        time.sleep(_pause(began, timeout, what or repr(condition)))
    return result


async def until(condition: Callable[[], Any], what: str = "", *, timeout: float = PATIENCE_S) -> Any:
    """Poll `condition`, which may be a coroutine function, until it returns a true value, and return that value."""
    began = time.monotonic()
    while True:
        result = condition()
        if inspect.iscoroutine(result):
            result = await result
        if result:
            return result
        await asyncio.sleep(_pause(began, timeout, what or repr(condition)))


def _pause(began: float, timeout: float, what: str) -> float:
    waited = time.monotonic() - began
    if waited > timeout:
        raise TimeoutError(f"waited {timeout:g} s for {what}")
    return min(max(_POLL_S, waited / 10), _LONGEST_POLL_S)
