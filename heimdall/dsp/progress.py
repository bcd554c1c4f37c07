"""Report how far the processing of a long recording has come, without passing a callback through every layer."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_CALLBACK: Final[ContextVar[Callable[[float], None] | None]] = ContextVar("progress", default=None)


@contextmanager
def reporting_progress(callback: Callable[[float], None] | None) -> Iterator[None]:
    """Within the block and this thread, call `callback` with the fraction of a recording that is done, 0 to 1."""
    token = _CALLBACK.set(callback)
    try:
        yield
    finally:
        _CALLBACK.reset(token)


def report_progress(fraction: float) -> None:
    """Tell the callback, if there is one."""
    callback = _CALLBACK.get()
    if callback is not None:
        callback(fraction)
