"""Correct the delay drift caused by sample-clock offset or Doppler. The drift rate is called "stretch".

Suppose a receiver sees a signal of frequency f too low by Δ. If the cause is motion, or a crystal that also drives the
sampling, its lag grows by Δ/f per second. A local-oscillator offset alone causes no drift. The slope of the lags over
time tells which case applies. Lags are then extrapolated back to the first sample, to which timestamps refer.

See "Sample-clock offset and Doppler" in docs/methods.md.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.arrival.bins import TINY, Floats, chi2_about_mean, largest
from heimdall.numerics.arrival.searching.measurement.delays import Delays
from heimdall.numerics.arrival.searching.measurement.segments import combined
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

_PRIOR_ODDS: Final = 0.5
"""Prior odds that a receiver's frequency offset is accompanied by a drift in its delay.

The odds are below 1 because many TDOA receivers lock their sample clock to GNSS, but not their tuner. Their frequency
offset then causes no drift.
"""
_FASTEST: Final = 1.2e-6
"""Largest rate at which motion can change a delay: an airliner's 350 m/s divided by the speed of light."""
_SURE: Final = 30.0
"""Magnitude at which log odds are clipped, because they already amount to certainty."""


class Slopes(NamedTuple):
    """The drift rate of each receiver's lag, in seconds per second, and the inverse variance of that rate."""

    slope: Floats
    weight: Floats

    @staticmethod
    def of(parts: Sequence[Delays]) -> Slopes:
        """Estimate the drift rates from the per-block lags of one or more measurements."""
        if len(parts) == 1:
            return lag_slopes(*parts[0].blocks)
        time_s = np.concatenate([part.blocks.time_s for part in parts])
        weight = np.concatenate([part.blocks.weight for part in parts], axis=-1)
        score = np.concatenate(
            [part.blocks.score + part.blocks.weight * (part.lag_s - part.lag_s[0])[:, None] for part in parts], axis=-1
        )
        return lag_slopes(time_s, weight, score)

    def misfit(self, expected: Floats | float) -> float:
        """Return the χ² of the measured drift rates against the expected ones, ignoring a common offset."""
        return chi2_about_mean(self.slope - expected, self.weight)

    def share(self, expected: Floats) -> tuple[float, float]:
        """Return the factor that best scales the expected drift rates to the measured ones, and its sigma."""
        centred = expected - self.weight @ expected / self.weight.sum()
        information = float(self.weight @ np.square(centred)) + TINY
        share = float(self.weight @ (centred * self.slope)) / information
        return share, math.sqrt(max(self.misfit(share * expected) / (len(expected) - 2), 1.0) / information)

    def chance(self, stretched: Floats, steady: Floats | float) -> float:
        """Return the probability that the delays drift at the rates `stretched` rather than at the rates `steady`.

        If the measured rates fit neither hypothesis, as happens with fading, they are given less weight.
        """
        misfits = self.misfit(stretched), self.misfit(steady)
        odds = (misfits[1] - misfits[0]) / (2 * max(min(misfits) / (len(stretched) - 1), 1.0)) + math.log(_PRIOR_ODDS)
        return 1 / (1 + math.exp(-min(max(odds, -_SURE), _SURE)))


def lag_slopes(time_s: Floats, weight: Floats, score: Floats) -> Slopes:
    """Fit a line to each receiver's lags over time. The arguments are as in `BlockLags`."""
    weight, score = weight + TINY, score.copy()
    # The reference has no lag against itself. It is taken to be as good as the best other receiver.
    weight[0], score[0] = weight[1:].max(axis=0), 0.0
    total = weight.sum(axis=-1)
    middle_s = weight @ time_s / total
    lever_s, lag_s = time_s - middle_s[:, None], score / weight - (score.sum(axis=-1) / total)[:, None]
    information = np.vecdot(weight * lever_s, lever_s) + TINY
    slope = np.vecdot(weight * lever_s, lag_s) / information
    rest_s = lag_s - slope[:, None] * lever_s
    scatter = np.maximum(np.vecdot(weight * rest_s, rest_s) / max(len(time_s) - 2, 1), 1.0)
    scatter[0] = scatter[1:].min()
    return Slopes(slope, information / scatter)


def at_first_sample(parts: Sequence[Delays], stretch: Floats, resampled: Floats, *, may_fly: bool) -> Delays:
    """Extrapolate lags to the time of the first sample, and combine the measurements.

    The correction is weighted by the probability that the lags drift. Its uncertainty is added to their variances.

    Args:
        parts: measurements of one transmitter.
        stretch: the drift rate that each receiver's frequency offset would cause.
        resampled: the drift rates that were removed by resampling before the measurement.
        may_fly: whether the transmitter's motion may be the cause.
    """
    slopes = Slopes.of(parts)
    chance = slopes.chance(stretch - resampled, -resampled)
    left = chance * stretch - resampled
    # Remove the variance that was added for drift, to the extent that the correction explains the drift.
    drifts = any(largest(part.drift_s2) for part in parts)
    explained = max(1 - slopes.misfit(left) / (slopes.misfit(0.0) + TINY), 0.0) if drifts else 0.0
    moved = []
    for delays in parts:
        weight = delays.blocks.weight[1:].sum(axis=0) + TINY
        time_s = sum((weight * delays.blocks.time_s).tolist()) / sum(weight.tolist())
        added_s2 = chance * (1 - chance) * time_s**2 * stretch * stretch
        if may_fly:  # Make the ellipse cover the distance travelled since the first sample.
            added_s2 += chance * np.square(np.clip(stretch, -_FASTEST, _FASTEST) * time_s).sum() / FEWEST_RECEIVERS
        bias_s2 = delays.bias_s2 - explained * delays.drift_s2 + added_s2
        moved.append(replace(delays, lag_s=delays.lag_s - left * time_s, bias_s2=bias_s2))
    return combined(moved)
