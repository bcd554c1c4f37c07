"""Auxiliary measurements that the quality checks of a fix need, beyond the graph's inputs.

Like the inputs, they are tensors with one row per item. They therefore travel with an item through its batch and into
the cache, where the IQ is no longer available.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.signal_statistics import CURRENT, STATISTICS, over_receivers, signal_figures
from heimdall.model.contract.checks import Check, Statistics
from heimdall.model.contract.document import ModelContract
from heimdall.model.receiver_columns import ItemArrivals
from heimdall.model.receiver_rows import ItemGroup

HEARD: Final = "heimdall.heard"
"""Name of the (batch, receiver) tensor that is 1 where a receiver detected the transmission.

For models without times of arrival, it is 1 unless the receiver is known to have no signal.
"""
UNFAMILIARITY: Final = "heimdall.unfamiliarity"
"""Name of the (batch, 1) tensor with each job's squared Mahalanobis distance from the training data."""
OUTLIER: Final = "heimdall.outlier"
"""Name of the (batch, 2) tensor with the row of the one receiver that makes a job unfamiliar, and the job's
unfamiliarity without it. It is -1 if there is no such receiver.
"""
ARRIVALS: Final = "heimdall.arrivals"
"""Name of the (batch, 3, receiver) tensor with each arrival's coherence, time and frequency offset, or NaN."""
ARRIVAL_FIGURES: Final = ("arrival_coherence", "arrival_ns", "arrival_offset_hz")
SIGNAL: Final = "heimdall.signal"
"""Name of the (batch, 6) tensor that describes the measured signal. It is NaN for a job without IQ.

The columns are the lower and upper band edge, the start, the duration, an index into `SIGNAL_SOURCES`, and a `Company`
value that indicates a second transmitter.
"""
SIGNAL_SOURCES: Final = ("found", "stated", "contract")
FAULTS: Final = "heimdall.faults"
"""Name of the (batch, 3, receiver) tensor of recording faults.

Row 0 holds each receiver's `Fault` flags. If its lag jumps, row 1 holds the size of the jump in samples and row 2 its
time in seconds. With `Fault.CLOCK_OFFSET`, row 2 holds the offset instead, and for a looped signal its period. Unused
entries are 0.
"""
SHRINKAGE: Final = 0.02
"""Shrinkage of the covariance matrix that the out-of-distribution check uses.

The correlations between signal statistics are reduced by this fraction, because estimates from few jobs are noisy.
"""
_STANDS_OUT: Final = 2.0
"""A receiver stands out if the job is this many times more unfamiliar with it, whichever other one is left out."""
_FEWEST_FOR_OUTLIER: Final = 3
_DIGITS: Final = 6

Floats = NDArray[np.float64]


class Measures:
    """Computes the auxiliary tensors that the quality checks and the result need."""

    def __init__(self, contract: ModelContract) -> None:
        self._check = next((check for check in contract.checks if check.statistics), None)
        statistics = self._check.statistics if self._check else None
        self._familiarity = None if statistics is None else Familiarity(statistics)
        self._layout: dict[str, tuple[tuple[int, ...], float, type]] = {}
        if contract.checks or contract.needs_arrivals:
            self._layout[HEARD] = (contract.capacity,), 0.0, np.float32
        if statistics is not None:
            self._layout[UNFAMILIARITY] = (1,), 0.0, np.float32
            self._layout[OUTLIER] = (2,), -1.0, np.float32
        if contract.needs_arrivals:
            self._layout[ARRIVALS] = (len(ARRIVAL_FIGURES), contract.capacity), np.nan, np.float64
            self._layout[SIGNAL] = (6,), np.nan, np.float64
            self._layout[FAULTS] = (3, contract.capacity), 0.0, np.float32
        self.names = tuple(self._layout)
        """Names of the tensors."""

    def allocate(self, n_items: int) -> dict[str, NDArray[np.generic]]:
        """Allocate the tensors for n items."""
        return {name: np.full((n_items, *shape), fill, dtype) for name, (shape, fill, dtype) in self._layout.items()}

    def fill(
        self,
        tensors: Mapping[str, NDArray[np.generic]],
        first: int,
        group: ItemGroup,
        arrivals: Sequence[ItemArrivals] | None,
    ) -> None:
        """Write the measurements of a group of items into the tensors, starting at batch index `first`.

        `arrivals` has one entry per item, or is None if the model does not use times of arrival.
        """
        if not self.names:
            return
        for index, (item, samples) in enumerate(zip(group.items, group.samples, strict=True)):
            row = {name: tensors[name][first + index] for name in self.names}
            if arrivals is None:
                row[HEARD][group.rows] = 1.0
            else:
                _write_arrivals(row, group.rows, arrivals[index])
            if item.rows.silent:
                row[HEARD][group.silent_rows(item)] = 0.0
            if self._familiarity is not None and self._check is not None:
                figures = signal_figures(samples)
                row[UNFAMILIARITY][:] = unfamiliarity = self._familiarity(over_receivers(figures))
                if self._check.raised(unfamiliarity) and (found := self._familiarity.outlier(figures)):
                    row[OUTLIER][:] = group.rows[found[0]], found[1]


