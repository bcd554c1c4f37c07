"""Detect the memory limit, tune garbage collection, and release memory after a model is unloaded.

Registry calls and loaded models leave reference cycles, which only a full garbage collection frees. Full collections
are rare in a worker (see `tune_memory`). The allocator also keeps freed pages until it is told to return them.
"""

import asyncio
import ctypes
import gc
import os
import sys
import threading
from contextlib import suppress
from importlib import import_module
from importlib.util import LazyLoader, find_spec, module_from_spec
from pathlib import Path
from typing import Final

from heimdall.support.malloc import keep_freed_buffers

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
_UNUSED_MODULES: Final = ("numpy.f2py", "numpy.testing")
"""Modules that SciPy imports only because it copies all of numpy's names. They take 8 MiB."""
_UNUSED_INTEGRATIONS: Final = {"structlog": "rich", "redis": "opentelemetry", "tenacity": "tornado"}
"""Libraries, each with a package that it imports if it is installed, for a feature that the worker does not use.

These packages take 7 MiB, and rich alone a fifteenth of the start time.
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


def import_without_integrations() -> None:
    """Import the libraries in `_UNUSED_INTEGRATIONS` with their packages hidden. Later imports find those packages."""
    for library, package in _UNUSED_INTEGRATIONS.items():
        sys.modules.setdefault(package, None)  # type: ignore[arg-type]
        try:
            import_module(library)
        finally:
            if sys.modules[package] is None:
                del sys.modules[package]


def postpone_unused_imports() -> None:
    """Load `_UNUSED_MODULES` only if something uses them. Call it before SciPy is imported."""
    for name in _UNUSED_MODULES:
        spec = None if name in sys.modules else find_spec(name)
        if spec is not None and spec.loader is not None:
            spec.loader = LazyLoader(spec.loader)
            module = sys.modules[name] = module_from_spec(spec)
            spec.loader.exec_module(module)
            package, _, attribute = name.rpartition(".")
            setattr(sys.modules[package], attribute, module)


def tune_memory() -> None:
    """Collect garbage less often, and keep freed buffers for reuse. Call it when everything is loaded."""
    # Imported modules and the model are never freed, but a full collection would traverse them for 70 ms each time.
    gc.collect()
    gc.freeze()
    _trim()  # Importing and loading have left freed memory behind.
    gc.set_threshold(_COLLECT_AFTER)
    keep_freed_buffers()


def return_memory_soon() -> None:
    """Schedule a garbage collection on the running event loop, which also returns freed memory to the system."""
    asyncio.get_running_loop().call_later(DELAY_S, _collect_and_trim)


def _collect_and_trim() -> None:
    gc.collect()  # Takes milliseconds, because objects from the start are frozen.
    # Not in the loop's executor: when the worker exits, that refuses work while the loop's timers still run.
    threading.Thread(target=_trim, name="malloc-trim", daemon=True).start()


def _trim() -> None:
    with suppress(AttributeError, OSError):  # Only glibc has malloc_trim.
        ctypes.CDLL(None).malloc_trim(0)
