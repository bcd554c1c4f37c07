"""What was measured of an item beside the graph's inputs, for the checks and the result of its fix.

The measurements travel with an item through its batch and into the cache, where the IQ is no longer available. For that
they are packed into tensors with one row per item. Only this module knows their layout.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.arrival_columns import ArrivalMeasurement, Columns
from heimdall.inference.features.stated_arrivals import STATED_DELAY
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.measurement.fading import Company
from heimdall.numerics.arrival.searching.measurement.segments import Jump

Packed = Mapping[str, NDArray[np.generic]]
Rows = NDArray[np.intp]
"""The occupied rows of the tensors' receiver axis. The record's lists have one entry for each."""

_RECEIVERS: Final = "heimdall.receivers"
_HEARD, _COHERENCE, _DELAY_NS, _OFFSET_HZ, _SIGMA_NS, _FAULTS, _LATE_S = _FIGURES = range(7)
_SIGNAL: Final = "heimdall.signal"
_SIGNAL_FIGURES: Final = 10
_SOURCES: Final = ("found", "stated", "contract")
_FAMILIARITY: Final = "heimdall.familiarity"
_LEVELS: Final = "heimdall.levels"


class MeasuredSignal(NamedTuple):
    """The part of a recording in which the times of arrival were measured.

    Attributes:
        source: where the band comes from: `found`, `stated` or `contract`.
        company: whether there seems to be a second transmitter.
        period_s: the period of a looped signal, or 0.
        jump: where a receiver lost samples, if one did.
    """

    band_hz: tuple[float, float]
    start_s: float
    duration_s: float
    source: str
    company: Company = Company.NONE
    period_s: float = 0.0
    jump: Jump | None = None


class Unfamiliarity(NamedTuple):
    """An item's squared Mahalanobis distance from the training data.

    Attributes:
        outlier: the index of the one receiver that stands out, if any.
        without_outlier: the distance without that receiver.
    """

    score: float
    outlier: int | None = None
    without_outlier: float = math.nan


class ChannelLevel(NamedTuple):
    """The mean power of one of the job's channels, in the unit of the contract's `level`, and its SNR."""

    channel: int
    level_db: float
    snr_db: float


class Measurements(NamedTuple):
    """The measurements of one item. A figure that was not measured is NaN.

    Attributes:
        heard: whether each receiver detects the transmission. Without times of arrival, all do that have a signal.
        sigma_ns: the standard deviation of each time of arrival, due to noise, multipath and the clock.
        faults: the faults of the recordings that have any, by receiver index.
        late_s: how late the signal is at each receiver that has `Fault.CLOCK_OFFSET`.
        signal: None for a job without IQ.
    """

    heard: list[bool]
    coherence: list[float]
    delay_ns: list[float]
    offset_hz: list[float]
    sigma_ns: list[float]
    faults: dict[int, Fault]
    late_s: dict[int, float]
    signal: MeasuredSignal | None = None
    unfamiliarity: Unfamiliarity | None = None

    @classmethod
    def unpack(cls, row: Packed, rows: Rows) -> Self | None:
        """Read one item's row of the tensors. Return None for a model that needs no measurements."""
        if _RECEIVERS not in row:
            return None
        heard, coherence, delay_ns, offset_hz, sigma_ns, flags, late_s = row[_RECEIVERS].take(rows, axis=1).tolist()
        faults = {index: Fault(int(flag)) for index, flag in enumerate(flags) if flag > 0}
        return cls(
            list(map(bool, heard)),
            coherence,
            delay_ns,
            offset_hz,
            sigma_ns,
            faults,
            {index: late_s[index] for index, fault in faults.items() if Fault.CLOCK_OFFSET in fault},
            _signal(row[_SIGNAL].tolist()) if _SIGNAL in row else None,
            unfamiliarity_in(row),
        )

    def having(self, fault: Fault) -> list[int]:
        """Return the indices of the receivers with a fault."""
        return [index for index, faults in self.faults.items() if fault in faults]


def packed_shapes(contract: ModelContract) -> dict[str, tuple[int, ...]]:
    """Return the name and the shape of each tensor's row. The tensors are float64, and begin as NaN."""
    shapes: dict[str, tuple[int, ...]] = {}
    if contract.checks or contract.needs_arrivals:
        shapes[_RECEIVERS] = len(_FIGURES), contract.capacity
    if contract.needs_arrivals:
        shapes[_SIGNAL] = (_SIGNAL_FIGURES,)
    if any(check.statistics for check in contract.checks):
        shapes[_FAMILIARITY] = (len(Unfamiliarity._fields),)
    if contract.measures_signals or _FAMILIARITY in shapes:
        shapes[_LEVELS] = contract.capacity, len(ChannelLevel._fields)
    return shapes