def _write_arrivals(row: Mapping[str, NDArray[np.generic]], rows: NDArray[np.intp], arrivals: ItemArrivals) -> None:
    columns, found = arrivals
    row[HEARD][rows] = columns["arrival_heard"]
    for target, name in zip(row[ARRIVALS], ARRIVAL_FIGURES, strict=True):
        target[rows] = columns.get(name, np.nan)
    if found is not None:
        signal = found.signal
        where = (*signal.band_hz, signal.start_s, signal.duration_s, SIGNAL_SOURCES.index(signal.source))
        row[SIGNAL][:] = (*where, found.second_transmitter)
        for index, fault in found.faults.items():
            row[FAULTS][0, rows[index]] = fault
        for index, late_s in found.late_s.items():
            row[FAULTS][2, rows[index]] = late_s
        if found.period_s:
            row[FAULTS][2, rows] = found.period_s
        if found.jump:
            row[FAULTS][1:, rows[found.jump.row]] = found.jump.samples, found.jump.at_s


class Familiarity:
    """Scores how far a job's signal statistics are from those of the training data."""

    def __init__(self, statistics: Statistics) -> None:
        self._chosen = [STATISTICS.index(name) for name in statistics.names]
        self._mean = np.array(statistics.mean)
        self._precision = np.array(statistics.precision)

    def __call__(self, values: Floats) -> float:
        """Return the squared Mahalanobis distance of a job's statistics, given in the order of `STATISTICS`."""
        off = values[self._chosen] - self._mean
        return float(off @ self._precision @ off)

    def outlier(self, figures: Floats) -> tuple[int, float] | None:
        """Return the index of the receiver that stands out, if one does, and the job's unfamiliarity without it."""
        count = len(figures)
        if count < _FEWEST_FOR_OUTLIER:
            return None
        others = np.nonzero(~np.eye(count, dtype=bool))[1].reshape(count, count - 1)
        off = over_receivers(figures[others])[:, self._chosen] - self._mean
        without = ((off @ self._precision) * off).sum(axis=1)
        best, second = np.argsort(without)[:2].tolist()
        with_it = min(without[second], self(over_receivers(figures)))
        return (best, float(without[best])) if with_it > _STANDS_OUT * without[best] else None


def fit(trained: Floats, held_out: Floats, false_alarm: float) -> Check:
    """Fit the out-of-distribution check, which sets the `unfamiliar` flag, to the signal statistics of jobs.

    Args:
        trained: statistics of in-distribution jobs, shape (n, len(STATISTICS)).
        held_out: statistics of further such jobs. They set the threshold, since a χ² quantile would be far off.
        false_alarm: the fraction of in-distribution jobs that may be flagged.

    Raises:
        ValueError: there are too few jobs for the statistics or the threshold.
    """
    if len(trained) <= 2 * len(CURRENT) or len(held_out) * false_alarm < 1:
        raise ValueError(
            f"too few jobs: give more recordings. The statistics need more than {2 * len(CURRENT)} jobs, but got "
            f"{len(trained)}. The threshold needs at least {np.ceil(1 / false_alarm):.0f} further jobs, but got "
            f"{len(held_out)}"
        )
    spread = dict(zip(STATISTICS, trained.std(axis=0), strict=True))
    names = [name for name in CURRENT if spread[name] > 0]
    chosen = [STATISTICS.index(name) for name in names]
    covariance = np.cov(trained[:, chosen].T)
    shrunk = (1 - SHRINKAGE) * covariance + SHRINKAGE * np.diag(np.diag(covariance))
    statistics = Statistics(
        names=names,
        mean=_rounded(trained[:, chosen].mean(axis=0)),
        precision=[_rounded(row) for row in _inverse(shrunk)],
    )
    distances = np.array([Familiarity(statistics)(row) for row in held_out])
    above = float(np.quantile(distances, 1 - false_alarm))
    return Check(flag="unfamiliar", statistics=statistics, above=round(above, 3), false_alarm=false_alarm)


def _inverse(covariance: Floats) -> Floats:
    inverse = np.linalg.inv(covariance)
    return np.asarray((inverse + inverse.T) / 2, dtype=np.float64)


def _rounded(row: Floats) -> list[float]:
    return [float(f"{value:.{_DIGITS}g}") for value in row]
