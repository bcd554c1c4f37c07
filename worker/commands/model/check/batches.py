"""Run a model on synthetic recordings, as a worker would."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from heimdall.job_errors import JobError
from heimdall.model.features import Tensors
from heimdall.model.model import Model, Outputs
from heimdall.model.outputs import Estimates
from worker.commands.model.check.trials import TrialRecording


@dataclass(frozen=True, slots=True)
class Batch:
    """Items that run together.

    Attributes:
        labels: names of the items in the report.
        tensors: in canonical axis order.
        origins: origin of relative positions, per item.
        unheard: labels of the items in which no receiver has a signal, if the contract defines this.
    """

    labels: tuple[str, ...]
    tensors: Tensors
    origins: tuple[tuple[float, float] | None, ...]
    unheard: frozenset[str] = frozenset()

    def part(self, rows: Sequence[int]) -> "Batch":
        """A batch of some of the items."""
        tensors = {name: tensor[list(rows)] for name, tensor in self.tensors.items()}
        labels, origins = tuple(self.labels[row] for row in rows), tuple(self.origins[row] for row in rows)
        return Batch(labels, tensors, origins, self.unheard)

    def __len__(self) -> int:
        return len(self.labels)


def batch_of(model: Model, recordings: Sequence[TrialRecording]) -> tuple[Batch, list[tuple[str, JobError]]]:
    """Compute the features of recordings of equal length. Returns them, and those that a worker would refuse."""
    items, refused = [], []
    for trial in recordings:
        try:
            model.admission.check(trial.recording)
            items.append((trial.label, model.seat(trial.recording)))
        except JobError as error:
            refused.append((trial.label, error))
    longest = max((item.capture.samples.shape[1] for _, item in items), default=model.contract.required_samples)
    tensors = model.plan.allocate(len(items), longest)
    computed = []
    for row, (label, item) in enumerate(items):
        try:
            model.plan.fill(tensors, row, item)
            computed.append(row)
        except JobError as error:
            refused.append((label, error))
    labels, origins = tuple(label for label, _ in items), tuple(item.seats.origin for _, item in items)
    unheard = frozenset(label for label, item in items if not item.seats.hearing)
    return Batch(labels, tensors, origins, unheard).part(computed), refused


def run_batch(model: Model, batch: Batch, limit: int | None = None) -> tuple[Outputs, Estimates]:
    """Run a batch, in runs of up to `limit` items, and read its outputs.

    Raises:
        RuntimeError: the graph failed.
        ValueError: the outputs cannot be read as positions.
    """
    size = limit or len(batch)
    rows = range(len(batch))
    runs = [model.run(batch.part(rows[start : start + size]).tensors) for start in range(0, len(batch), size)]
    outputs = {name: np.concatenate([run[name] for run in runs]) for name in runs[0]}
    return outputs, model.read(outputs, batch.origins)


def metres(value: float) -> str:
    """Format a length: `12 km`, `340 m`, `0.2 mm`."""
    for unit, size in (("km", 1e3), ("m", 1.0), ("cm", 1e-2)):
        if abs(value) >= size:
            return f"{value / size:.3g} {unit}"
    return f"{value / 1e-3:.2g} mm"
