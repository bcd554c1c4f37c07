"""How far echoes have moved the lags, from how they tilt the amplitudes. See "Echoes" in docs/methods.md."""

import math
from typing import Final

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats, chi2_about_mean
from heimdall.dsp.arrival.searching.line_fit import LineFit

_CHANCE_SIGMAS: Final = 2
"""The tilts' χ² counts only beyond this many of its standard deviations, which noise exceeds in 5 % of jobs."""
_FREEDOM: Final = 0.6
"""Degrees of freedom that a tilt is worth. Chosen below 1: echoes differ, and the strongest dominate the estimate."""
_OUTSIDE: Final = 0.05
"""Share of fixes that may lie outside the ellipse for which the variances are widened."""
_CHI2_OUTSIDE: Final = 6
"""That ellipse's χ² with two degrees of freedom: -2·ln 0.05."""
_MAX_WIDENING: Final = 3.5
"""Chosen so that three receivers, for which the formula gives 29, keep an ellipse of some use."""
_SHARED: Final = 0.7
"""Weight of all receivers' tilts in a lag's variance. Chosen above half, as one tilt says little about its lag."""
_OWN: Final = 0.3
"""Weight of the receiver's own tilt: the rest."""
_NOISE_MARGIN: Final = 2
"""A receiver's own squared tilt counts beyond this many times its noise."""


def own_tilt_variances(relative: Floats, noise_s2: Floats, hub: int) -> Floats:
    """Each receiver's part of variances (H,) relative to the hub."""
    own: Floats = np.maximum(relative - noise_s2[hub], noise_s2)
    own[hub] = noise_s2[hub]
    return own


def tilts(
    log_amplitude: Floats, frequency_hz: Floats, magnitude: Floats, weight: Floats, best: list[int]
) -> tuple[Floats, Floats]:
    """Slope of each receiver's log amplitude relative to the best one's, and its variance.

    The best receiver's own power would include its noise; its cross-spectra with two others do not, but their
    noise lowers the weights.
    """
    a, b, c = best
    level = np.log(magnitude[:, a] + TINY)
    level[:, a] = level[:, b] + level[:, c] - np.log(magnitude[:, b, c] + TINY)
    level += log_amplitude
    helper = np.where(np.arange(level.shape[1]) == c, magnitude[:, a, b, None], magnitude[:, b, c, None])
    line = LineFit.of(weight[:, a] * np.square(helper) + TINY, frequency_hz)
    return line.slope(level - level[:, a, None]), line.variance


def echo_variances(tilt_s: Floats, noise_s2: Floats) -> tuple[float, Floats]:
    """Variance of the tilts beyond their noise (DerSimonian and Laird), and what to assume for each lag (H,).

    Few receivers give a poor estimate of a variance. As with Student's t, the lags' variances are widened so that a
    95 % ellipse still holds.
    """
    weight, freedom = 1 / noise_s2, len(tilt_s) - 1
    excess = chi2_about_mean(tilt_s, weight) - freedom - _CHANCE_SIGMAS * math.sqrt(2 * freedom)
    if excess <= 0:
        return 0.0, np.zeros(len(tilt_s))
    total = float(weight.sum())
    square = np.square(tilt_s - float(weight @ tilt_s) / total)
    shared = excess / max(total - float(weight @ weight) / total, TINY)
    own = np.maximum(square - _NOISE_MARGIN * noise_s2, 0.0)
    return shared, _widening(_FREEDOM * freedom) * (_SHARED * shared + _OWN * own)


def _widening(freedom: float) -> float:
    """Factor for a variance that was estimated with so many degrees of freedom.

    The squared distance in two dimensions is then 2·F(2, n) instead of χ², and exceeds n·(p^(-2/n) - 1) with the
    probability p.
    """
    quantile: float = freedom * ((1 / _OUTSIDE) ** (2 / freedom) - 1)
    return min(quantile / _CHI2_OUTSIDE, _MAX_WIDENING)
