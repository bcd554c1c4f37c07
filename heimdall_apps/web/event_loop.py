"""Run a server on the fastest event loop that is installed."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any


def run_server[Result](server: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine like `asyncio.run`, but on uvloop if that is installed."""
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(server)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    try:
        import uvloop  # noqa: PLC0415 - optional, for speed
    except ImportError:
        return None
    return uvloop.new_event_loop
