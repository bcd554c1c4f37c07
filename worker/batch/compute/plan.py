"""The computation of a micro-batch: compute features, run the model. No I/O, so it may run in a thread."""

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final

import numpy as np

from heimdall.job_errors import JobError, TooLarge
from heimdall.model.features import Tensors, row_digest
from heimdall.model.seating import TOGETHER_IQ, Item
from worker.batch.compute.threads import SMALL_RUN_S, pieces
from worker.batch.compute.validate import unexpected
from worker.batch.job import Sample
from worker.rollout.versions import ModelVersion
from worker.store.cache import row_key

TURN_IQ: Final = 2_250_000
"""Complex numbers computed in one turn, before other jobs get theirs.

This is about 30 ms of work, and a full batch of the usual job: 7 receivers of 10,000 samples.
"""
_DECODED_BYTES: Final = 16
"""Bytes per complex number of a sample that is being decoded: its reordered bytes, and the decoded value."""
_TENSOR_COPIES: Final = 2
"""The second copy is in the graph's own axis order."""
_RUNS_AT_ONCE: Final = 4

Kind = tuple[ModelVersion, tuple[int, ...]]
"""What the samples of one run have in common: model version and shape of the features."""


@dataclass(frozen=True, slots=True)
class ComputeLimits:
    """Limits on concurrent computation.

    Attributes:
        max_batch_size: maximum number of samples in one run.
        memory_bytes: memory for computation, without message bodies.
        max_overlap: how many times over the samples of one job may cover its dataset.
    """

    max_batch_size: int = 32
    memory_bytes: int = 1 << 29
    max_overlap: float = 4.0


@dataclass(eq=False, slots=True)
class Run:
    """Samples that are computed by one ONNX run.

    Attributes:
        version: the model version that computes them.
        samples: samples of one feature shape.
        capacity: maximum number of such samples in one run.
        tensors: input tensors in canonical axis order, one row per sample; empty until allocated.
        aside: whether this is one turn of a large job, which other jobs may overtake.
    """

    version: ModelVersion
    samples: list[Sample]
    capacity: int
    tensors: Tensors = field(default_factory=dict)
    aside: bool = False

    @property
    def bytes(self) -> int:
        """Memory that the run needs."""
        decoded = _DECODED_BYTES * max(self.iq_counts())
        return decoded + len(self.samples) * _tensor_bytes(self.samples[0])

    def allocate(self) -> None:
        """Allocate the tensors."""
        self.tensors = self.version.model.plan.allocate(len(self.samples), self.samples[0].length)

    @property
    def quick(self) -> bool:
        """Whether the model is fast enough to run on the event loop."""
        return not self.aside and self.version.model.session.full_batch_s <= SMALL_RUN_S

    @property
    def kind(self) -> Kind:
        """Runs can be combined if this is equal."""
        return _kind(self.version, self.samples[0])

    @property
    def computed(self) -> bool:
        """Whether the samples have their rows."""
        return self.samples[-1].row is not None

    def iq_counts(self) -> list[int]:
        """Complex numbers of each sample."""
        return [sample.iq_count for sample in self.samples]

    def fill(self, rows: range) -> None:
        """Decode samples and compute their features."""
        for group in self._groups(rows):
            items = [(row, _decode(self.samples[row])) for row in group]
            for _, alike in groupby(items, key=_layout):
                self._fill([(row, item) for row, item in alike if item is not None])

    def _groups(self, rows: range) -> Iterator[range]:
        """Group rows that are decoded before their features are computed.

        Small samples are grouped, because the overhead of numpy's calls exceeds the work on one of them. Large samples
        are processed one by one, while their decoded IQ is still in the CPU cache.
        """
        for part, small in pieces([self.samples[row].iq_count for row in rows], TOGETHER_IQ):
            some = rows[part.start : part.stop]
            yield from [some] if small else (range(row, row + 1) for row in some)

    def sound(self) -> list[int]:
        """Rows of the samples without an error."""
        return [row for row, sample in enumerate(self.samples) if sample.error is None]

    def part(self, rows: Sequence[int]) -> "Run":
        """A run of some of the samples."""
        tensors = {name: tensor[list(rows)] for name, tensor in self.tensors.items()}
        return replace(self, samples=[self.samples[row] for row in rows], tensors=tensors)

    def combined(self, others: Sequence["Run"]) -> "Run":
        """One run of this and others of its kind. Their tensors become views of its own, so memory does not grow."""
        runs = [self, *others]
        samples: list[Sample] = []
        tensors = {name: np.concatenate([run.tensors[name] for run in runs]) for name in self.tensors}
        for run in runs:
            rows = slice(len(samples), len(samples) + len(run.samples))
            run.tensors = {name: tensor[rows] for name, tensor in tensors.items()}
            samples += run.samples
        return replace(self, samples=samples, tensors=tensors)

    def _fill(self, items: Sequence[tuple[int, Item]]) -> None:
        """Compute the features of items with the same layout into adjacent rows. Failures set the sample's `error`."""
        if not items:
            return
        started = time.perf_counter()
        samples = [self.samples[row] for row, _ in items]
        try:
            self.version.model.plan.fill(self.tensors, items[0][0], *[item for _, item in items])
            for sample, (row, item) in zip(samples, items, strict=True):
                if sample.front_key is not None:
                    sample.row_key = row_key(self.version.cache_scope, row_digest(self.tensors, row, item.seats))
        except Exception as error:
            if len(items) > 1:  # Retry one by one to find the item at fault.
                for entry in items:
                    self._fill([entry])
                return
            samples[0].error = (
                error.detach_traceback() if isinstance(error, JobError) else unexpected(error, samples[0].job)
            )
        took = (time.perf_counter() - started) / len(items)
        for sample in samples:
            sample.job.timings.features += took

    def compute(self) -> None:
        """Run the model, and set the row of each sample.

        Raises:
            RuntimeError: the graph failed.
        """
        measured = {name: self.tensors[name] for name in self.version.model.plan.measures}
        outputs = self.version.model.run(self.tensors) | measured
        for row, sample in enumerate(self.samples):
            sample.row = {name: values[row] for name, values in outputs.items()}


