"""Plan micro-batches: when a batch starts, which jobs it takes, and how they are split into ONNX runs.

This module does no I/O.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from heimdall.errors.jobs import TooLarge
from heimdall.inference.parsing.records import record
from heimdall.inference.run_plan import RunLimits, needed_bytes, plan_runs
from heimdall.inference.runs import Item
from worker.batch.job import Job
from worker.rollout.versions import ModelVersion

TIME_SLICE_IQ: Final = 2_250_000
"""Maximum number of IQ values processed in one time slice before other jobs may run.

This is about 30 ms of work. It fits a full batch of typical jobs, each with 7 receivers of 10,000 IQ values.
"""
SHORT_BATCH_S: Final = 0.03
"""Work that a batch of normal jobs should take while callers are waiting, in seconds.

The broker delivers an urgent job only when an acknowledgement makes room for it, so it waits for one batch to end.
"""
GROWING_S: Final = 0.1
"""Longest time for which normal jobs wait for a running batch to end, unless they fill a batch of their own.

Each batch has a fixed cost in the worker, the broker and Redis. If small ones overlapped, they would fill the cores
long before the peak load. The limit keeps a slow server or model from holding the next batch up.
"""
_SMALLEST_SHARE: Final = 4
"""A short batch is at least this fraction of a full one. Each batch has a fixed cost, which may be most of its time."""
_RUNS_AT_ONCE: Final = 4
"""A run gets at most this fraction of the memory, so that every batch in flight can have one."""
_IQ_COUNT: Final = attrgetter("iq_count")


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """Policy that decides when a micro-batch is dispatched and how large it may be.

    Attributes:
        max_batch_size: dispatch at once when this many items wait.
        max_wait: the batching window: unless `eager`, dispatch this many seconds after the first item arrived.
        eager: dispatch whenever the features stage is free. An idle worker then never delays a lone job; under load,
            batches fill while the stage is busy, and normal ones also for `GROWING_S` while another one runs.
        max_in_flight: maximum number of batches that run at once.
        max_bytes: maximum size of a batch. An item up to `max_bytes / max_batch_size` always fits; a larger one waits
            for a batch with enough room, and smaller items overtake it. A batch therefore holds at most twice
            `max_bytes`, unless its first item alone exceeds `max_bytes`.
    """

    max_batch_size: int = 32
    max_wait: float = 0.005
    eager: bool = True
    max_in_flight: int = 4
    max_bytes: int = 32 << 20

    def window_left_s(self, waiting: int, first_arrival: float, now: float, *, is_busy: bool = False) -> float:
        """Return for how many seconds so many items still wait for others, or 0 if their batch is due.

        Args:
            first_arrival: when the oldest of them arrived, on the clock of `now`.
            is_busy: whether an earlier batch is running, behind which an eager one may grow.
        """
        if waiting >= self.max_batch_size or (self.eager and not is_busy):
            return 0.0
        return max(0.0, first_arrival + (GROWING_S if self.eager else self.max_wait) - now)

    def short_size(self, jobs_within: Callable[[float], int]) -> int:
        """Return the size of a batch that takes about `SHORT_BATCH_S`, given how many jobs fit into a time."""
        return min(self.max_batch_size, max(jobs_within(SHORT_BATCH_S), self.max_batch_size // _SMALLEST_SHARE, 1))

    def cut[Waiting](
        self, waiting: deque[Waiting], size_of: Callable[[Waiting], int], most: int | None = None
    ) -> list[Waiting]:
        """Remove and return the next batch, which consists of the oldest item and all later items that fit.

        Args:
            waiting: items in order of arrival.
            size_of: size of an item in bytes.
            most: number of items, if that is to be less than `max_batch_size`.
        """
        batch: list[Waiting] = []
        deferred: list[Waiting] = []
        batch_bytes = 0
        while waiting and len(batch) < (most or self.max_batch_size):
            job = waiting.popleft()
            size = size_of(job)
            if not batch or size * self.max_batch_size <= self.max_bytes or batch_bytes + size <= self.max_bytes:
                batch.append(job)
                batch_bytes += size
            else:
                deferred.append(job)
        waiting.extendleft(reversed(deferred))
        return batch


@dataclass(frozen=True, slots=True)
class ComputeLimits:
    """Limits on concurrent computation.

    Attributes:
        max_batch_size: maximum number of items in one run.
        memory_bytes: memory for computation, without message bodies.
        max_overlap: maximum ratio of the total length of a job's items to the length of its dataset.
        canary_timeout_s: how long a run of the canary may take, unless production is slow too.
    """

    max_batch_size: int = 32
    memory_bytes: int = 1 << 29
    max_overlap: float = 4.0
    canary_timeout_s: float = 3.0

    @property
    def per_run(self) -> RunLimits:
        """The limits of one run, which neither keeps other jobs waiting long nor takes the memory of other runs."""
        return RunLimits(self.max_batch_size, TIME_SLICE_IQ, self.memory_bytes // _RUNS_AT_ONCE)


@record
class JobGroup:
    """Jobs of one model version that are computed and answered together.

    Attributes:
        runs: the items of each ONNX run.
        run_bytes: the memory that each run needs.
        large: whether the work exceeds one time slice. Each run is then scheduled separately.
    """

    version: ModelVersion
    jobs: Sequence[Job]
    runs: Sequence[Sequence[Item]]
    run_bytes: Sequence[int]
    large: bool


def plan(jobs: Iterable[Job], limits: ComputeLimits) -> list[JobGroup]:
    """Divide jobs into groups, and the items that have no output yet into ONNX runs.

    Each version and each large job gets groups of its own, so that the other jobs do not wait for it. An item that
    exceeds the whole memory budget gets that error as its output, and is in no run.
    """
    by_version: dict[ModelVersion, list[Job]] = {}
    for job in jobs:
        by_version.setdefault(job.version, []).append(job)
    return [_plan_group(part, limits) for alike in by_version.values() for part in _pack(alike, limits.max_batch_size)]


def _pack(jobs: Iterable[Job], max_items: int) -> Iterator[list[Job]]:
    """Group jobs so that each group has at most `max_items` items and `TIME_SLICE_IQ` IQ values.

    A job that exceeds either limit forms a group by itself.
    """
    group: list[Job] = []
    items = iq = 0
    for job in jobs:
        job_iq = sum(map(_IQ_COUNT, job.items))
        if group and (items + len(job.items) > max_items or iq + job_iq > TIME_SLICE_IQ):
            yield group
            group, items, iq = [], 0, 0
        group.append(job)
        items, iq = items + len(job.items), iq + job_iq
    if group:
        yield group


def _plan_group(jobs: Sequence[Job], limits: ComputeLimits) -> JobGroup:
    version = jobs[0].version
    items = []
    for item in [item for job in jobs for item in job.items if item.output is None]:
        if (needed := needed_bytes(version.model, [item])) <= limits.memory_bytes:
            items.append(item)
        else:
            item.output = TooLarge(
                f"locating this recording needs {needed} bytes of memory, but this worker has only "
                f"{limits.memory_bytes} for computation (a part of HEIMDALL_MEMORY_BUDGET_BYTES): send a shorter "
                "recording"
            )
    runs = plan_runs(version.model, items, limits.per_run)
    run_bytes = [needed_bytes(version.model, run) for run in runs]
    large = (
        len(items) > limits.max_batch_size
        or sum(map(_IQ_COUNT, items)) > TIME_SLICE_IQ
        or sum(run_bytes) > limits.memory_bytes
    )
    return JobGroup(version, jobs, runs, run_bytes, large)
