"""Detect the memory limit, tune garbage collection, and release memory after a model is unloaded.

Registry calls and loaded models leave reference cycles, which only a full garbage collection frees. Full collections
are rare in a worker (see `tune_memory`). The allocator also keeps freed pages until it is told to return them.
"""

import asyncio
import ctypes
import gc
import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from heimdall.infra.malloc import keep_freed_buffers
from worker.runtime.process_status import status_bytes

BASE_BYTES: Final = 512 * 1024 * 1024
"""Memory of a worker without jobs: interpreter, libraries, a small model."""

DELAY_S: Final = 1.0
"""Seconds to wait before collecting garbage after a model version is unloaded.

The delay lets the same collection also free the last batch that used the model.
"""
_COLLECT_AFTER: Final = 20_000
"""Number of new objects between garbage collections.

A batch creates thousands of objects, but almost no reference cycles. With Python's default of 700, a collection would
run every few jobs.
"""
_CGROUPS: Final = Path("/sys/fs/cgroup")
_OWN_CGROUP: Final = Path("/proc/self/cgroup")


def read_cgroups(name: str) -> list[str]:
    """Read the control file `name` from this process's cgroup and from each parent cgroup.

    In a container, the process's cgroup is usually the root. A systemd service has a nested cgroup, and limits may be
    set at each level.
    """
    membership = _OWN_CGROUP.read_text("utf-8") if _OWN_CGROUP.is_file() else ""
    own = membership.partition("0::/")[2].strip()  # Empty with version 1.
    levels = [_CGROUPS / own, *(_CGROUPS / own).parents]
    return [(level / name).read_text("ascii").strip() for level in levels if (level / name).is_file()]


def memory_limit() -> int:
    """Return the bytes of memory that this process may use, limited by its cgroup and by the installed RAM."""
    limits = [*read_cgroups("memory.max"), *read_cgroups("memory/memory.limit_in_bytes")]
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return min([installed, *(int(limit) for limit in limits if limit.isdecimal())])


def free_bytes() -> int:
    """Return how much of `memory_limit` this process leaves, with its loaded models. Others may use that too."""
    return memory_limit() - status_bytes("VmRSS")


def peak_bytes() -> int:
    """Return the most memory that this process has held, or what counts against its RLIMIT_DATA now if that is more."""
    return max(status_bytes("VmHWM"), status_bytes("VmData"))


def tune_memory() -> None:
    """Collect garbage less often, and keep freed buffers for reuse. Call it when everything is loaded."""
    # Imported modules and the model are never freed, but a full collection would traverse them for 70 ms each time.
    gc.collect()
    gc.freeze()
    trim()  # Importing and loading have left freed memory behind.
    gc.set_threshold(_COLLECT_AFTER)
    keep_freed_buffers()


def return_memory_soon() -> None:
    """Schedule a garbage collection on the running event loop, which also returns freed memory to the system."""
    asyncio.get_running_loop().call_later(DELAY_S, _collect_and_trim)


def _collect_and_trim() -> None:
    gc.collect()  # Takes milliseconds, because objects from the start are frozen.
    # Not in the loop's executor: when the worker exits, that refuses work while the loop's timers still run.
    threading.Thread(target=trim, name="malloc-trim", daemon=True).start()


def trim() -> None:
    """Return the memory that has been freed to the system."""
    with suppress(AttributeError, OSError, TypeError):  # Only glibc has malloc_trim.
        ctypes.CDLL(None).malloc_trim(0)
