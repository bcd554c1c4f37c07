"""Fit a line to the phase of every pair's cross-spectrum, and derive each receiver's lag and its variance."""

from typing import Final, NamedTuple

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats
from heimdall.dsp.arrival.searching.cells import MAX_SNR, Complexes
from heimdall.dsp.arrival.searching.echoes import own_tilt_variances, tilts
from heimdall.dsp.arrival.searching.line_fit import LineFit
from heimdall.dsp.kernels import kernel

_FITTED_VALUES: Final = 3
"""Of a group's n values, chosen to go to the fit: chance alone gives g²/(1 - g²) = 1/(n - 2), and a phase is fitted."""
_MIN_SNR: Final = 1e-3
"""Keeps the weight of a group without signal above 0, so that a line can always be fitted."""
_MIN_COSINE: Final = 0.03
"""Likewise for a group whose phase is more than a quarter turn off."""
_MISFIT_ALLOWANCE: Final = 0.5
"""χ² per degree of freedom scatters by 0.4 with 16 groups, so it widens a variance only from 1.5 on."""
_STEP_ERROR: Final = 0.02
"""Relative error of the step from the rough lag, which is taken only once."""
_MIN_HUB_SHARE: Final = 0.1
_MAX_HUB_SHARE: Final = 0.6
"""Limits of the best receiver's part in its best pair's variance. Chosen around 0 to 0.5, which holds without noise."""
_MIN_OWN_SHARE: Final = 0.3
"""Least part of another receiver in its pair with the best. Chosen below 0.5, which holds without noise."""
_RIDGE: Final = 1e-12
"""Keeps the normal equations solvable if a receiver has no weight."""


class PairFit(NamedTuple):
    """The fit to H receivers in J groups of bins. The hub is the receiver whose pairs are the most precise.

    Attributes:
        step_s: the correction of each lag (H,).
        noise_s2: the variance of the corrected lag (H,).
        tilt_s: the slope of each log amplitude over the angular frequency, relative to the hub's (H,).
        tilt_s2: each receiver's own part of that slope's variance (H,).
        coherence: each receiver's coherence with the hub over the whole band (H,).
        third_weight: `weight` for the hub and the third best receiver (J,).
        weight: the reciprocal variance of each pair's phase (J, H, H).
        misfit: χ² per degree of freedom of each pair's line (H, H).
    """

    step_s: Floats
    noise_s2: Floats
    tilt_s: Floats
    tilt_s2: Floats
    coherence: Floats
    third_weight: Floats
    weight: Floats
    misfit: Floats


@kernel
def fit_pairs(  # noqa: PLR0913, PLR0917
    coherence: Complexes,
    log_amplitude: Floats,
    values: Floats,
    frequency_hz: Floats,
    coupling: Floats,
    scatter_s2: Floats,
) -> PairFit:
    """Fit three or more receivers. The arguments are attributes of their `CrossSpectra`."""
    magnitude = np.abs(coherence)
    direction = coherence / (magnitude + TINY)
    weight = _weights(magnitude, values)
    # A group that is far off in phase holds another signal.
    pairs = LineFit.of(weight * np.maximum(direction.real, _MIN_COSINE) ** 2, frequency_hz)
    slope = pairs.slope(direction.imag)
    misfit = LineFit(weight, pairs.lever, pairs.variance).misfit(direction.imag, slope)
    variance = pairs.variance * np.maximum(misfit - _MISFIT_ALLOWANCE, 1.0)
    precision = 1 / variance
    np.fill_diagonal(precision, 0.0)
    best = (-precision.sum(axis=0)).argsort(kind="stable")[:3].tolist()
    step_s = _least_squares(-slope, precision)
    tilt_s, tilt_s2 = tilts(log_amplitude, frequency_hz, magnitude, weight, best)
    return PairFit(
        step_s=step_s,
        noise_s2=_own_variances(_widened(variance, coupling, scatter_s2), best) + np.square(_STEP_ERROR * step_s),
        tilt_s=tilt_s,
        tilt_s2=own_tilt_variances(tilt_s2, _own_variances(variance, best), best[0]),
        coherence=_band_coherence(coherence, log_amplitude, best[0]),
        third_weight=weight[:, best[0], best[2]],
        weight=weight,
        misfit=misfit,
    )


def _weights(coherence: Floats, values: Floats) -> Floats:
    """Reciprocal variance of each phase (J, H, H), without the coherence that chance alone gives."""
    square = np.square(coherence)
    ratio = square / np.maximum(1 - square, 1 / MAX_SNR)
    snr = np.maximum(np.maximum(values - _FITTED_VALUES, 0)[:, None, None] * ratio - 1, _MIN_SNR)
    # 2·snr is Hannan and Thomson's weight. The second factor lowers it where the snr itself is uncertain.
    found: Floats = 2 * snr * snr / (snr + 2)
    return found


def _least_squares(difference: Floats, precision: Floats) -> Floats:
    """The values (H,), with sum 0, whose differences best fit those measured for all pairs (H, H)."""
    weight = precision / precision.max()
    laplacian = np.diag(weight.sum(axis=-1) + _RIDGE) - weight
    return np.asarray(np.linalg.solve(laplacian + 1.0, (weight * difference).sum(axis=-1)), np.float64)


def _own_variances(variance: Floats, best: list[int]) -> Floats:
    """Each receiver's part (H,) of the pairs' variances (H, H), by the three-cornered hat of the best three."""
    a, b, c = best
    trust = min(variance[a, b] / variance[a, c], 1.0) ** 2  # A noisy third receiver cannot tell the others apart.
    share = 0.5 + trust * (variance[a, c] - variance[b, c]) / (2 * variance[a, b])
    hub = min(max(share, _MIN_HUB_SHARE), _MAX_HUB_SHARE) * variance[a, b]
    own: Floats = np.maximum(variance[a] - hub, _MIN_OWN_SHARE * variance[a])
    own[a] = hub
    return own


def _widened(variance: Floats, coupling: Floats, scatter_s2: Floats) -> Floats:
    """Widen the pairs' variances (H, H), whose fit took the blocks' phases as known and their noise as steady."""
    widening = np.maximum(coupling, scatter_s2 / variance[0])
    widening[0] = widening[1:].min()  # What all others share may be the reference's.
    widened: Floats = variance * np.maximum.outer(widening, widening)
    return widened


def _band_coherence(coherence: Complexes, log_amplitude: Floats, hub: int) -> Floats:
    """Each receiver's coherence (H,) with the hub over all groups."""
    amplitude = np.exp(log_amplitude - log_amplitude.max(axis=0))
    cross = (coherence[:, :, hub] * amplitude * amplitude[:, hub, None]).sum(axis=0)
    norm = np.sqrt(np.square(amplitude).sum(axis=0))
    found: Floats = np.minimum(np.abs(cross) / (norm * norm[hub]), 1.0)
    return found
