"""Spread the parts of long recordings over this machine's cores. A worker does not: its other jobs need them."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from heimdall.dsp.parallel import mapping_parts

_MAX_THREADS: Final = 8
"""Bounds the memory: each thread holds the spectra of one part, up to 30 MiB."""


@contextmanager
def using_all_cores() -> Iterator[None]:
    """Within the block, parts are measured by a thread per core. Threads start only if there are several parts."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with ThreadPoolExecutor(min(cores, _MAX_THREADS), "parts") as pool, mapping_parts(pool.map if cores > 1 else map):
        yield
