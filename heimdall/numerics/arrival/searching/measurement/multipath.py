"""Estimate the delay error caused by multipath.

The estimate uses each receiver's spectral tilt, which is the slope of its log amplitude against frequency. See
"Multipath" in docs/methods.md.
"""

import math
from typing import Final

import numpy as np

from heimdall.numerics.arrival.bins import TINY, Floats, chi2_about_mean
from heimdall.numerics.arrival.searching.measurement.cells import Indices
from heimdall.numerics.arrival.searching.measurement.line_fit import LineFit
from heimdall.numerics.arrival.searching.measurement.pairs import pairs_of

_CHANCE_SIGMAS: Final = 2
"""Threshold of the χ² test for multipath, in standard deviations. Noise exceeds it in 5 % of jobs."""
_FREEDOM: Final = 0.6
"""Degrees of freedom that each receiver's spectral tilt contributes to the estimate of the multipath variance.

The value is below 1 because the strongest reflections dominate the estimate.
"""
_OUTSIDE: Final = 0.05
"""Target probability that the true position lies outside the 95 % error ellipse.

The delay variances due to multipath are inflated to meet this target.
"""
_CHI2_OUTSIDE: Final = 6
"""The 95 % quantile of χ² with two degrees of freedom: -2·ln 0.05."""
_MAX_WIDENING: Final = 3.5
"""Largest factor by which a multipath variance is inflated to allow for the uncertainty of its estimate.

With only three receivers, the factor would otherwise be 29, and the error ellipse would be too large to be useful.
"""
_SHARED: Final = 0.7
"""Weight of the network-wide estimate in each receiver's multipath variance.

That variance is a weighted mean of two estimates: the variance of the spectral tilts across all receivers, and the
square of the receiver's own tilt. The first gets more weight, because a single tilt says little about a delay error.
"""
_OWN: Final = 0.3
"""Weight of a receiver's own spectrum in the estimate of its multipath error.

The remaining weight goes to an estimate that is pooled over all receivers.
"""
_NOISE_MARGIN: Final = 2
"""Safety factor that keeps noise from being mistaken for multipath.

A receiver's multipath error is estimated from the squared slope of its amplitude spectrum. Noise also causes a slope,
so this multiple of the slope's noise variance is subtracted first.
"""


def own_tilt_variances(relative: Floats, noise_s2: Floats, hub: Indices) -> Floats:
    """Return each receiver's own contribution to the variance of its spectral tilt, of shape (signals, receivers).

    Tilts are measured against the best receiver, `hub`, so the input variances include that receiver's noise too.
    """
    signal = np.arange(len(hub))
    of_hub_s2 = noise_s2[signal, hub]
    own: Floats = np.maximum(relative - of_hub_s2[:, None], noise_s2)
    own[signal, hub] = of_hub_s2
    return own


def tilts(
    log_amplitude: Floats, frequency_hz: Floats, magnitude: Floats, weight: Floats, best: Indices
) -> tuple[Floats, Floats]:
    """Return each receiver's spectral tilt relative to the best receiver, and the variance of that tilt.

    The tilt is the slope of log amplitude against angular frequency. The best receiver's amplitude is derived from its
    cross-spectra with two others, because its own power spectrum would include its noise. The noise of those two
    receivers lowers the weights of the fit. The last axis of `magnitude` and `weight` is that of `pairs_of`. The other
    shapes are as in `fit_pairs`, and `best` has the shape (3, signals).
    """
    signal, (a, b, c) = np.arange(best.shape[1]), best
    number = pairs_of(log_amplitude.shape[-1]).number
    of_hub = np.s_[:, signal[:, None], number[a]]
    with_hub, between = magnitude[of_hub], magnitude[:, signal, number[b, c]]
    level = np.log(with_hub + TINY)
    level[:, signal, a] = level[:, signal, b] + level[:, signal, c] - np.log(between + TINY)
    level += log_amplitude
    helper = np.where(np.arange(level.shape[-1]) == c[:, None], with_hub[:, signal, b, None], between[..., None])
    line = LineFit.of(weight[of_hub] * np.square(helper) + TINY, frequency_hz)
    return line.slope(level - level[:, signal, a, None]), line.variance


def echo_variances(tilt_s: Floats, noise_s2: Floats) -> tuple[float, Floats]:
    """Return the variance of the spectral tilts in excess of noise, and each receiver's multipath variance.

    The excess is estimated by the method of DerSimonian and Laird. Because few receivers give a poor estimate, the
    multipath variances are inflated, as with Student's t, so that a 95 % ellipse keeps its coverage.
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
    """Return the factor by which to inflate a variance that was estimated with few degrees of freedom.

    With a known variance, the squared Mahalanobis distance of a 2-D error follows a χ² distribution, whose 95 %
    quantile is 6. With a variance estimated from n degrees of freedom, it follows 2·F(2, n), whose 95 % quantile is
    n·(0.05^(-2/n) - 1). The factor is the second quantile divided by the first, capped at `_MAX_WIDENING`.
    """
    quantile: float = freedom * ((1 / _OUTSIDE) ** (2 / freedom) - 1)
    return min(quantile / _CHI2_OUTSIDE, _MAX_WIDENING)
