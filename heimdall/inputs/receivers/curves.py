"""Compact piecewise-linear curves of a clock's wander and its uncertainty."""

from bisect import bisect_right
from dataclasses import dataclass
from typing import Final, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError

_TOLERANCE: Final = 0.05
"""Largest error allowed when a clock's curve is simplified, as a fraction of the total timing sigma.

An error of 5 % in a sigma changes the variance by about 10 %.
"""
_GROWTH: Final = 2**0.5
"""Growth factor for the spacing of the points at which a clock's curve is sampled.

Each point is this many times as far from the spline knot as the previous point. A clock's sigma grows with that
distance to the power of 1.5, and linear interpolation between such points is accurate to 1 %.
"""


@dataclass(frozen=True, slots=True)
class Curve:
    """A clock's deviation from its linear model, as a piecewise-linear function of time.

    Attributes:
        times_s: ascending times since the start of the calibration's validity, according to the linear model.
        wander_ns: the deviation, which is added to the linear model's error.
        sigma_ns: the standard deviation of the total error. It is infinite where the calibration is not valid.
    """

    times_s: tuple[float, ...]
    wander_ns: tuple[float, ...]
    sigma_ns: tuple[float, ...]

    def __post_init__(self) -> None:
        if not len(self.times_s) == len(self.wander_ns) == len(self.sigma_ns) > 1:
            raise CaptureError(
                "the three lists of the clock calibration differ in length; a spreadsheet may have truncated long cells"
            )
        finite = np.isfinite([self.times_s, self.wander_ns]).all()
        if not (finite and (np.diff(self.times_s) > 0).all() and (np.array(self.sigma_ns) >= 0).all()):
            raise CaptureError(
                "the clock calibration is not valid: its times must ascend, its wander must be finite, and its sigmas "
                "must not be negative"
            )

    @classmethod
    def through(
        cls,
        times_s: NDArray[np.float64],
        wander_ns: NDArray[np.float64],
        sigma_ns: NDArray[np.float64],
        least_ns: float,
    ) -> Self:
        """Simplify densely sampled wander and sigma to a curve with few points (Douglas-Peucker).

        The error is at most `_TOLERANCE` times the total timing sigma, hypot(least_ns, sigma_ns).
        """
        holds = np.isfinite(sigma_ns)
        kept = np.zeros(len(times_s), bool)
        edges = np.flatnonzero(holds[1:] != holds[:-1])
        kept[[0, -1, *edges, *(edges + 1)]] = True
        tolerance_ns = _TOLERANCE * np.hypot(least_ns, sigma_ns)
        series = wander_ns, np.hypot(least_ns, np.where(holds, sigma_ns, 0))
        while True:  # Douglas and Peucker's rule: split each line at the sample that it misses most.
            missed_ns = [np.abs(values - np.interp(times_s, times_s[kept], values[kept])) for values in series]
            misses = np.maximum(*missed_ns) / tolerance_ns
            worst = np.maximum.reduceat(misses, np.flatnonzero(kept))[np.cumsum(kept) - 1]
            if not (splits := (misses > 1) & (misses == worst)).any():
                return cls(*(tuple(values[kept].tolist()) for values in (times_s, wander_ns, sigma_ns)))
            kept |= splits

    def at(self, time_s: float) -> tuple[float, float]:
        """Interpolate the wander and its sigma at a time. Outside the curve, return the values at the nearer end."""
        late = min(max(bisect_right(self.times_s, time_s), 1), len(self.times_s) - 1)
        early = late - 1
        part = min(max((time_s - self.times_s[early]) / (self.times_s[late] - self.times_s[early]), 0.0), 1.0)
        wander_ns = self.wander_ns[early] + part * (self.wander_ns[late] - self.wander_ns[early])
        return wander_ns, self.sigma_ns[early] + part * (self.sigma_ns[late] - self.sigma_ns[early])


def sample_times(knots_s: NDArray[np.float64], nearest_s: float, reach_s: float) -> NDArray[np.float64]:
    """Return times at which to sample a curve: dense near the knots, and geometrically sparser away from them."""
    halves_s = np.concatenate([[reach_s], np.diff(knots_s) / 2, [reach_s]])
    samples = [knots_s, knots_s[:-1] + halves_s[1:-1], knots_s[[0, -1]] + [-reach_s, reach_s]]
    distance_s = nearest_s
    while distance_s < halves_s.max():
        samples += [knots_s[distance_s < halves_s[:-1]] - distance_s, knots_s[distance_s < halves_s[1:]] + distance_s]
        distance_s *= _GROWTH
    return np.unique(np.concatenate(samples))
