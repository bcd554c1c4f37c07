"""Decode a batch of items, compute their features and run the ONNX graph on them. This may run in a thread."""

import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final, Self

from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.receiver_rows import TOGETHER_IQ, AssignedCapture, ReceiverRows
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.fixes import JobSpec, RawOutput
from heimdall.inference.misleading import refuse_if_misleading
from heimdall.inference.model.model import Model

TIMED_TOGETHER_IQ: Final = 1 << 19
"""Maximum number of IQ samples whose features are computed in one call, if the model uses times of arrival.

Measuring times of arrival has a high overhead per call, so this limit is larger than the general one, `TOGETHER_IQ`.
"""
SEARCHED_TOGETHER_IQ: Final = 2_250_000
"""The same limit for a model that searches for the signal. It is a micro-batch of typical jobs, and takes 17 MiB.

The search has so many small steps that it gains more from running each for many jobs than from keeping IQ in the cache.
"""

Decoded = tuple[ReceiverRows, bool]
"""What is kept after decoding an item: its receiver-to-row assignment, and whether the IQ was clipped."""


@dataclass(slots=True)
class StepTimes:
    """Seconds that a job spent in each step."""

    queue: float = 0.0
    decode: float = 0.0
    features: float = 0.0
    inference: float = 0.0
    geometry: float = 0.0

    @property
    def seconds(self) -> tuple[float, ...]:
        """The duration of each processing step in seconds, in the order of `heimdall.inference.results.STEPS`."""
        return self.queue, self.decode, self.features, self.inference, self.geometry


@dataclass(eq=False, slots=True)
class Item:
    """One item to locate: a whole recording, or one window of a batch job.

    Attributes:
        times: the step durations, shared by all items of the job.
        index: the item's index within the job.
        length: number of IQ samples per receiver.
        iq_count: total number of IQ samples of all receivers.
        output: the model's raw output or the error, once known. Any exception other than a `JobError` is a bug.
    """

    job: JobSpec
    times: StepTimes
    index: int
    length: int
    iq_count: int
    output: RawOutput | Exception | None = None


def items_of(job: JobSpec, times: StepTimes) -> list[Item]:
    """Return the items to locate in a job, one per window."""
    channels, ranges = job.recording.channels, job.recording.ranges
    return [Item(job, times, index, length, length * channels) for index, (_, length) in enumerate(ranges)]


def split(weights: Iterable[int], limit: int) -> Iterator[range]:
    """Yield consecutive index ranges whose weights sum to at most `limit`. A heavier element gets its own range."""
    start = end = total = 0
    for weight in weights:
        if end > start and total + weight > limit:
            yield range(start, end)
            start, total = end, 0
        end, total = end + 1, total + weight
    if end > start:
        yield range(start, end)


def _together_iq(contract: ModelContract) -> int:
    if not (contract.needs_arrivals and contract.timing):
        return TOGETHER_IQ
    return SEARCHED_TOGETHER_IQ if contract.timing.searches else TIMED_TOGETHER_IQ


@dataclass(eq=False, slots=True)
class Run:
    """A batch of items with the same feature shape, and their input tensors for one ONNX run.

    Attributes:
        tensors: the inputs in canonical axis order, with one row per item.
        decoded: the items whose features have been computed. One that failed has the error as its `output`.
    """

    model: Model
    items: Sequence[Item]
    tensors: Tensors
    decoded: dict[Item, Decoded] = field(default_factory=dict)

    @classmethod
    def allocate(cls, model: Model, items: Sequence[Item]) -> Self:
        """Create an inference batch whose input tensors are allocated but not yet filled."""
        return cls(model, items, model.plan.allocate(len(items), items[0].length))

    def fill(self, rows: range) -> None:
        """Decode the items in `rows`, and write their features into the tensors.

        Short items are processed together to amortise numpy's call overhead. Long items are processed one by one, while
        their decoded IQ is still in the CPU cache.
        """
        for part in split([self.items[row].iq_count for row in rows], _together_iq(self.model.contract)):
            captures = [(row, self._decode(self.items[row])) for row in rows[part.start : part.stop]]
            for layout, alike in groupby(captures, key=lambda entry: entry[1] and entry[1].layout):
                if layout is not None:
                    self._fill([(row, assigned) for row, assigned in alike if assigned is not None])

    def compute(self) -> list[RawOutput]:
        """Run the ONNX graph on this batch. The features of all its items must already have been computed.

        Raises:
            RuntimeError: the graph failed, or its outputs have wrong shapes.
        """
        computed = self.model.run(self.tensors)
        self.model.check_shapes(computed, len(self.items))
        outputs = computed | {name: self.tensors[name] for name in self.model.plan.measures}
        return [
            RawOutput(rows, {name: values[index] for name, values in outputs.items()}, clipped)
            for index, (rows, clipped) in enumerate(map(self.decoded.__getitem__, self.items))
        ]

    def job_times(self) -> Collection[StepTimes]:
        """Return the step durations of each job that has items in this run."""
        return {item.job: item.times for item in self.items}.values()

    def add_inference_time(self, seconds: float) -> None:
        """Add to the inference time of each job, once however many of its items are in this run."""
        for times in self.job_times():
            times.inference += seconds

    def unfinished(self) -> Run:
        """Return the part of this batch that still needs the model, as its items have neither output nor error."""
        kept = [row for row, item in enumerate(self.items) if item.output is None]
        if len(kept) == len(self.items):
            return self
        tensors = {name: tensor[kept] for name, tensor in self.tensors.items()}
        return Run(self.model, [self.items[row] for row in kept], tensors, self.decoded)

    def halves(self) -> list[Run]:
        """Return the first and the second half of this batch. Their tensors are views, which take no memory."""
        middle = len(self.items) // 2
        return [
            Run(self.model, self.items[rows], {name: each[rows] for name, each in self.tensors.items()}, self.decoded)
            for rows in (slice(middle), slice(middle, None))
        ]

    def _decode(self, item: Item) -> AssignedCapture | None:
        started = time.perf_counter()
        try:
            assigned = self.model.item(item.job.recording, item.index)
        except Exception as error:
            _fail(item, error)
            return None
        item.times.decode += time.perf_counter() - started
        return assigned

    def _fill(self, captures: Sequence[tuple[int, AssignedCapture]]) -> None:
        """Compute the features of several batch items, and write them to adjacent rows of the input tensors.

        The items must have the same sample shape and the same assignment of receivers to rows.
        """
        started = time.perf_counter()
        try:
            self.model.plan.fill(self.tensors, captures[0][0], *[assigned for _, assigned in captures])
            captures = [(row, self._without_outlier(row, assigned)) for row, assigned in captures]
        except Exception as error:
            if len(captures) == 1:
                _fail(self.items[captures[0][0]], error)
            else:  # Find the item at fault.
                for entry in captures:
                    self._fill([entry])
            return
        took = (time.perf_counter() - started) / len(captures)
        for row, assigned in captures:
            item = self.items[row]
            item.times.features += took
            try:
                refuse_if_misleading(self.model, self.tensors, row, assigned)
            except Exception as error:
                _fail(item, error)
            else:
                self.decoded[item] = assigned.rows, assigned.capture.clipped

    def _without_outlier(self, row: int, assigned: AssignedCapture) -> AssignedCapture:
        """Fill the row again if one receiver alone puts the item far outside the training data."""
        if (mended := self.model.plan.without_outlier(self.tensors, row, assigned)) is None:
            return assigned
        self.model.plan.fill(self.tensors, row, mended)
        return mended


def _fail(item: Item, error: Exception) -> None:
    item.output = error.detach_traceback() if isinstance(error, JobError) else error
