"""Report progress on a long recording, without passing a callback through every layer."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_CALLBACK: Final[ContextVar[Callable[[float], None] | None]] = ContextVar("progress", default=None)


@contextmanager
def reporting_progress(callback: Callable[[float], None] | None) -> Iterator[None]:
    """Send the current thread's progress, from 0 to 1, to `callback` for the duration of a `with` block."""
    token = _CALLBACK.set(callback)
    try:
        yield
    finally:
        _CALLBACK.reset(token)


def report_progress(fraction: float) -> None:
    """Pass the completed fraction to the current progress callback, if there is one."""
    callback = _CALLBACK.get()
    if callback is not None:
        callback(fraction)