def pack_heard(tensors: Packed, items: slice | int, rows: Rows, *, heard: bool) -> None:
    """Note whether these receivers have a signal."""
    tensors[_RECEIVERS][items, _HEARD, rows] = heard


def pack_arrivals(tensors: Packed, items: slice, rows: Rows, columns: Columns) -> None:
    """Write the times of arrival of several items, given as feature columns of the shape (items, receivers)."""
    figures = np.full((len(columns["arrival_ns"]), len(_FIGURES), len(rows)), np.nan)
    figures[:, _HEARD] = columns["arrival_heard"]
    figures[:, _DELAY_NS] = columns.get(STATED_DELAY, columns["arrival_ns"])
    # A spectral tilt shows an echo, which delays the arrival by about as much.
    measured_ns = np.maximum(columns["arrival_sigma_ns"], np.abs(columns["arrival_tilt_ns"]))
    figures[:, _SIGMA_NS] = np.hypot(measured_ns, columns["time_sigma_ns"])
    if STATED_DELAY not in columns:
        figures[:, _COHERENCE], figures[:, _OFFSET_HZ] = columns["arrival_coherence"], columns["arrival_offset_hz"]
    tensors[_RECEIVERS][items, :, rows] = figures


def pack_signal(tensors: Packed, item: int, rows: Rows, measurement: ArrivalMeasurement) -> None:
    """Write what else was found in an item's IQ. Call it after `pack_arrivals`."""
    signal, found, jump = measurement.signal, measurement.found, measurement.found.jump
    tensors[_SIGNAL][item] = (
        *signal.band_hz,
        signal.start_s,
        signal.duration_s,
        _SOURCES.index(signal.source),
        found.second_transmitter,
        found.period_s,
        *((jump.row, jump.samples, jump.at_s) if jump else (np.nan,) * 3),
    )
    for index, fault in found.faults.items():
        tensors[_RECEIVERS][item, _FAULTS, rows[index]] = fault
    for index, late_s in found.late_s.items():
        tensors[_RECEIVERS][item, _LATE_S, rows[index]] = late_s


def pack_unfamiliarity(tensors: Packed, item: int, found: Unfamiliarity) -> None:
    """Write an item's distance from the training data."""
    tensors[_FAMILIARITY][item] = found.score, np.nan if found.outlier is None else found.outlier, found.without_outlier


def unfamiliarity_in(row: Packed) -> Unfamiliarity | None:
    """Read an item's distance from the training data. Return None if the model has no such check."""
    if _FAMILIARITY not in row:
        return None
    score, outlier, without_outlier = row[_FAMILIARITY].tolist()
    return Unfamiliarity(score, None if math.isnan(outlier) else int(outlier), without_outlier)


def pack_levels(
    tensors: Packed, item: int, channels: NDArray[np.intp], level_db: NDArray[np.float64], snr_db: NDArray[np.float64]
) -> None:
    """Write the level and the SNR of the channels that the model is given."""
    tensors[_LEVELS][item, : len(channels)] = np.transpose([channels, level_db, snr_db])


def pack_left_out_level(tensors: Packed, item: int, level: ChannelLevel) -> None:
    """Write the level of one channel that was measured and then left out. That has freed the last entry."""
    tensors[_LEVELS][item, -1] = level


def levels_in(row: Packed) -> list[ChannelLevel]:
    """Read an item's levels, in the order of its channels. There are none if the model's features measure none."""
    if _LEVELS not in row:
        return []
    entries = row[_LEVELS].tolist()
    return sorted(ChannelLevel(int(channel), *figures) for channel, *figures in entries if not math.isnan(channel))


def _signal(figures: list[float]) -> MeasuredSignal | None:
    low_hz, high_hz, start_s, duration_s, source, company, period_s, jump_row, jump_samples, jump_at_s = figures
    if math.isnan(low_hz):
        return None
    jump = None if math.isnan(jump_row) else Jump(row=int(jump_row), samples=jump_samples, at_s=jump_at_s)
    return MeasuredSignal(
        (low_hz, high_hz), start_s, duration_s, _SOURCES[int(source)], Company(int(company)), period_s, jump
    )
