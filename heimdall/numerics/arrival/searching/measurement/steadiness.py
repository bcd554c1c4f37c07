"""Test whether lags are stable over time, by checking per-block estimates for scatter, drift and steps."""

from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import TINY, Floats

_MIN_BLOCKS: Final = 4
"""Minimum number of time blocks for detecting a step in lag: two to fit the step, and two to estimate the noise."""
_SCATTER_SIGMAS: Final = 1
"""Allowance for chance in the measured scatter of a lag between time blocks, in standard errors.

This allowance is subtracted from the scatter, so that chance alone rarely increases the lag's uncertainty.
"""
_DRIFT_CHI2: Final = 15
"""χ² above which a change in lag during a signal counts as drift rather than noise.

For signals of 100 time blocks, noise alone exceeds this value in about one case of 300.
"""
_DRIFT_FACTOR: Final = 16
"""Factor that converts the χ² of a step in lag into the variance due to drift.

If a lag drifts steadily by D in total, the means of its two halves lie D/4 above and below the overall mean. Fitting a
step then gives χ² = I·D²/16, where I is the inverse variance of the overall mean. The true lag may be anywhere within
the drift, so the variance is taken as D² = 16·χ²/I.
"""
_CHANGE_CHI2: Final = 25
"""χ² of a step in lag or coherence above which the signal is measured separately before and after the step.

Noise alone exceeds this value in fewer than one case of 10,000.
"""
_COHERENCE_SIGMA: Final = 0.1
"""Minimum sigma assumed for a block's squared coherence. A drop of 0.5 is then significant in a single block."""
_ROUNDING: Final = 1e-9
"""Small term that keeps the denominator of the step-detection χ² positive despite rounding errors.

It is a fraction of the total weight of all time blocks.
"""


class Steadiness(NamedTuple):
    """How stable each receiver's lag is from one time block to the next.

    Attributes:
        scatter: ratio of the observed variance of the blocks' lags to the variance expected from noise.
        drift: variance of each lag over time, in excess of that scatter.
        change: index of the first block after the clearest step in lag or coherence, or 0 if none is significant.
    """

    scatter: Floats
    drift: Floats
    change: npt.NDArray[np.intp]


def steadiness(lag_score: Floats, information: Floats, coherence: Floats, counts: Floats) -> Steadiness:
    """Test the lags and coherences of H receivers in B time blocks for scatter, drift and steps, by CUSUM.

    All arrays have a first axis for the signals.

    Args:
        lag_score: each block's lag times its information (H, B).
        information: reciprocal variance of that lag (H, B).
        coherence: each block's squared coherence with the reference (H, B).
        counts: 1 where that coherence counts (H, B), else 0.
    """
    signals, receivers, blocks = coherence.shape
    if blocks < _MIN_BLOCKS:
        return Steadiness(np.ones((signals, receivers)), np.zeros((signals, receivers)), np.zeros(signals, np.intp))
    counts = counts / _COHERENCE_SIGMA**2
    weight = np.concatenate([information, counts], axis=1) + TINY
    score = np.concatenate([lag_score, counts * coherence], axis=1)
    before = weight.cumsum(axis=-1)
    total = before[..., -1:]
    score -= weight * (score.sum(axis=-1, keepdims=True) / total)
    chi2 = np.square(score.cumsum(axis=-1)) / (before * (1 - before / total) + _ROUNDING * total)
    step = chi2.max(axis=-1)
    # Multipath, fading and wandering oscillators make blocks scatter by more than their noise.
    freedom = np.maximum((information[:, :1] != 0).sum(axis=-1) - 2, 2)
    scatter = np.maximum((np.vecdot(score, score / weight) - step) / freedom, 1.0)
    drift = _DRIFT_FACTOR * np.maximum(step - _DRIFT_CHI2 * scatter, 0.0) / total[..., 0]
    clearness, change = step / scatter, np.zeros(signals, np.intp)
    for signal in (clearness.max(axis=-1) > _CHANGE_CHI2).nonzero()[0]:
        change[signal] = chi2[signal, clearness[signal].argmax()].argmax() + 1
    beyond_chance = scatter[:, :receivers] / (1 + _SCATTER_SIGMAS * np.sqrt(2 / freedom))
    return Steadiness(beyond_chance, drift[:, :receivers], change)
