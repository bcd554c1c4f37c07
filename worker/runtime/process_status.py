"""Read this process's use of memory from the kernel. It imports little, because every child process does."""

from pathlib import Path
from typing import Final

_STATUS: Final = Path("/proc/self/status")
_KIBIBYTE: Final = 1024


def status_bytes(name: str) -> int:
    """Return a size from `/proc/self/status`, such as `VmRSS`, or 0 if this system does not tell it."""
    lines = _STATUS.read_text("utf-8", "replace").splitlines() if _STATUS.is_file() else []
    return next((int(line.split()[1]) * _KIBIBYTE for line in lines if line.startswith(f"{name}:")), 0)
