"""Choose the number of worker processes, and check it against the machine's cores and memory."""

import math
import os
from typing import Final

import structlog

from worker.config import ENV_PREFIX, Settings
from worker.runtime.errors import SettingRefused
from worker.runtime.memory import BASE_BYTES, memory_limit, read_cgroups

log = structlog.get_logger(__name__)

_SERVERS_BYTES: Final = 2 << 30
"""Memory that is left to the other programs of `heimdall up`."""
_FOR_ONE_PROCESS: Final = frozenset({"instance", "providers", "intra_op_threads"})
"""Settings that give the worker a name to command it by, or a GPU or several threads of its own."""


def usable_cores() -> int:
    """Return the number of cores that this process may use, given its CPU affinity and cgroup quota (rounded up)."""
    version_1 = [*read_cgroups("cpu/cpu.cfs_quota_us"), *read_cgroups("cpu/cpu.cfs_period_us")]
    limits = [text.split() for text in (*read_cgroups("cpu.max"), " ".join(version_1)) if text]
    quotas = [-(-int(limit[0]) // int(limit[1])) for limit in limits if limit[0].isdecimal()]  # Else `max` or -1.
    return min([len(os.sched_getaffinity(0)), *quotas])


def wanted_processes(settings: Settings) -> int:
    """Return the configured number of processes. `auto` means one per core, as far as memory allows."""
    if settings.processes != "auto":
        return settings.processes
    return max(1, min(usable_cores(), (memory_limit() - BASE_BYTES) // settings.memory_budget_bytes))


def processes_beside_servers(settings: Settings) -> int:
    """Return the number of processes for a worker that shares its machine with RabbitMQ, Redis, a gateway and a map.

    It is one per core, as far as memory allows, unless the settings are meant for a single process.
    """
    if settings.model_fields_set & _FOR_ONE_PROCESS or not settings.eager:
        return 1
    fitting = (memory_limit() - _SERVERS_BYTES) // (settings.memory_budget_bytes + BASE_BYTES)
    return max(1, min(usable_cores(), fitting))


def count_processes(settings: Settings) -> int:
    """Return the configured number of processes, after checking that they fit into memory.

    A single process only gets a warning, because it serves small jobs with far less memory than its budget.

    Raises:
        SettingRefused: the memory budgets of several processes together exceed the available memory.
    """
    count, limit, needed = wanted_processes(settings), memory_limit(), needed_memory(settings)
    if needed > limit and count > 1:
        raise SettingRefused(
            f"the worker would need {needed} bytes of memory, but only {limit} are available: lower "
            f"HEIMDALL_PROCESSES ({count}) or HEIMDALL_MEMORY_BUDGET_BYTES ({settings.memory_budget_bytes}); "
            f"for example, {memory_remedy(settings, limit)}"
        )
    if needed > limit:
        log.warning(
            "memory.limit_too_low",
            limit_bytes=limit,
            needed_bytes=needed,
            error="a backlog of large jobs may exhaust the memory, and get this worker killed (exit code 137)",
            remedy=memory_remedy(settings, limit),
        )
    if count > (cores := usable_cores()):
        log.warning("processes.more_than_cores", processes=count, cores=cores)
    return count


def needed_memory(settings: Settings) -> int:
    """Return the bytes of memory that the worker needs when all its processes use their whole budgets."""
    return wanted_processes(settings) * settings.memory_budget_bytes + BASE_BYTES


def memory_remedy(settings: Settings, limit: int) -> str:
    """Return how to fit a worker that needs more than `limit` bytes. The settings that it names are valid together."""
    room, wanted = limit - BASE_BYTES, wanted_processes(settings)
    processes = max(1, min(wanted, room // settings.shrunk_to(0).memory_budget_bytes))
    smaller = settings.shrunk_to(room // processes)
    changes = [f"HEIMDALL_PROCESSES={processes}"] if processes != wanted else []
    changes += [
        f"{ENV_PREFIX}{name.upper()}={getattr(smaller, name)}"
        for name in ("prefetch_count", "max_batch_size", "memory_budget_bytes")
        if getattr(smaller, name) != getattr(settings, name)
    ]
    more_memory = f"give the worker {_mebibytes(needed_memory(settings))} MiB"
    if not changes:
        return more_memory
    still_needed = processes * smaller.memory_budget_bytes + BASE_BYTES
    if still_needed > limit:
        return f"{more_memory}, or give it {_mebibytes(still_needed)} MiB and set {' '.join(changes)}"
    return f"{more_memory}, or set {' '.join(changes)}"


def _mebibytes(size: int) -> int:
    return math.ceil(size / 2**20)
