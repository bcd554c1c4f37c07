"""Handle Ctrl-C and SIGTERM so that a command's output files stay complete."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType


@contextmanager
def _handling(number: int, handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    usual = signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, usual)


@contextmanager
def terminating_as_ctrl_c() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C within the block. This also works in background jobs, which ignore Ctrl-C."""

    def interrupt(number: int, frame: FrameType | None) -> None:
        handler = signal.getsignal(signal.SIGINT)
        (handler if callable(handler) else signal.default_int_handler)(number, frame)

    with _handling(signal.SIGTERM, interrupt):
        yield


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Defer Ctrl-C until the block has ended, so that no output is truncated. A second Ctrl-C acts at once."""
    pending: list[int] = []

    def put_off(number: int, _: FrameType | None) -> None:
        # `timeout` sends its signal twice: to the command, and to its process group.
        if pending and number == signal.SIGINT:
            raise KeyboardInterrupt
        pending.append(number)

    with _handling(signal.SIGINT, put_off):
        yield
    if pending:
        signal.raise_signal(pending[0])
