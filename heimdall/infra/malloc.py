"""Let the C library keep freed buffers for reuse, in a server that handles bodies of 100 kB and more."""

import ctypes
from contextlib import suppress
from typing import Final

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_THRESHOLDS: Final = {_M_MMAP_THRESHOLD: 32 << 20, _M_TRIM_THRESHOLD: 64 << 20}
"""glibc malloc thresholds in bytes, set to the maxima that its automatic tuning can reach (see mallopt(3))."""


def keep_freed_buffers() -> None:
    """Raise malloc's thresholds. Otherwise buffers return to the system, and the next have a page fault every 4 KiB."""
    with suppress(AttributeError, OSError, TypeError):  # Only glibc has mallopt.
        for parameter, size in _THRESHOLDS.items():
            ctypes.CDLL(None).mallopt(parameter, size)
