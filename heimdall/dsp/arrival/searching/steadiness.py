"""Check a lag against its own blocks: how they scatter, whether they drift, and where they change."""

import math
from typing import Final, NamedTuple

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats
from heimdall.dsp.kernels import kernel

_MIN_BLOCKS: Final = 4
"""A step takes two degrees of freedom, and fewer than two more cannot tell it from scatter."""
_SCATTER_SIGMAS: Final = 1
"""Scatter counts less this many of its standard deviations, so that chance widens few sigmas."""
_DRIFT_CHI2: Final = 15
"""χ² of the best step that is put down to chance, which exceeds it in about 1 of 300 series of 100 blocks."""
_DRIFT_FACTOR: Final = 16
"""A lag that drifts by D has the χ² I·D²/16 with the information I. Any lag within D may be the right one."""
_CHANGE_CHI2: Final = 25
"""χ² from which the two sides are measured and compared. Chance exceeds it in under 1 of 10,000 series."""
_COHERENCE_SIGMA: Final = 0.1
"""Least scatter of a block's squared coherence. Chosen so that one block shows a fall of 0.5."""
_ROUNDING: Final = 1e-9
"""Share of the whole weight that either side of a step has at least; less is lost in the cumulative sums."""


class Steadiness(NamedTuple):
    """What the blocks of H receivers show.

    Attributes:
        scatter: variance of the blocks' lags over what their noise explains (H,).
        drift: variance of each lag over time, beyond that scatter (H,).
        change: the first block after the most likely step of any lag or coherence; None if chance explains it.
    """

    scatter: Floats
    drift: Floats
    change: int | None


def steadiness(lag_score: Floats, information: Floats, coherence: Floats, counts: Floats) -> Steadiness:
    """Judge the series of the blocks' lags and coherences.

    Args:
        lag_score: each block's lag times its information (H, B).
        information: reciprocal variance of that lag (H, B).
        coherence: each block's squared coherence with the reference (H, B).
        counts: 1 where that coherence counts (H, B), else 0.
    """
    receivers, blocks = coherence.shape
    if blocks < _MIN_BLOCKS:
        return Steadiness(np.ones(receivers), np.zeros(receivers), None)
    steps = step_statistics(lag_score, information, coherence, counts)
    return Steadiness(steps.scatter, steps.drift, steps.first_after if steps.chi2 > _CHANGE_CHI2 else None)


class Steps(NamedTuple):
    """Scatter and drift as in `Steadiness`, the χ² of the clearest step in any series, and the block after it."""

    scatter: Floats
    drift: Floats
    chi2: float
    first_after: int


@kernel
def step_statistics(lag_score: Floats, information: Floats, coherence: Floats, counts: Floats) -> Steps:
    """Find the best step in each series by its cumulative sum. The arguments are those of `steadiness`."""
    receivers = len(coherence)
    counts = counts / _COHERENCE_SIGMA**2
    weight, score = np.concatenate([information, counts]) + TINY, np.concatenate([lag_score, counts * coherence])
    before = weight.cumsum(axis=-1)
    total = before[:, -1:]
    score -= weight * (score.sum(axis=-1, keepdims=True) / total)
    chi2 = np.square(score.cumsum(axis=-1)) / (before * (1 - before / total) + _ROUNDING * total)
    step = chi2.max(axis=-1)
    # Echoes, fading and wandering oscillators make blocks scatter by more than their noise.
    freedom = max(int(np.count_nonzero(information[0])) - 2, 2)
    scatter = np.maximum((np.vecdot(score, score / weight) - step) / freedom, 1.0)
    row = int((step / scatter).argmax())
    drift = _DRIFT_FACTOR * np.maximum(step - _DRIFT_CHI2 * scatter, 0.0) / total[:, 0]
    return Steps(
        scatter=scatter[:receivers] / (1 + _SCATTER_SIGMAS * math.sqrt(2 / freedom)),
        drift=drift[:receivers],
        chi2=float(step[row] / scatter[row]),
        first_after=int(chi2[row].argmax()) + 1,
    )
