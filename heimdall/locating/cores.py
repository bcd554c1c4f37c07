"""Use this machine's cores and memory for long recordings. A worker does not: its other jobs need them."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

import numpy as np

from heimdall.dsp.parallel import mapping_parts

_MAX_THREADS: Final = 8
"""Bounds the memory: each thread holds the spectra of one part, up to 30 MiB."""
_REUSED_BYTES: Final = 31 * 1024 * 1024
"""Just below the largest block that glibc learns from (M_MMAP_THRESHOLD in mallopt(3))."""


def keep_freed_memory() -> None:
    """Free a large block that was never touched, after which glibc reuses blocks up to that size.

    Otherwise it returns the arrays of each span to the kernel, and faulting them in again costs a third of the time.
    """
    np.empty(_REUSED_BYTES, np.uint8)


@contextmanager
def using_all_cores() -> Iterator[None]:
    """Within the block, parts are measured by a thread per core. Threads start only if there are several parts."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with ThreadPoolExecutor(min(cores, _MAX_THREADS), "parts") as pool, mapping_parts(pool.map if cores > 1 else map):
        yield
