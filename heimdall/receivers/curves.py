"""A clock's wander and its sigma as points that are joined by straight lines, and as few of them as will do. Pure."""

from bisect import bisect_right
from dataclasses import dataclass
from typing import Final, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError

_TOLERANCE: Final = 0.05
"""By how much of a job's sigma the lines may miss the wander or its sigma. It changes a variance by a tenth at most."""
_GROWTH: Final = 2**0.5
"""Of the distances of samples from a knot. A line between two such samples misses a sigma ∝ t^1.5 by 1 %."""


@dataclass(frozen=True, slots=True)
class Curve:
    """What a straight line leaves of a clock.

    Attributes:
        times_s: ascending, by the clock's line, after the first time for which the calibration holds.
        wander_ns: to be added to the line.
        sigma_ns: standard deviation of that sum; infinite where the calibration does not hold.
    """

    times_s: tuple[float, ...]
    wander_ns: tuple[float, ...]
    sigma_ns: tuple[float, ...]

    def __post_init__(self) -> None:
        if not len(self.times_s) == len(self.wander_ns) == len(self.sigma_ns) > 1:
            raise CaptureError("the clock's three lists differ in length, as when a spreadsheet has cut long cells")
        finite = np.isfinite([self.times_s, self.wander_ns]).all()
        if not (finite and (np.diff(self.times_s) > 0).all() and (np.array(self.sigma_ns) >= 0).all()):
            raise CaptureError("the clock's times must ascend, its wander must be finite, and no sigma be negative")

    @classmethod
    def through(
        cls,
        times_s: NDArray[np.float64],
        wander_ns: NDArray[np.float64],
        sigma_ns: NDArray[np.float64],
        least_ns: float,
    ) -> Self:
        """The curve through few of these samples, within a small part of a job's sigma, which includes `least_ns`."""
        holds = np.isfinite(sigma_ns)
        kept = np.zeros(len(times_s), bool)
        edges = np.flatnonzero(holds[1:] != holds[:-1])
        kept[[0, -1, *edges, *(edges + 1)]] = True
        tolerance_ns = _TOLERANCE * np.hypot(least_ns, sigma_ns)
        series = wander_ns, np.hypot(least_ns, np.where(holds, sigma_ns, 0))
        while True:  # Douglas and Peucker's rule: split each line at the sample that it misses most.
            missed_ns = [np.abs(one - np.interp(times_s, times_s[kept], one[kept])) for one in series]
            misses = np.maximum(*missed_ns) / tolerance_ns
            worst = np.maximum.reduceat(misses, np.flatnonzero(kept))[np.cumsum(kept) - 1]
            if not (splits := (misses > 1) & (misses == worst)).any():
                return cls(*(tuple(one[kept].tolist()) for one in (times_s, wander_ns, sigma_ns)))
            kept |= splits

    def at(self, time_s: float) -> tuple[float, float]:
        """Wander and sigma at a time; beyond the ends, those of the end."""
        late = min(max(bisect_right(self.times_s, time_s), 1), len(self.times_s) - 1)
        early = late - 1
        part = min(max((time_s - self.times_s[early]) / (self.times_s[late] - self.times_s[early]), 0.0), 1.0)
        wander_ns = self.wander_ns[early] + part * (self.wander_ns[late] - self.wander_ns[early])
        return wander_ns, self.sigma_ns[early] + part * (self.sigma_ns[late] - self.sigma_ns[early])


def sample_times(knots_s: NDArray[np.float64], nearest_s: float, reach_s: float) -> NDArray[np.float64]:
    """Times at which to sample a curve: densely at the knots, and ever more sparsely between and beyond them."""
    halves_s = np.concatenate([[reach_s], np.diff(knots_s) / 2, [reach_s]])
    samples = [knots_s, knots_s[:-1] + halves_s[1:-1], knots_s[[0, -1]] + [-reach_s, reach_s]]
    distance_s = nearest_s
    while distance_s < halves_s.max():
        samples += [knots_s[distance_s < halves_s[:-1]] - distance_s, knots_s[distance_s < halves_s[1:]] + distance_s]
        distance_s *= _GROWTH
    return np.unique(np.concatenate(samples))
