"""Soak test that checks memory, task count and latency over a long run with model swaps and reconnects."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import numpy as np

from tests.chaos import broker_side, injection, journal, mix
from tests.chaos.scenarios.broker_faults import MIB, check_flat, check_no_dead_task
from tests.chaos.workers import Worker
from tests.chaos.world import World
from tests.support.models import LATITUDE, write_model
from worker.rollout.registry.client import Registry

SHARE: Final = 0.7
MAX_LAG_S: Final = 0.05
MAX_SLOPE_MIB_PER_MIN: Final = 0.2
MAX_P99_GROWTH: Final = 1.5
_ROUND_MINUTES: Final = 3.0
"""Length in minutes of one round, which contains one model swap and one reconnect."""
_WINDOW_S: Final = 10.0
_SETTLED: Final = 0.2
"""Initial fraction of the soak test that the memory growth estimate ignores, while the allocator warms up."""
_UNBOUNDED: Final = 100_000.0
_SAMPLE_S: Final = 1.0


@dataclass
class Samples:
    """Measurements of one worker, one per second.

    Attributes:
        at_s: times of the monotonic clock.
        rss_mib: resident memory.
    """

    at_s: list[float] = field(default_factory=list)
    rss_mib: list[float] = field(default_factory=list)
    descriptors: list[int] = field(default_factory=list)

    def take(self, worker: Worker, seconds: float) -> None:
        """Sample the worker's memory and file descriptor count once per second for `seconds`."""
        end = time.monotonic() + seconds
        while (at := time.monotonic()) < end:
            self.at_s.append(at)
            self.rss_mib.append(worker.system.memory_info().rss / MIB)
            self.descriptors.append(worker.system.num_fds())
            time.sleep(_SAMPLE_S)

    def slope_mib_per_min(self) -> float:
        """Return the memory growth in MiB per minute, from a linear fit that excludes the warm-up."""
        start = int(len(self.at_s) * _SETTLED)
        return float(np.polyfit(self.at_s[start:], self.rss_mib[start:], 1)[0] * 60.0)


def soak(world: World) -> None:
    """Run mixed jobs for a long time at 70 % of this machine's measured throughput (scenario 21)."""
    tasks, claims = world.directory / "tasks", world.directory / "claims"
    claims.mkdir()
    room = {"HEIMDALL_CLAIM_SOURCES": claims.as_uri(), "HEIMDALL_MEMORY_BUDGET_BYTES": str(2048 * MIB)}
    (worker,) = world.fleet(1, env={injection.TASKS: str(tasks), **room})
    minutes = world.scale.soak_minutes
    world.report_size(f"{minutes:g} minutes")
    rounds = max(1, round(minutes / _ROUND_MINUTES))
    capacity = _capacity(world, claims, world.scale.pick(5.0, 20.0))
    counted: list[int] = []
    descriptors: list[int] = []
    with world.load(rate=SHARE * capacity, mixed=claims), ThreadPoolExecutor(1) as beside:
        world.answers(50)
        before = _lags(worker)
        samples = Samples()
        for change in [_swap, _reconnect] * rounds:
            counts, measured = len(tasks.read_text().split()), len(samples.descriptors)
            changed = beside.submit(change, world)
            samples.take(worker, minutes * 60.0 / (2 * rounds))
            changed.result()
            if change is _swap:  # Both counts drop during a reconnect, which would distort their minima.
                counted += map(int, tasks.read_text().split()[counts:])
                descriptors += samples.descriptors[measured:]
        lag = p99_s(before, _lags(worker))
    confirmed = journal.confirmed(*world.journals)
    world.expected, world.foreign = mix.errors(confirmed), mix.further_samples(confirmed)
    world.settle()
    world.notes.append(f"{minutes:g} min at {SHARE * capacity:.0f} jobs/s, {SHARE:.0%} of {capacity:.0f}")
    done = len(worker.events("model.serving")) - 1, len(worker.events("broker.lost"))
    world.check("swaps, reconnects", done == (rounds, rounds), done, f"{rounds} each")
    _check_memory(world, samples)
    _check_latency(world, journal.read(world.journals[-1]).waits, round(minutes * 60.0 / _WINDOW_S))
    world.check("event-loop lag, 99 % below", lag <= MAX_LAG_S, f"{1000 * lag:g} ms", f"≤ {1000 * MAX_LAG_S:g} ms")
    check_flat(world, "asyncio tasks", counted, slack=5)
    check_flat(world, "file descriptors", descriptors, slack=5)
    check_no_dead_task(world, worker)


def _swap(world: World) -> None:
    """Deploy a new model version during the soak test.

    The new version differs only in the latitude that it outputs. Its results still pass, because only longitude is
    checked.
    """
    model = write_model(world.directory / "next.onnx", latitude=LATITUDE + world.rng.random())
    Registry(world.tracking_uri, "heimdall").register(model, alias="production")
    broker_side.command(world.amqp_url, "reload", timeout=90.0)


def _reconnect(world: World) -> None:
    with world.disturbance():
        world.site.broker.ctl("close_all_connections", "closed by the fault suite")


def _check_memory(world: World, samples: Samples) -> None:
    slope = samples.slope_mib_per_min()
    world.check("RSS slope, MiB per minute", slope < MAX_SLOPE_MIB_PER_MIN, slope, f"< {MAX_SLOPE_MIB_PER_MIN:g}")
    tenths = ", ".join(f"{np.median(part):.1f}" for part in np.array_split(samples.rss_mib, 10))
    world.notes.append(f"RSS in each tenth of the time, MiB: {tenths}")


def _check_latency(world: World, waits: Sequence[float], windows: int) -> None:
    """Check that the 99th percentile latency grows little between the first and last third of the soak test.

    The percentile is computed over short time windows. Each third is represented by the median over its windows, so
    that latency spikes from reconnects have little effect.
    """
    p99s = [1000 * np.percentile(part, 99) for part in np.array_split(waits, max(3, windows))]
    first, _, last = (float(np.median(third)) for third in np.array_split(p99s, 3))
    what = f"median p99 of {_WINDOW_S:g} s, first and last third"
    world.check(what, last <= MAX_P99_GROWTH * first, f"{first:.0f} → {last:.0f} ms", f"≤ {MAX_P99_GROWTH:g} times")
    world.notes.append(f"p99 of all jobs, with swaps and reconnects: {1000 * np.percentile(waits, 99):.0f} ms")


def _capacity(world: World, claims: Path, seconds: float) -> float:
    """Measure the maximum throughput in replies per second."""
    with world.load(rate=_UNBOUNDED, jobs=1, mixed=claims):
        world.answers(100)
        before, began = len(journal.answered(*world.journals)), time.monotonic()
        world.calm(seconds)
        took = time.monotonic() - began
        answered = len(journal.answered(*world.journals)) - before
    world.sizes.pop()  # The rate that was offered here is not that of the soak test.
    return answered / took


def _lags(worker: Worker) -> dict[float, float]:
    """Return the worker's event loop lag histogram, as cumulative counts keyed by upper bound in seconds."""
    return worker.buckets("heimdall_event_loop_lag_seconds")


def p99_s(before: dict[float, float], after: dict[float, float]) -> float:
    """Return an upper bound in seconds on the p99 of the values observed between two histogram snapshots."""
    counts = {bound: after[bound] - before.get(bound, 0.0) for bound in sorted(after)}
    total = counts[float("inf")] if counts else 0.0
    return next((bound for bound, count in counts.items() if count >= 0.99 * total), float("inf"))
