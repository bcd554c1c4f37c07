import os
import re

import pytest
from structlog.testing import capture_logs

from worker.config import Settings
from worker.operate.processes.count import (
    count_processes,
    memory_remedy,
    needed_memory,
    processes_beside_servers,
    usable_cores,
    wanted_processes,
)
from worker.runtime import memory
from worker.runtime.errors import SettingRefused
from worker.runtime.memory import BASE_BYTES

GIB = 2**30
FILES = {
    "quota": "cpu.max",
    "quota_of_service": "system.slice/heimdall.service/cpu.max",
    "quota_v1": "cpu/cpu.cfs_quota_us",
    "period_v1": "cpu/cpu.cfs_period_us",
    "memory": "memory.max",
    "memory_of_slice": "system.slice/memory.max",
    "memory_v1": "memory/memory.limit_in_bytes",
}


@pytest.fixture
def machine(monkeypatch, tmp_path):
    """Return a function that fakes the machine's cores, memory and cgroup files."""
    monkeypatch.setattr(memory, "_CGROUPS", tmp_path)
    monkeypatch.setattr(memory, "_OWN_CGROUP", tmp_path / "own")
    (tmp_path / "own").write_text("1:name=systemd:/x\n0::/system.slice/heimdall.service\n")

    def make(*, cores=8, installed=64 * GIB, **files):
        monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(cores)))
        monkeypatch.setattr(os, "sysconf", {"SC_PAGE_SIZE": 1, "SC_PHYS_PAGES": installed}.__getitem__)
        for name, text in files.items():
            path = tmp_path / FILES[name]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{text}\n")

    return make


@pytest.mark.parametrize(
    ("files", "cores"),
    [
        ({}, 8),
        ({"quota": "max 100000"}, 8),
        ({"quota": "250000 100000"}, 3),
        ({"quota": "50000 100000"}, 1),
        ({"quota": "1600000 100000"}, 8),
        ({"quota": "max 100000", "quota_of_service": "200000 100000"}, 2),
        ({"quota_v1": "-1", "period_v1": "100000"}, 8),
        ({"quota_v1": "200000", "period_v1": "100000"}, 2),
    ],
)
def test_usable_cores_respect_the_cgroup_cpu_quota(machine, files, cores):
    """On an 8-core host, a container's or service's CPU quota can reduce the core count."""
    machine(**files)
    assert usable_cores() == cores


@pytest.mark.parametrize(
    ("files", "limit"),
    [
        ({}, 64 * GIB),
        ({"memory": "max"}, 64 * GIB),
        ({"memory": 2 * GIB}, 2 * GIB),
        ({"memory": "max", "memory_of_slice": 4 * GIB}, 4 * GIB),
        ({"memory_v1": 3 * GIB}, 3 * GIB),
        ({"memory_v1": 2**63 - 4096}, 64 * GIB),
    ],
)
def test_memory_limit_respects_the_cgroup_limits(machine, files, limit):
    """The limit is the minimum of the installed memory and the limits at all cgroup levels."""
    machine(**files)
    assert memory.memory_limit() == limit


def test_automatic_process_count_is_one_per_core_if_memory_allows(machine):
    """The automatic process count is one per core, unless there is too little memory.

    Each process needs its own memory budget, which is 1 GiB by default.
    """
    settings = Settings(processes="auto")
    for there, processes in ((64 * GIB, 8), (4 * GIB + BASE_BYTES, 4), (GIB // 4, 1)):
        machine(memory=there)
        assert wanted_processes(settings) == count_processes(settings) == processes


def test_process_count_that_exceeds_the_memory_limit_is_rejected(machine):
    """A process count is rejected if the processes' memory budgets plus the base usage exceed the memory limit."""
    machine(memory=4 * GIB + BASE_BYTES)
    assert count_processes(Settings(processes=4)) == 4
    with pytest.raises(
        SettingRefused, match=r"lower HEIMDALL_PROCESSES \(5\) or HEIMDALL_MEMORY_BUDGET_BYTES \(1073741824"
    ):
        count_processes(Settings(processes=5))


def test_a_single_process_warns_of_too_little_memory_and_runs(machine):
    """Small jobs work in a small container, so the worker only warns. With just enough memory, it does not."""
    machine(memory=GIB // 2)
    with capture_logs() as logs:
        assert count_processes(Settings()) == 1
        machine(memory=GIB + BASE_BYTES)
        assert count_processes(Settings()) == 1
    (warning,) = logs
    assert (warning["event"], warning["log_level"]) == ("memory.limit_too_low", "warning")
    assert warning["remedy"] == (
        "give the worker 1536 MiB, or give it 640 MiB and set HEIMDALL_PREFETCH_COUNT=16 HEIMDALL_MAX_BATCH_SIZE=4 "
        "HEIMDALL_MEMORY_BUDGET_BYTES=134217728"
    )


@pytest.mark.parametrize("mebibytes", [256, 512, 640, 777, 1024, 1500, 2048, 3000])
@pytest.mark.parametrize(
    "given",
    [
        {"memory_budget_bytes": 4 * GIB},
        {"processes": 4},
        {"processes": "auto", "memory_budget_bytes": 4 * GIB},
        {"max_body_bytes": 16 << 20, "memory_budget_bytes": 4 * GIB},
        {"max_batch_size": 1, "prefetch_count": 1000, "memory_budget_bytes": 4 * GIB},
        {"max_body_bytes": 1024, "memory_budget_bytes": 4 * GIB},
        {"claim_sources": "s3://bucket/", "memory_budget_bytes": 8 * GIB},
    ],
)
def test_following_the_remedy_ends_the_shortage(machine, given, mebibytes):
    """The worker accepts the advised settings together, and they fit into the memory that it has or is told to get."""
    machine(memory=mebibytes << 20)
    remedy = memory_remedy(Settings(**given), mebibytes << 20)
    advised = {name.lower(): int(value) for name, value in re.findall(r"HEIMDALL_(\w+)=(\d+)", remedy)}
    limit = int(more[1] if (more := re.search(r"give it (\d+) MiB", remedy)) else mebibytes) << 20
    machine(memory=limit)
    assert advised
    assert needed_memory(Settings(**given | advised)) <= limit


@pytest.mark.parametrize(
    ("gibibytes", "settings", "expected"),
    [
        (64, {}, 8),
        (8, {}, 4),
        (2, {}, 1),
        (64, {"max_wait_ms": 20}, 1),
        (64, {"instance": "roof"}, 1),
        (64, {"providers": "CUDAExecutionProvider"}, 1),
    ],
)
def test_up_uses_the_cores_within_the_memory(monkeypatch, gibibytes, settings, expected):
    """A batching window, a name or a GPU keeps the single process for which it was set."""
    monkeypatch.setattr("worker.operate.processes.count.usable_cores", lambda: 8)
    monkeypatch.setattr("worker.operate.processes.count.memory_limit", lambda: gibibytes << 30)
    assert processes_beside_servers(Settings(**settings)) == expected
