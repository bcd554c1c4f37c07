"""Speed up the local processing of long recordings by using more CPU cores and memory.

Workers do not do this, because they need their cores and memory for other jobs.
"""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

import numpy as np

from heimdall.numerics.signal.parallel import mapping_parts

_MAX_THREADS: Final = 8
"""Maximum number of threads. This bounds memory, since each thread holds up to 30 MiB of spectra."""
_REUSED_BYTES: Final = 31 * 1024 * 1024
"""A block size just below the upper limit of glibc's dynamic mmap threshold (M_MMAP_THRESHOLD in mallopt(3))."""


def keep_freed_memory() -> None:
    """Raise glibc's dynamic mmap threshold by allocating and freeing one large block.

    Otherwise glibc returns each large array to the kernel, and the resulting page faults take a third of the time.
    """
    np.empty(_REUSED_BYTES, np.uint8)


@contextmanager
def using_all_cores() -> Iterator[None]:
    """Process the segments of long recordings on one thread per core inside the `with` block.

    No thread starts unless a recording has several segments.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with ThreadPoolExecutor(min(cores, _MAX_THREADS), "parts") as pool, mapping_parts(pool.map if cores > 1 else map):
        yield
