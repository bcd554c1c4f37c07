"""Keep the AMQP library from logging about Heimdall's connections, whose failures the client reports itself.

The application may use the same library for connections of its own. Their log stays as it is.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

logger = logging.getLogger(__name__)

_IS_OURS: Final = ContextVar("is_heimdall_connection", default=False)
_LOGGERS: Final = ("aiormq.connection", "aiormq.channel")


@contextmanager
def quiet_library() -> Iterator[None]:
    """Lower the library's messages to DEBUG in this block, and in the tasks that it starts, such as a frame reader."""
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(_passes)  # Adding it again changes nothing.
    token = _IS_OURS.set(True)
    try:
        yield
    finally:
        _IS_OURS.reset(token)


def _passes(record: logging.LogRecord) -> bool:
    if record.levelno <= logging.DEBUG or not _IS_OURS.get():
        return True
    logger.debug("%s: %s", record.name, record.getMessage())
    return False
