"""The planner: when a micro-batch starts, which jobs it takes, and which ONNX runs compute them. Pure."""

from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final, TypeVar

from heimdall.job_errors import TooLarge
from heimdall.jobs.records import record
from heimdall.locating.runs import Sample, split
from worker.batch.admission import AdmittedJob
from worker.rollout.versions import ModelVersion

Waiting = TypeVar("Waiting")

TURN_IQ: Final = 2_250_000
"""Complex numbers computed in one turn, before other jobs get theirs.

This is about 30 ms of work, and a full batch of the usual job: 7 receivers of 10,000 samples.
"""
_DECODED_BYTES: Final = 16
"""Bytes per complex number of a sample that is being decoded: its reordered bytes, and the decoded value."""
_TENSOR_COPIES: Final = 2
"""The second copy is in the graph's own axis order."""
_RUNS_AT_ONCE: Final = 4
_IQ_COUNT: Final = attrgetter("iq_count")

RunKind = tuple[ModelVersion, tuple[int, ...]]
"""What the samples of one run have in common: model version and shape of the features."""


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """The limits of a micro-batch.

    Attributes:
        max_batch_size: dispatch at once when this many items wait.
        max_wait: dispatch this many seconds after the first item arrived.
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

    def due_in(self, *, waiting: int, first_arrival: float, now: float, stage_free: bool) -> float | None:
        """Seconds until the next batch is due.

        Args:
            first_arrival: when the oldest of them arrived, on the clock of `now`.
            stage_free: whether the features stage can take a batch now.

        Returns:
            0 if it is due now; None if nothing waits or the stage is busy.
        """
        if not waiting or not stage_free:
            return None
        if self.eager or waiting >= self.max_batch_size:
            return 0.0
        return max(0.0, first_arrival + self.max_wait - now)

    def cut(self, waiting: "deque[Waiting]", size_of: Callable[[Waiting], int]) -> list[Waiting]:
        """Remove and return the next batch: the first item, and all later ones that fit.

        Args:
            waiting: items in order of arrival.
            size_of: size of an item in bytes.
        """
        batch: list[Waiting] = []
        passed: list[Waiting] = []
        taken = 0
        while waiting and len(batch) < self.max_batch_size:
            one = waiting.popleft()
            size = size_of(one)
            if not batch or size * self.max_batch_size <= self.max_bytes or taken + size <= self.max_bytes:
                batch.append(one)
                taken += size
            else:
                passed.append(one)
        waiting.extendleft(reversed(passed))
        return batch


@dataclass(frozen=True, slots=True)
class ComputeLimits:
    """Limits on concurrent computation.

    Attributes:
        max_batch_size: maximum number of samples in one run.
        memory_bytes: memory for computation, without message bodies.
        max_overlap: how many times over the samples of one job may cover its dataset.
        canary_timeout_s: how long a run of the canary may take, unless production is slow too.
    """

    max_batch_size: int = 32
    memory_bytes: int = 1 << 29
    max_overlap: float = 4.0
    canary_timeout_s: float = 3.0


@record
class PlannedRun:
    """Samples for one ONNX run.

    Attributes:
        shape: of the features. Runs of one version and shape can be combined, up to `capacity` samples.
    """

    version: ModelVersion
    shape: tuple[int, ...]
    samples: Sequence[Sample]
    capacity: int
    memory_bytes: int


@record
class JobGroup:
    """Jobs that are computed and answered together.

    Attributes:
        oversized: samples that need more than all the memory, and are in no run.
        large: whether the runs are too much for one turn. Each is then a turn of its own.
    """

    jobs: Sequence[AdmittedJob]
    runs: Sequence[PlannedRun]
    oversized: dict[Sample, TooLarge]
    large: bool


def plan(jobs: Iterable[AdmittedJob], cached: Container[Sample], limits: ComputeLimits) -> list[JobGroup]:
    """Group jobs so that small ones do not wait for a large one, and plan runs for the samples that are not cached."""
    return [_group(some, cached, limits) for some in _packed(jobs, limits.max_batch_size)]


def _packed(jobs: Iterable[AdmittedJob], max_samples: int) -> Iterator[list[AdmittedJob]]:
    """Cut the jobs into one turn's work each. A job that exceeds a turn stands alone."""
    group: list[AdmittedJob] = []
    samples = iq = 0
    for job in jobs:
        job_iq = sum(map(_IQ_COUNT, job.samples))
        if group and (samples + len(job.samples) > max_samples or iq + job_iq > TURN_IQ):
            yield group
            group, samples, iq = [], 0, 0
        group.append(job)
        samples, iq = samples + len(job.samples), iq + job_iq
    if group:
        yield group


def _group(jobs: Sequence[AdmittedJob], cached: Container[Sample], limits: ComputeLimits) -> JobGroup:
    kinds: dict[RunKind, list[Sample]] = {}
    oversized = {}
    count = iq = 0
    for job in jobs:
        features = job.version.model.plan
        for sample in job.samples:
            if sample in cached:
                continue
            needed = _DECODED_BYTES * sample.iq_count + _TENSOR_COPIES * features.item_bytes(sample.length)
            if needed > limits.memory_bytes:
                oversized[sample] = TooLarge(
                    f"computing the sample takes {needed} bytes of memory; this worker has {limits.memory_bytes} "
                    "(HEIMDALL_MEMORY_BUDGET_BYTES): send a shorter recording"
                )
                continue
            kinds.setdefault((job.version, features.shape_key(sample.length)), []).append(sample)
            count, iq = count + 1, iq + sample.iq_count
    runs = [run for kind, samples in kinds.items() for run in _runs(kind, samples, limits)]
    large = count > limits.max_batch_size or iq > TURN_IQ or sum(run.memory_bytes for run in runs) > limits.memory_bytes
    return JobGroup(jobs, runs, oversized, large)


def _runs(kind: RunKind, samples: Sequence[Sample], limits: ComputeLimits) -> Iterator[PlannedRun]:
    """Cut samples of one kind into runs of at most a turn, small enough that other runs fit into memory as well."""
    version, shape = kind
    iq_counts = list(map(_IQ_COUNT, samples))
    decoded = _DECODED_BYTES * max(iq_counts)
    tensors = _TENSOR_COPIES * version.model.plan.item_bytes(samples[0].length)
    fitting = (limits.memory_bytes // _RUNS_AT_ONCE - decoded) // max(1, tensors)
    capacity = max(1, min(version.model.contract.limited(limits.max_batch_size), fitting))
    for turn in split(iq_counts, TURN_IQ):
        for start in turn[::capacity]:
            some = samples[start : min(start + capacity, turn.stop)]
            yield PlannedRun(version, shape, some, capacity, decoded + len(some) * tensors)
