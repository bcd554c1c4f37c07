"""Scenarios in which one publisher tries to exhaust memory, CPU or storage at the expense of other publishers."""

import resource
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import numpy as np
import orjson
import redis

from heimdall.wire.result import RESULT_KEY_PREFIX
from heimdall_apps.stack.process import OwnedProcess
from heimdall_apps.stack.store import redis as redis_server
from tests.chaos import journal
from tests.chaos.rogue import SAMPLES
from tests.chaos.scenarios.broker_faults import MIB, check_no_dead_task
from tests.chaos.workers import Worker, wait_for
from tests.chaos.world import World

MAX_WAIT_S: Final = 2.0
_BUDGET: Final = 64 * MIB
_SMALL: Final = {
    "HEIMDALL_MAX_BODY_BYTES": str(MIB // 4),
    "HEIMDALL_MEMORY_BUDGET_BYTES": str(_BUDGET),
    "HEIMDALL_MAX_OVERLAP": "100",
}
"""Worker settings that limit job bodies to 256 KiB, with the smallest memory budget that is valid for that limit."""
_MAPPED: Final = 128 * MIB
"""Allowance for mapped but unused memory, such as thread stacks, which counts for RLIMIT_DATA but not RSS."""
_DONE_S: Final = 1800.0
_FULLEST: Final = 0.9
_FLAT_MIB: Final = 32


def everything_at_once(world: World) -> None:
    """Send the most memory-hungry jobs while broker connections are repeatedly closed (scenario 22)."""
    jobs = world.size("{} large jobs", 80, 160)
    (worker,) = world.fleet(1, env=_SMALL)
    with world.load(rate=20.0, jobs=world.scale.pick(200, 1000)):
        world.answers(50)
        base = _limit_memory(worker, _BUDGET * 3 // 2 + _MAPPED)
        with rogue(world, "overlap", jobs=jobs) as publishing:
            wait_for(lambda: not publishing.running, _DONE_S)
            for _ in range(world.size("{} breaks", 3, 10)):
                world.calm(world.scale.pick(2.0, 5.0))
                world.site.broker.ctl("close_all_connections", "closed by the fault suite")
            _until_ended(world, jobs)
        grown = (worker.memory("VmHWM") - base) / MIB
    world.foreign = jobs * SAMPLES
    world.settle()
    outcomes = _ends(world, jobs)
    world.check("how these jobs ended", outcomes == {"result": jobs}, outcomes, f"{jobs} results")
    bound = 1.5 * _BUDGET / MIB
    world.check("peak memory, above that of an idle worker", grown <= bound, f"{grown:.0f} MiB", f"≤ {bound:g}")
    check_no_dead_task(world, worker)


def neighbours_of_large_jobs(world: World) -> None:
    """Send small jobs while the worker is busy with several minutes' worth of large jobs (scenario 23)."""
    jobs = world.size("{} large jobs", 80, 120)
    (worker,) = world.fleet(1, env=_SMALL)
    with world.load(rate=20.0, jobs=world.scale.pick(200, 1000)):
        world.answers(50)
        with rogue(world, "overlap", jobs=jobs) as publishing:
            wait_for(lambda: not publishing.running, _DONE_S)
            _until_ended(world, jobs)
    world.foreign = jobs * SAMPLES
    world.settle()
    outcomes = _ends(world, jobs)
    world.check("how these jobs ended", outcomes == {"result": jobs}, outcomes, f"{jobs} results")
    check_waits(world)
    check_no_dead_task(world, worker)


def fills_the_store(world: World) -> None:
    """Send small jobs whose very large results add up to twice Redis's memory limit (scenario 24)."""
    limit, jobs = world.size("Redis of {} MiB", 48, 512) * MIB, world.size("{:,} such jobs", 100, 1500)
    with redis_server({"maxmemory": str(limit)}) as server:
        world.redis_url = server.url
        (worker,) = world.fleet(1, env={"HEIMDALL_CACHE_ENABLED": "true", "HEIMDALL_MAX_OVERLAP": "100"})
        used: list[int] = []
        # The small Redis gives the good publisher a quota of about 2,000 results, which must last on a slow machine.
        with world.load(rate=world.scale.pick(5.0, 20.0), jobs=world.scale.pick(200, 2000)):
            world.answers(50)
            with rogue(world, "rings", jobs=jobs, rate=world.scale.pick(10.0, 5.0)):
                while not used or (_foreign_jobs(world, worker) < jobs and len(used) < _DONE_S):
                    world.calm(1.0)
                    used.append(used_memory(world.redis_url))
        stored = _stored_bytes(world.redis_url)
        world.settle()
    check_waits(world)
    check_no_dead_task(world, worker)
    check_store(world, [worker], max(used), limit)
    world.check("largest outcome", max(stored) <= MIB, f"{max(stored) / MIB:.2f} MiB", "≤ 1 MiB")
    refused = sum(code == "too_large" for _, code in world.foreign_dead)
    world.check("results that were refused", refused > 0, refused, "> 0: what the rogue sent was enough to fill it")


def no_two_alike(world: World) -> None:
    """Check that a worker accumulates no state when jobs differ in length, session id and receiver (scenario 36)."""
    first, more = world.scale.pick(300, 10_000), world.scale.pick(600, 90_000)
    world.report_size(f"{first + more:,} such jobs")
    (worker,) = world.fleet(1)
    with world.load(rate=20.0, jobs=world.scale.pick(200, 1000)):
        world.answers(50)
        with rogue(world, "varied", jobs=first + more):
            wait_for(lambda: _foreign_jobs(world, worker) >= first, _DONE_S)  # Allocators fill their arenas first.
            base, series = worker.memory("VmRSS"), _series(worker)
            wait_for(lambda: _foreign_jobs(world, worker) >= first + more, _DONE_S)
            grown, added = (worker.memory("VmRSS") - base) / MIB, _series(worker) - series
            errors = worker.metric("heimdall_jobs_total", outcome="error")
    world.foreign = first + more
    world.settle()
    world.check("errors", errors == 0, errors, 0)
    world.check("memory grows by", grown <= _FLAT_MIB, f"{grown:.0f} MiB", f"≤ {_FLAT_MIB} MiB")
    world.check("series of metrics that were added", added == 0, added, 0)
    check_no_dead_task(world, worker)


def _series(worker: Worker) -> int:
    return sum(not line.startswith("#") for line in worker.page("/metrics")[1].splitlines())


def _foreign_jobs(world: World, worker: Worker) -> int:
    """Return the number of completed jobs that did not come from the load generator."""
    return int(worker.metric("heimdall_jobs_total")) - len(journal.answered(*world.journals))


def check_store(world: World, workers: Sequence[Worker], peak: int, limit: int) -> None:
    """Check that Redis never filled up, given its peak memory and `maxmemory` in bytes."""
    share = peak / limit
    world.check("peak memory of Redis", share < _FULLEST, f"{share:.0%} of {limit // MIB} MiB", f"< {_FULLEST:.0%}")
    down = [line.get("error") for worker in workers for line in worker.events("store.down")]
    world.check("reports that Redis was down", not down, down, "none")


def used_memory(url: str) -> int:
    """Return Redis's memory use in bytes."""
    with redis.Redis.from_url(url) as client:
        info: dict[str, Any] = client.info("memory")
    return int(info["used_memory"])


def _stored_bytes(url: str) -> list[int]:
    """Return the size in bytes of each stored outcome."""
    with redis.Redis.from_url(url) as client:
        keys = list(client.scan_iter(f"{RESULT_KEY_PREFIX}*", count=1000))
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.strlen(key)
        return [int(size) for size in pipeline.execute()]


@contextmanager
def rogue(world: World, kind: str, *, jobs: int, rate: float = 1e6, url: str = "") -> Iterator[OwnedProcess]:
    """Run the hostile publisher until it has sent all its jobs or the context exits."""
    words = ["--url", url or world.amqp_url, "--kind", kind, "--jobs", str(jobs), "--rate", str(rate)]
    argv = [sys.executable, "-m", "tests.chaos.rogue", *words]
    process = OwnedProcess("rogue", argv, {"PYTHONPATH": str(Path.cwd())}, world.directory / f"rogue-{kind}.log")
    process.start()
    try:
        yield process
    finally:
        process.stop()


def _ends(world: World, jobs: int) -> Counter[str]:
    """Count the hostile jobs with overlapping sample ranges by error code. Successful jobs use the key `result`."""
    with redis.Redis.from_url(world.redis_url) as client:
        stored: list[Any] = client.mget([f"{RESULT_KEY_PREFIX}rogue-overlap-{number}" for number in range(jobs)])
    return Counter(orjson.loads(outcome).get("code", "result") for outcome in stored if outcome)


def check_waits(world: World) -> None:
    """Check the 99th percentile latency of the well-behaved publisher's jobs."""
    waits = journal.read(*world.journals).waits
    p99 = float(np.percentile(waits, 99))
    world.check("small jobs' wait, 99 % below", p99 <= MAX_WAIT_S, f"{p99:.2f} s", f"≤ {MAX_WAIT_S:g} s")


def _until_ended(world: World, jobs: int) -> None:
    wait_for(lambda: sum(_ends(world, jobs).values()) == jobs, _DONE_S, 1.0)


def _limit_memory(worker: Worker, more: int) -> int:
    """Limit the worker's memory growth to the given number of bytes, and return its current RSS in bytes."""
    data = worker.memory("VmData")
    worker.system.rlimit(resource.RLIMIT_DATA, (data + more, data + more))
    Path(f"/proc/{worker.process.pid}/clear_refs").write_text("5")
    return worker.memory("VmRSS")
