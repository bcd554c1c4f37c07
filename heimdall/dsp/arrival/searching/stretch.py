"""Whether a frequency offset has also stretched the time, as one crystal for tuner and sampling does, or motion.

A receiver that has the signal at f too low by Δ then gains a lag of Δ/f per second. Time stamps belong to the first
sample, but lags are measured later. If only the tuner is off, they stay. The lags' slopes over time tell which holds.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats, chi2_about_mean, largest
from heimdall.dsp.arrival.searching.delays import Delays
from heimdall.dsp.arrival.searching.segments import combined
from heimdall.dsp.arrival.searching.survey import NEEDED
from heimdall.dsp.kernels import kernel

_PRIOR_ODDS: Final = 0.5
"""Of a stretch. Receivers that locate by time often have their sampling corrected by GNSS, and their tuning not."""
_FASTEST: Final = 1.2e-6
"""The stretch by an airliner's motion, at 350 m/s."""
_SURE: Final = 30.0
"""Logarithm of odds that leave no doubt."""


class Slopes(NamedTuple):
    """How the lags (H,) change with time: in seconds per second, with the reciprocal variance of that."""

    slope: Floats
    weight: Floats

    @staticmethod
    def of(parts: Sequence[Delays]) -> "Slopes":
        """Fit lines to the blocks of some parts, which scatter about them by their noise or more."""
        if len(parts) == 1:
            return lag_slopes(*parts[0].blocks)
        time_s = np.concatenate([one.blocks.time_s for one in parts])
        weight = np.concatenate([one.blocks.weight for one in parts], axis=-1)
        score = np.concatenate(
            [one.blocks.score + one.blocks.weight * (one.lag_s - one.lag_s[0])[:, None] for one in parts], axis=-1
        )
        return lag_slopes(time_s, weight, score)

    def misfit(self, expected: Floats | float) -> float:
        """χ² against slopes of any common origin."""
        return chi2_about_mean(self.slope - expected, self.weight)

    def share(self, expected: Floats) -> tuple[float, float]:
        """The factor on expected slopes that fits these best, and its sigma."""
        centred = expected - self.weight @ expected / self.weight.sum()
        information = float(self.weight @ np.square(centred)) + TINY
        share = float(self.weight @ (centred * self.slope)) / information
        return share, math.sqrt(max(self.misfit(share * expected) / (len(expected) - 2), 1.0) / information)

    def chance(self, stretched: Floats, steady: Floats | float) -> float:
        """The probability of the first of two sets of slopes. If neither fits, as with fading, these tell less."""
        misfits = self.misfit(stretched), self.misfit(steady)
        odds = (misfits[1] - misfits[0]) / (2 * max(min(misfits) / (len(stretched) - 1), 1.0)) + math.log(_PRIOR_ODDS)
        return 1 / (1 + math.exp(-min(max(odds, -_SURE), _SURE)))


@kernel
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
    """Combine parts, each moved to the first sample as far as a stretch is likely. The doubt widens the variances.

    Args:
        parts: of one transmitter.
        stretch: the slopes (H,) that the frequency offsets would cause.
        resampled: those that were taken out before the parts were measured.
        may_fly: whether the cause may be the transmitter's motion.
    """
    slopes = Slopes.of(parts)
    chance = slopes.chance(stretch - resampled, -resampled)
    left = chance * stretch - resampled
    # A drift has widened the variances. That goes as far as the stretch explains the slopes.
    drifts = any(largest(part.drift_s2) for part in parts)
    explained = max(1 - slopes.misfit(left) / (slopes.misfit(0.0) + TINY), 0.0) if drifts else 0.0
    moved = []
    for one in parts:
        weight = one.blocks.weight[1:].sum(axis=0) + TINY
        time_s = sum((weight * one.blocks.time_s).tolist()) / sum(weight.tolist())
        doubt_s2 = chance * (1 - chance) * time_s**2 * stretch * stretch
        if may_fly:  # Shared so among the lags, the way since the first sample lies within the ellipse.
            doubt_s2 += chance * np.square(np.clip(stretch, -_FASTEST, _FASTEST) * time_s).sum() / NEEDED
        bias_s2 = one.bias_s2 - explained * one.drift_s2 + doubt_s2
        moved.append(replace(one, lag_s=one.lag_s - left * time_s, bias_s2=bias_s2))
    return combined(moved)
