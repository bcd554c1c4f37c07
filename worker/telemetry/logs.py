"""Structured logs: event names with fields, on standard error, one JSON object per line."""

import json
import logging
import os
import select
import stat
import sys
from collections.abc import Callable, MutableMapping
from contextlib import suppress
from typing import Any, Final

import orjson
import structlog

log = structlog.get_logger(__name__)

_READER_MS: Final = 100
"""Time to wait for a blocked standard error before log lines are dropped."""
# Libraries of which only errors are logged.
_QUIET = ("aio_pika", "aiormq", "mlflow", "alembic", "urllib3", "aiohttp.access", "git")


def configure(level: str, log_format: str, instance: str) -> None:
    """Set up logging for the process.

    Args:
        log_format: `json` or `console`.
        instance: name of the worker, in each line.
    """
    shared: list[Any] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.StackInfoRenderer(),
    ]
    if log_format == "json":
        shared.append(structlog.processors.format_exc_info)
    # structlog's own tracebacks show local variables, which may be passwords or whole recordings.
    console = structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback)
    renderer = _Json(instance) if log_format == "json" else console
    structlog.configure(
        processors=[*shared, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
        wrapper_class=structlog.make_filtering_bound_logger(logging.getLevelNamesMapping()[level]),
        logger_factory=structlog.stdlib.LoggerFactory(),
        cache_logger_on_first_use=False,
    )
    handler = _DroppingHandler() if _may_block() else logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, renderer],
        )
    )
    root = logging.getLogger()
    root.handlers = [handler]
    root.setLevel(level)
    logging.captureWarnings(True)  # Otherwise Python writes them as plain text.
    for name in _QUIET:
        library = logging.getLogger(name)
        library.setLevel(logging.ERROR)
        library.handlers.clear()  # Some install their own, which write plain text.
        library.propagate = True
    # The worker's own event for a failed connection includes the address.
    logging.getLogger("aiormq.connection").setLevel(logging.CRITICAL)


def count_dropped_lines(count: Callable[[], None]) -> None:
    """Register a callback for each log line that is dropped because standard error is blocked."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, _DroppingHandler):
            handler.count = count


def _may_block() -> bool:
    """Return whether writes to standard error can block, as with a pipe, socket or terminal."""
    try:
        return not stat.S_ISREG(os.fstat(sys.stderr.fileno()).st_mode)
    except AttributeError, OSError, ValueError:
        return False


class _DroppingHandler(logging.Handler):
    """Writes to standard error, and drops lines while nobody reads it: a blocked write would freeze the event loop.

    The descriptor is not made non-blocking, because that would affect other processes that share it. Instead, the
    handler waits until `poll` reports it writable, and then writes at most `PIPE_BUF` bytes, which cannot block.
    """

    def __init__(self) -> None:
        super().__init__()
        self.count: Callable[[], None] = lambda: None
        self._descriptor = sys.stderr.fileno()
        self._poll = select.poll()
        self._poll.register(self._descriptor, select.POLLOUT)
        self._rest = b""
        """Unwritten part of a line; it is written first, so that every line stays whole."""
        self._dropped = 0

    def emit(self, record: logging.LogRecord) -> None:
        """Write a log line, or drop it if the output is blocked. On recovery, log how many lines were dropped."""
        if self._rest and not self._write(wait_ms=0):
            self._dropped += 1
            self.count()
            return
        if dropped := self._dropped:
            self._dropped = 0
            log.warning("log.dropped", lines=dropped)
        try:
            self._rest += f"{self.format(record)}\n".encode(errors="backslashreplace")
        except Exception:  # As in the standard handlers, a bad message must not fail the caller.
            self.handleError(record)
        self._write(wait_ms=_READER_MS)

    def _write(self, wait_ms: int) -> bool:
        """Write as much buffered output as the reader accepts, and return whether the buffer is now empty."""
        with suppress(OSError):  # The reader has gone.
            while self._rest and self._poll.poll(wait_ms):
                self._rest = self._rest[os.write(self._descriptor, self._rest[: select.PIPE_BUF]) :]
        return not self._rest


class _Json:
    def __init__(self, instance: str) -> None:
        self._instance = instance

    def __call__(self, _logger: Any, _method: str, event: MutableMapping[str, Any]) -> str:
        line = {"instance": self._instance, **event}
        try:
            return orjson.dumps(line, default=str, option=orjson.OPT_NON_STR_KEYS).decode()
        except TypeError:  # Integers over 64 bits and invalid Unicode are rare, but no event may be lost.
            return json.dumps(line, default=str)
