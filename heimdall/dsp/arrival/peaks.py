"""The peaks of a correlation.

If a signal has two parts whose frequencies differ by D, its correlation has peaks at intervals of 1/D, which are almost
equally high. Their heights can only be compared after each has been refined, and with enough noise, the highest one may
not be the right one.
"""

from dataclasses import dataclass
from typing import Final, Self

import numpy as np
import numpy.typing as npt

from heimdall.dsp.arrival.bins import TINY, BandBins, Floats

_RIVAL: Final = 0.5
"""Least height of a peak that is refined, relative to the highest value found."""


@dataclass(frozen=True, eq=False, slots=True)
class Peaks:
    """The highest peaks of R correlations, P in total.

    Attributes:
        row: the correlation that each belongs to (P,).
        lag_s: its lag (P,).
        power: its squared magnitude (P,).
        highest: index of the highest peak of each correlation (R,).
    """

    row: npt.NDArray[np.intp]
    lag_s: Floats
    power: Floats
    highest: npt.NDArray[np.intp]

    @classmethod
    def of(cls, bins: BandBins, sums: npt.NDArray[np.complex64], found: Floats, lags_s: Floats, step_s: float) -> Self:
        """Refine the local maxima of a search.

        Args:
            bins: what the sums are made of.
            sums: cross-spectra, complex64 (R, J).
            found: magnitude at the lags searched (R, L).
            lags_s: these lags (L,).
            step_s: limit of a refining step.
        """
        local = found >= _RIVAL * found.max(axis=-1, keepdims=True)
        local[:, 1:] &= found[:, 1:] >= found[:, :-1]
        local[:, :-1] &= found[:, :-1] >= found[:, 1:]
        local[:, 0] |= ~local.any(axis=-1)  # A correlation that has overflowed has no maximum.
        row, column = np.nonzero(local)
        # As matrices of one row each, so that the last bits do not depend on the number of peaks.
        lag_s, total = (one[:, 0] for one in bins.peak(sums[row, None], lags_s[column, None], step_s))
        power = np.square(np.abs(total))
        order, highest = np.argsort(power, kind="stable"), np.empty(len(sums), np.intp)
        highest[row[order]] = order  # Of several values for one row, the last remains.
        return cls(row, lag_s, power, highest)

    def ambiguity_s2(self, noise: Floats) -> Floats:
        """Variance of each correlation's lag (R,) because another of its peaks may be the right one.

        The likelihood of a lag is exp(|sum|²/2v), where v is the variance of the sum's real part.

        Args:
            noise: v of each correlation (R,).
        """
        first = self.highest[self.row]
        likelihood = np.exp((self.power - self.power[first]) / (2 * np.maximum(noise, TINY))[self.row])
        squares = likelihood * np.square(self.lag_s - self.lag_s[first])
        count = len(self.highest)
        return np.bincount(self.row, squares, count) / np.bincount(self.row, likelihood, count)
