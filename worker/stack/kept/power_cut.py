"""Repair the servers' files after a power cut, where that loses nothing.

A file system may leave a new file empty, and zeros where a file had grown but its blocks were not yet written.
"""

import os
from pathlib import Path
from typing import Final

_APPENDED: Final = ("appendonlydir/*.incr.aof", "appendonly.aof")
"""The files that Redis appends to: from version 7, and before."""
_WRITE_AHEAD_LOGS: Final = "*/*/*/*.wal"
"""Below RabbitMQ's data: those of quorum queues, and of its metadata."""
_LOG_HEADER_BYTES: Final = 5
"""`RAWA`, and a version from 1."""
_BLOCK_BYTES: Final = 1 << 20


def trim_zeros(directory: Path) -> None:
    """Cut off the zeros at the end of Redis's append-only file.

    Every command ends in a line break, so none is lost. Redis accepts a file that ends early, but not these zeros.
    """
    for file in (file for pattern in _APPENDED for file in directory.glob(pattern)):
        os.truncate(file, _written_bytes(file))


def remove_empty_logs(data: Path) -> None:
    """Remove write-ahead logs that end before their header does. They hold nothing, but RabbitMQ would not start."""
    for file in data.glob(_WRITE_AHEAD_LOGS):
        if _written_bytes(file) < _LOG_HEADER_BYTES:
            file.unlink()


def _written_bytes(file: Path) -> int:
    """The size without the zeros at the end."""
    with file.open("rb") as opened:
        end = opened.seek(0, os.SEEK_END)
        while end:
            start = opened.seek(max(0, end - _BLOCK_BYTES))
            if written := opened.read(end - start).rstrip(b"\0"):
                return start + len(written)
            end = start
    return 0
