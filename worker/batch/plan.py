"""Plan micro-batches: when a batch starts, which jobs it takes, and how they are split into ONNX runs.

This module does no I/O.
"""

from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from heimdall.errors.jobs import TooLarge
from heimdall.inference.parsing.records import record
from heimdall.inference.runs import Item, split
from worker.batch.admission import AdmittedJob
from worker.rollout.versions import ModelVersion

TIME_SLICE_IQ: Final = 2_250_000
"""Maximum number of IQ values processed in one time slice before other jobs may run.

This is about 30 ms of work. It fits a full batch of typical jobs, each with 7 receivers of 10,000 IQ values.
"""
SHORT_BATCH_S: Final = 0.03
"""Work that a batch of normal jobs should take while callers are waiting, in seconds.

The broker delivers an urgent job only when an acknowledgement makes room for it, so it waits for one batch to end.
"""
_SMALLEST_SHARE: Final = 4
"""A short batch is at least this fraction of a full one. Each batch has a fixed cost, which may be most of its time."""
_DECODED_BYTES: Final = 16
"""Memory needed per IQ value during decoding, in bytes. It covers the reordered input and the decoded value."""
_TENSOR_COPIES: Final = 2
"""Number of copies of each input tensor held in memory. The second copy is in the ONNX graph's axis order."""
_RUNS_AT_ONCE: Final = 4
_IQ_COUNT: Final = attrgetter("iq_count")

RunKind = tuple[ModelVersion, tuple[int, ...]]
"""Key for grouping batch items into inference runs: the model version and the shape of the input features."""


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """Policy that decides when a micro-batch is dispatched and how large it may be.

    Attributes:
        max_batch_size: dispatch at once when this many items wait.
        max_wait: the batching window: unless `eager`, dispatch this many seconds after the first item arrived.
        eager: dispatch whenever the features stage is free. An idle worker then never delays a lone job; under load,
            batches fill while the stage is busy.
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

    def window_left_s(self, waiting: int, first_arrival: float, now: float) -> float:
        """Return for how many seconds so many items still wait for others, or 0 if their batch is due.

        Args:
            first_arrival: when the oldest of them arrived, on the clock of `now`.
        """
        if self.eager or waiting >= self.max_batch_size:
            return 0.0
        return max(0.0, first_arrival + self.max_wait - now)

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


@record
class PlannedRun:
    """A group of batch items that will go through the ONNX model in a single call.

    Attributes:
        shape: shape of the features. Runs with the same version and shape can be merged, up to `capacity` items.
    """

    version: ModelVersion
    shape: tuple[int, ...]
    items: Sequence[Item]
    capacity: int
    memory_bytes: int

    @property
    def warm_up_each_s(self) -> float:
        """Seconds of inference per item in a full batch, as measured when the version was loaded."""
        return self.version.model.session.full_batch_s / self.capacity


@record
class JobGroup:
    """Jobs that are computed and answered together.

    Attributes:
        oversized: the errors of the items that exceed the whole memory budget. These items are in no run.
        large: whether the work exceeds one time slice. Each run is then scheduled separately.
    """

    jobs: Sequence[AdmittedJob]
    runs: Sequence[PlannedRun]
    oversized: dict[Item, TooLarge]
    large: bool


def plan(jobs: Iterable[AdmittedJob], cached: Container[Item], limits: ComputeLimits) -> list[JobGroup]:
    """Split jobs into groups, and plan the ONNX inference runs for the batch items that are not cached.

    Large jobs get groups of their own, so that small jobs do not wait for them.
    """
    return [_plan_group(grouped_jobs, cached, limits) for grouped_jobs in _pack_jobs(jobs, limits.max_batch_size)]


def _pack_jobs(jobs: Iterable[AdmittedJob], max_items: int) -> Iterator[list[AdmittedJob]]:
    """Group jobs so that each group has at most `max_items` batch items and `TIME_SLICE_IQ` IQ values.

    A job that exceeds either limit forms a group by itself.
    """
    group: list[AdmittedJob] = []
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


def _plan_group(jobs: Sequence[AdmittedJob], cached: Container[Item], limits: ComputeLimits) -> JobGroup:
    items_by_kind: dict[RunKind, list[Item]] = {}
    oversized = {}
    count = iq = 0
    for job in jobs:
        features = job.version.model.plan
        for item in job.items:
            if item in cached:
                continue
            needed_bytes = _DECODED_BYTES * item.iq_count + _TENSOR_COPIES * features.item_bytes(item.length)
            if needed_bytes > limits.memory_bytes:
                oversized[item] = TooLarge(
                    f"locating this recording needs {needed_bytes} bytes of memory, but this worker has only "
                    f"{limits.memory_bytes} for computation (a part of HEIMDALL_MEMORY_BUDGET_BYTES): send a shorter "
                    "recording"
                )
                continue
            items_by_kind.setdefault((job.version, features.shape_key(item.length)), []).append(item)
            count, iq = count + 1, iq + item.iq_count
    runs = [run for kind, items in items_by_kind.items() for run in _plan_runs(kind, items, limits)]
    large = (
        count > limits.max_batch_size
        or iq > TIME_SLICE_IQ
        or sum(run.memory_bytes for run in runs) > limits.memory_bytes
    )
    return JobGroup(jobs, runs, oversized, large)


def _plan_runs(kind: RunKind, items: Sequence[Item], limits: ComputeLimits) -> Iterator[PlannedRun]:
    """Split batch items that have the same model version and feature shape into inference runs.

    The size of a run is limited by `TIME_SLICE_IQ`, so that other jobs do not wait long, and by the memory that must
    remain for concurrent runs.
    """
    version, shape = kind
    iq_counts = list(map(_IQ_COUNT, items))
    decoding_bytes = _DECODED_BYTES * max(iq_counts)
    tensor_bytes = _TENSOR_COPIES * version.model.plan.item_bytes(items[0].length)
    fitting = (limits.memory_bytes // _RUNS_AT_ONCE - decoding_bytes) // max(1, tensor_bytes)
    capacity = max(1, min(version.model.contract.limited(limits.max_batch_size), fitting))
    for time_slice in split(iq_counts, TIME_SLICE_IQ):
        for start in time_slice[::capacity]:
            run_items = items[start : min(start + capacity, time_slice.stop)]
            yield PlannedRun(version, shape, run_items, capacity, decoding_bytes + len(run_items) * tensor_bytes)
