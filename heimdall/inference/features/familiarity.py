"""The out-of-distribution check: how far a job's signal statistics are from those of the training data."""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.checks import Check, Statistics
from heimdall.inference.features.measurements import Unfamiliarity
from heimdall.numerics.signal.signal_statistics import CURRENT, STATISTICS, over_receivers

SHRINKAGE: Final = 0.02
"""Shrinkage of the covariance matrix that the out-of-distribution check uses.

The correlations between signal statistics are reduced by this fraction, because estimates from few jobs are noisy.
"""
_STANDS_OUT: Final = 2.0
"""A receiver stands out if the job is this many times more unfamiliar with it, whichever other one is left out."""
_FAR_OUTSIDE: Final = 1000.0
"""Multiple of the check's limit above which a model's answer may mean nothing.

With the example models, noise alone scores over 3,000 times the limit. So does a signal that starts late, and is
located as well as any, so `heimdall.inference.misleading` decides.
"""
_FEWEST_FOR_OUTLIER: Final = 3
_DIGITS: Final = 6

Floats = NDArray[np.float64]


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

    def of_figures(self, figures: Floats, check: Check) -> Unfamiliarity:
        """Score one item by its `signal_figures`. If it fails the check, look for a receiver that stands out."""
        score = self(over_receivers(figures))
        outlier = self.outlier(figures) if check.raised(score) else None
        return Unfamiliarity(score, *outlier) if outlier else Unfamiliarity(score)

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


def is_far_outside(check: Check, score: float) -> bool:
    """Return whether a job is so unlike the training data that the model's answer may mean nothing."""
    return check.above is not None and score > _FAR_OUTSIDE * check.above > 0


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
