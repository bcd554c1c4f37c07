"""Redis's append-only file after a power cut."""

import os
from pathlib import Path
from typing import Final

_APPENDED: Final = ("appendonlydir/*.incr.aof", "appendonly.aof")
"""The files that Redis appends to: from version 7, and before."""
_BLOCK_BYTES: Final = 1 << 20


def trim_zeros(directory: Path) -> None:
    """Cut off the zeros that a file system leaves where a file had grown, but its blocks were not yet written.

    Every command ends in a line break, so none is lost. Redis accepts a file that ends early, but not these zeros.
    """
    for file in (file for pattern in _APPENDED for file in directory.glob(pattern)):
        with file.open("r+b") as opened:
            end = opened.seek(0, os.SEEK_END)
            while end:
                start = opened.seek(max(0, end - _BLOCK_BYTES))
                if written := opened.read(end - start).rstrip(b"\0"):
                    end = start + len(written)
                    break
                end = start
            opened.truncate(end)
