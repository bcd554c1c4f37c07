"""Repair Redis and RabbitMQ files after a power cut, in the cases where no data is lost by doing so.

After a power cut, a new file may be empty, and a file that was growing may end in zeros.
"""

import os
from pathlib import Path
from typing import Final

_APPENDED: Final = "appendonlydir/*.incr.aof"
"""Glob pattern of Redis's append-only files, relative to its data folder."""
_WRITE_AHEAD_LOGS: Final = "*/*/*/*.wal"
"""Glob pattern of the quorum queue and metadata write-ahead logs, relative to RabbitMQ's data folder."""
_LOG_HEADER_BYTES: Final = 5
"""Size of a write-ahead log's header: the magic `RAWA` and a non-zero version byte."""
_BLOCK_BYTES: Final = 1 << 20


def trim_zeros(directory: Path) -> None:
    """Cut off the zeros at the end of Redis's append-only file.

    Redis can load a truncated file, but not one that ends in zeros. No command is lost, since each ends in a newline.
    """
    for file in directory.glob(_APPENDED):
        os.truncate(file, _written_bytes(file))


def remove_empty_logs(data: Path) -> None:
    """Delete write-ahead logs with an incomplete header. They contain no data, but stop RabbitMQ from starting."""
    for file in data.glob(_WRITE_AHEAD_LOGS):
        if _written_bytes(file) < _LOG_HEADER_BYTES:
            file.unlink()


def _written_bytes(file: Path) -> int:
    """Return a file's size without its trailing zero bytes."""
    with file.open("rb") as opened:
        end = opened.seek(0, os.SEEK_END)
        while end:
            start = opened.seek(max(0, end - _BLOCK_BYTES))
            if written := opened.read(end - start).rstrip(b"\0"):
                return start + len(written)
            end = start
    return 0