def turns(samples: Sequence[Sample], max_batch_size: int) -> Iterator[Sequence[Sample]]:
    """Split samples into turns: the work done before other jobs get their turn."""
    for part, small in pieces([sample.iq_count for sample in samples], TURN_IQ):
        size = max_batch_size if small else 1
        for start in range(part.start, part.stop, size):
            yield samples[start : min(start + size, part.stop)]


def plan_runs(samples: Sequence[Sample], max_batch_size: int, room: int, *, aside: bool = False) -> list[Run]:
    """Group samples into runs whose tensors are not allocated yet.

    Args:
        samples: samples to compute. Those that need more memory than `room` get an error.
        max_batch_size: maximum number of samples in one run.
        room: bytes available to one run.
        aside: see `Run`.
    """
    groups: dict[Kind, list[Sample]] = {}
    for sample in samples:
        version = sample.job.version
        if version is not None and _fits(sample, room):
            groups.setdefault(_kind(version, sample), []).append(sample)
    return [
        Run(version, members[start : start + size], size, aside=aside)
        for (version, _), members in groups.items()
        for size in [_run_size(version, members, max_batch_size, room)]
        for start in range(0, len(members), size)
    ]


def sound_runs(runs: Iterable[Run]) -> list[Run]:
    """Remove samples whose features could not be computed; they carry their error."""
    kept = (run.part(rows) if len(rows) < len(run.samples) else run for run, rows in ((r, r.sound()) for r in runs))
    return [run for run in kept if run.samples]


def _kind(version: ModelVersion, sample: Sample) -> Kind:
    return version, version.model.plan.shape_key(sample.length)


def _decode(sample: Sample) -> Item | None:
    job = sample.job
    assert job.recording is not None
    assert job.version is not None
    started = time.perf_counter()
    try:
        item = job.version.model.seat(job.recording, sample.index)
    except JobError as error:
        sample.error = error.detach_traceback()
        return None
    except Exception as error:
        sample.error = unexpected(error, job)
        return None
    sample.seats, sample.clipped = item.seats, item.capture.clipped
    job.timings.decode += time.perf_counter() - started
    return item


def _layout(entry: tuple[int, Item | None]) -> object:
    """Layout of an item, as a key for grouping; None if decoding failed."""
    return None if entry[1] is None else entry[1].layout


def _tensor_bytes(sample: Sample) -> int:
    assert sample.job.version is not None
    return _TENSOR_COPIES * sample.job.version.model.plan.item_bytes(sample.length)


def _fits(sample: Sample, room: int) -> bool:
    """Whether a sample fits into the available memory. Otherwise it gets an error."""
    needed = _DECODED_BYTES * sample.iq_count + _tensor_bytes(sample)
    if needed > room:
        sample.error = TooLarge(
            f"computing the sample takes {needed} bytes of memory; this worker has {room} "
            "(HEIMDALL_MEMORY_BUDGET_BYTES): send a shorter recording"
        )
    return needed <= room


def _run_size(version: ModelVersion, members: Sequence[Sample], max_batch_size: int, room: int) -> int:
    """Number of samples in one run, such that other runs fit into memory beside it."""
    share = room // _RUNS_AT_ONCE - _DECODED_BYTES * max(sample.iq_count for sample in members)
    return max(1, min(version.model.contract.limited(max_batch_size), share // max(1, _tensor_bytes(members[0]))))
