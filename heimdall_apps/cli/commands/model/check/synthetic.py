"""Generate synthetic recordings, such as silence, noise and tones, and run a model on them in batches."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Final

import numpy as np
from numpy.typing import NDArray
from shapely.geometry import box, shape

from heimdall.errors.jobs import JobError
from heimdall.inference.contract.document import ModelContract, Origin
from heimdall.inference.contract.inputs import LogMelInput, ReceiverIdsInput
from heimdall.inference.contract.receivers import slot_receivers
from heimdall.inference.features.arrival_columns import required_samples
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model, Outputs
from heimdall.inference.model.outputs import Estimates
from heimdall.inference.parsing.recording import JobDataset
from heimdall.wire.geo import Point, Receiver

KINDS: Final = ("silence", "noise", "tone", "loud noise")
TRANSMISSION: Final = "transmission"
"""Label of the synthetic signal that is common to all receivers, used to test time-of-arrival models."""
_SEED: Final = 20
_RATE_HZ: Final = 48_000.0
_FREQUENCY_HZ: Final = 145.5e6
_FULL_SCALE_DBM: Final = -60.0
_ANYWHERE: Final = (45.07, 7.69)
_RADIUS_DEG: Final = 0.2
_CLOCKS_NS: Final = (0.0, 1e6)
"""Smallest and largest standard deviation of the synthetic receivers' clock errors, in nanoseconds."""


@dataclass(frozen=True, slots=True)
class SyntheticRecording:
    """A synthetic recording and its name in the report."""

    label: str
    recording: JobDataset


def synthetic_recordings(contract: ModelContract, count: int) -> list[SyntheticRecording]:
    """Generate a deterministic list of test recordings of equal length.

    The list starts with every signal kind at the minimum and the maximum number of receivers. The remaining recordings
    have a random number of receivers.
    """
    kinds = KINDS if contract.timing is None else (TRANSMISSION, *KINDS)
    network = _network(contract)
    fewest = min(contract.receivers.min_present, len(network))
    rng = np.random.default_rng(_SEED)
    planned = [(kind, number) for number in sorted({fewest, len(network)}) for kind in kinds]
    others = cycle(KINDS[1:] if contract.timing is None else (TRANSMISSION,))
    while len(planned) < count:
        planned.append((next(others), int(rng.integers(fewest, len(network) + 1))))
    n_samples = _length(contract, network)
    return [_recording(contract, kind, _some(network, number, rng), n_samples, rng) for kind, number in planned[:count]]


def _length(contract: ModelContract, network: list[Receiver]) -> int:
    """Return the shortest recording length that the model accepts, assuming worst-case clock errors."""
    rate = _rate(contract)
    worst = [receiver.model_copy(update={"time_sigma_ns": _CLOCKS_NS[1]}) for receiver in network]
    timed = required_samples(contract.timing, rate, worst, _FREQUENCY_HZ) if contract.timing else 0
    return max(contract.samples_at(rate), timed)


def _recording(
    contract: ModelContract, kind: str, receivers: list[Receiver], n_samples: int, rng: np.random.Generator
) -> SyntheticRecording:
    rate, n_channels = _rate(contract), len(receivers)
    samples = _samples(kind, n_channels, n_samples, rng)
    recording = JobDataset(
        datatype=None,
        body=(samples,),
        channels=n_channels,
        ranges=((0, n_samples),),
        batch=False,
        sample_rate=rate,
        center_frequency_hz=_FREQUENCY_HZ,
        capture_time=None,
        receivers=tuple(receivers if contract.timing is None else _with_clocks(receivers, rng)),
    )
    return SyntheticRecording(f"{kind}, {n_channels} receiver{'s' if n_channels > 1 else ''}", recording)


def _with_clocks(receivers: list[Receiver], rng: np.random.Generator) -> list[Receiver]:
    """Give every synthetic receiver except one a clock uncertainty."""
    exact, widest_ns = _CLOCKS_NS
    sigmas_ns = 10 ** rng.uniform(0, np.log10(widest_ns), len(receivers))
    sigmas_ns[rng.integers(0, len(receivers))] = exact
    stated = zip(receivers, sigmas_ns.tolist(), strict=True)
    return [receiver.model_copy(update={"time_sigma_ns": sigma}) for receiver, sigma in stated]


def _samples(kind: str, n_channels: int, n_samples: int, rng: np.random.Generator) -> NDArray[np.complex64]:
    if kind == "silence":
        return np.zeros((n_channels, n_samples), np.complex64)
    noise = rng.normal(0, 1, (2, n_channels, n_samples))
    samples = (0.3 if kind == "loud noise" else 0.01) * (noise[0] + 1j * noise[1])
    if kind == "tone":
        # One transmitter, with a different level at each receiver.
        carrier = np.exp(2j * np.pi * rng.uniform(-0.4, 0.4) * np.arange(n_samples))
        samples += 10 ** rng.uniform(-2.5, -0.3, (n_channels, 1)) * carrier
    if kind == TRANSMISSION:
        sent = rng.normal(0, 1, (2, n_samples))
        samples += 10 ** rng.uniform(-1.8, -0.6, (n_channels, 1)) * (sent[0] + 1j * sent[1])
    return np.asarray(samples, dtype=np.complex64)


