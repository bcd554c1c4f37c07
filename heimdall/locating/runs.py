"""One ONNX run: decode samples, compute their features into tensors, run the graph. No I/O; may run in a thread."""

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final, Self

import numpy as np

from heimdall.job_errors import JobError
from heimdall.locating.fixes import JobSpec, RawOutput
from heimdall.model.features import Tensors
from heimdall.model.model import Model
from heimdall.model.receiver_rows import TOGETHER_IQ, Item, ReceiverRows

TIMED_TOGETHER_IQ: Final = 1 << 19
"""Replaces `TOGETHER_IQ` for models that use times of arrival, whose measurement has a larger fixed cost."""

Decoded = tuple[ReceiverRows, bool]
"""What remains of a sample's IQ apart from its features: its receivers' rows, and whether it is clipped."""


@dataclass(eq=False, slots=True)
class StepTimes:
    """Seconds that a job spent in each step."""

    queue: float = 0.0
    decode: float = 0.0
    features: float = 0.0
    inference: float = 0.0
    geometry: float = 0.0

    @property
    def seconds(self) -> tuple[float, ...]:
        """The values in the order of `heimdall.locating.results.STEPS`."""
        return self.queue, self.decode, self.features, self.inference, self.geometry


@dataclass(eq=False, slots=True)
class Sample:
    """One sample to locate: a whole recording, or one window of a batch job.

    Attributes:
        times: shared by the samples of the job.
        index: position within the job.
        length: complex numbers per receiver.
        iq_count: complex numbers of all receivers together.
    """

    job: JobSpec
    times: StepTimes
    index: int
    length: int
    iq_count: int


def samples_of(job: JobSpec, times: StepTimes) -> list[Sample]:
    """The samples of a job."""
    channels, ranges = job.recording.channels, job.recording.ranges
    return [Sample(job, times, index, length, length * channels) for index, (_, length) in enumerate(ranges)]


def split(weights: Iterable[int], limit: int) -> Iterator[range]:
    """Split a sequence into ranges of at most `limit` in weight. A heavier element is a range of its own."""
    start = end = total = 0
    for weight in weights:
        if end > start and total + weight > limit:
            yield range(start, end)
            start, total = end, 0
        end, total = end + 1, total + weight
    if end > start:
        yield range(start, end)


@dataclass(eq=False, slots=True)
class Run:
    """Samples of one feature shape, with their input tensors.

    Attributes:
        tensors: in canonical axis order, one row per sample.
        decoded: the samples whose rows are filled.
        errors: the samples whose rows cannot be filled. Anything but a `JobError` is a bug.
    """

    model: Model
    samples: Sequence[Sample]
    tensors: Tensors
    decoded: dict[Sample, Decoded] = field(default_factory=dict)
    errors: dict[Sample, Exception] = field(default_factory=dict)

    @classmethod
    def allocate(cls, model: Model, samples: Sequence[Sample]) -> Self:
        """A run whose tensors are still to be filled."""
        return cls(model, samples, model.plan.allocate(len(samples), samples[0].length))

    def fill(self, rows: range) -> None:
        """Decode samples and compute their features.

        Short samples are computed together, because numpy's calls take longer than the work on one of them. Long ones
        are computed one by one, while their decoded IQ is still in the processor's cache.
        """
        limit = TIMED_TOGETHER_IQ if self.model.contract.needs_arrivals else TOGETHER_IQ
        for part in split([self.samples[row].iq_count for row in rows], limit):
            items = [(row, self._decode(self.samples[row])) for row in rows[part.start : part.stop]]
            for layout, alike in groupby(items, key=lambda entry: entry[1] and entry[1].layout):
                if layout is not None:
                    self._fill([(row, item) for row, item in alike if item is not None])

    def compute(self) -> list[RawOutput]:
        """Run the graph. All rows must be filled.

        Raises:
            RuntimeError: the graph failed.
        """
        outputs = self.model.run(self.tensors) | {name: self.tensors[name] for name in self.model.plan.measures}
        return [
            RawOutput(rows, {name: values[index] for name, values in outputs.items()}, clipped)
            for index, (rows, clipped) in enumerate(map(self.decoded.__getitem__, self.samples))
        ]

    def part(self, rows: Iterable[int]) -> "Run":
        """A run of some filled rows."""
        kept = list(rows)
        if len(kept) == len(self.samples):
            return self
        tensors = {name: tensor[kept] for name, tensor in self.tensors.items()}
        return Run(self.model, [self.samples[row] for row in kept], tensors, self.decoded)

    def without_errors(self) -> "Run":
        """A run of the rows that could be filled."""
        return self.part(row for row, sample in enumerate(self.samples) if sample in self.decoded)

    @classmethod
    def combined(cls, runs: Sequence[Self]) -> Self:
        """One run of several filled ones. Their tensors become views of its own, so that memory does not grow."""
        samples: list[Sample] = []
        decoded: dict[Sample, Decoded] = {}
        tensors = {name: np.concatenate([run.tensors[name] for run in runs]) for name in runs[0].tensors}
        for run in runs:
            rows = slice(len(samples), len(samples) + len(run.samples))
            run.tensors = {name: tensor[rows] for name, tensor in tensors.items()}
            samples += run.samples
            decoded |= run.decoded
        return cls(runs[0].model, samples, tensors, decoded)

    def _decode(self, sample: Sample) -> Item | None:
        started = time.perf_counter()
        try:
            item = self.model.item(sample.job.recording, sample.index)
        except Exception as error:
            self._fail(sample, error)
            return None
        sample.times.decode += time.perf_counter() - started
        return item

    def _fill(self, items: Sequence[tuple[int, Item]]) -> None:
        """Compute the features of items with the same layout into adjacent rows."""
        started = time.perf_counter()
        try:
            self.model.plan.fill(self.tensors, items[0][0], *[item for _, item in items])
        except Exception as error:
            if len(items) == 1:
                self._fail(self.samples[items[0][0]], error)
            else:  # Find the item at fault.
                for entry in items:
                    self._fill([entry])
            return
        took = (time.perf_counter() - started) / len(items)
        for row, item in items:
            sample = self.samples[row]
            sample.times.features += took
            self.decoded[sample] = item.rows, item.capture.clipped

    def _fail(self, sample: Sample, error: Exception) -> None:
        self.errors[sample] = error.detach_traceback() if isinstance(error, JobError) else error