def _some(network: list[Receiver], number: int, rng: np.random.Generator) -> list[Receiver]:
    return [network[i] for i in sorted(rng.choice(len(network), number, replace=False).tolist())]


def _network(contract: ModelContract) -> list[Receiver]:
    """Return the receivers listed in the contract, or else a ring of synthetic receivers inside its area."""
    named = slot_receivers(contract.receivers)
    if named:
        return [receiver.model_copy(update={"full_scale_dbm": _FULL_SCALE_DBM}) for receiver in named]
    ids = _known_ids(contract)
    number = contract.capacity if ids is None else min(contract.capacity, len(ids))
    latitude, longitude, radius = _middle(contract)
    angles = 2 * np.pi * np.arange(number) / max(number, 1)
    return [
        Receiver(
            id=ids[i] if ids else f"rx{i}",
            geolocation=Point(coordinates=(longitude + radius * np.cos(angle), latitude + radius * np.sin(angle))),
            full_scale_dbm=_FULL_SCALE_DBM,
        )
        for i, angle in enumerate(angles.tolist())
    ]


def _known_ids(contract: ModelContract) -> list[str] | None:
    """Return the receiver IDs that the model accepts, or None if it accepts any ID.

    If the model contract has several tables of receiver IDs, an ID must appear in all of them.
    """
    tables = [bound.known for bound in contract.inputs.values() if isinstance(bound, ReceiverIdsInput)]
    known = [table for table in tables if table is not None]
    return [name for name in known[0] if all(name in table for table in known)] if known else None


def _middle(contract: ModelContract) -> tuple[float, float, float]:
    """Return the centre latitude, centre longitude and radius of the synthetic receiver ring, in degrees."""
    if contract.area is not None:
        area = shape(contract.area) if isinstance(contract.area, dict) else box(*contract.area)
        west, south, east, north = area.bounds
        return (south + north) / 2, (west + east) / 2, min(east - west, north - south) / 4
    origin = contract.position.origin
    if isinstance(origin, Origin):
        return origin.latitude, origin.longitude, _RADIUS_DEG
    return *_ANYWHERE, _RADIUS_DEG


def _rate(contract: ModelContract) -> float:
    nominal = (bound.sample_rate for bound in contract.inputs.values() if isinstance(bound, LogMelInput))
    return contract.sample_rate or next(nominal, _RATE_HZ)


@dataclass(frozen=True, slots=True)
class Batch:
    """The input tensors of several recordings that run through the model together.

    Attributes:
        labels: names of the items in the report.
        tensors: the model inputs, in canonical axis order.
        origins: origin of relative positions, per item.
        unheard: labels of the items in which no receiver has a signal, if the contract defines this.
    """

    labels: tuple[str, ...]
    tensors: Tensors
    origins: tuple[tuple[float, float] | None, ...]
    unheard: frozenset[str] = frozenset()

    def part(self, rows: Sequence[int]) -> Batch:
        """Return a new batch that contains only the given rows."""
        tensors = {name: tensor[list(rows)] for name, tensor in self.tensors.items()}
        labels, origins = tuple(self.labels[row] for row in rows), tuple(self.origins[row] for row in rows)
        return Batch(labels, tensors, origins, self.unheard)

    def __len__(self) -> int:
        return len(self.labels)


def batch_of(model: Model, recordings: Sequence[SyntheticRecording]) -> tuple[Batch, list[tuple[str, JobError]]]:
    """Compute the features of recordings of equal length.

    Returns:
        The batch, and the label and error of each recording that a worker would reject.
    """
    items, refused = [], []
    for synthetic in recordings:
        try:
            model.admission.check(synthetic.recording)
            items.append((synthetic.label, model.item(synthetic.recording, as_it_is=True)))
        except JobError as error:
            refused.append((synthetic.label, error))
    longest = max((item.capture.samples.shape[1] for _, item in items), default=model.contract.required_samples)
    tensors = model.plan.allocate(len(items), longest)
    computed = []
    for row, (label, item) in enumerate(items):
        try:
            model.plan.fill(tensors, row, item)
            computed.append(row)
        except JobError as error:
            refused.append((label, error))
    labels, origins = tuple(label for label, _ in items), tuple(item.rows.origin for _, item in items)
    unheard = frozenset(label for label, item in items if not item.rows.used)
    return Batch(labels, tensors, origins, unheard).part(computed), refused


def run_batch(model: Model, batch: Batch, limit: int | None = None) -> tuple[Outputs, Estimates]:
    """Run the model on a batch, at most `limit` items at a time, and return the raw outputs and the fixes.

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
            return f"{float(f'{value / size:.3g}'):,g} {unit}"
    return f"{value / 1e-3:.2g} mm"
