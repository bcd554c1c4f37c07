"""Fit a line to the phase of every pair's cross-spectrum, and derive each receiver's lag and its variance."""

from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.arrival.bins import TINY, Floats
from heimdall.numerics.arrival.searching.measurement.cells import MAX_SNR, Complexes, Indices
from heimdall.numerics.arrival.searching.measurement.line_fit import LineFit
from heimdall.numerics.arrival.searching.measurement.multipath import own_tilt_variances, tilts
from heimdall.numerics.arrival.searching.measurement.pairs import pairs_of

_FITTED_VALUES: Final = 3
"""Bias correction for estimating the SNR from a coherence g that was measured over n independent values.

The estimate is (n - 3)·g²/(1 - g²) - 1. For noise alone, g²/(1 - g²) averages 1/(n - 2), so a factor of n - 2 would
give an SNR of zero. One more is subtracted from n because the phase has been fitted to the same values.
"""
_MIN_SNR: Final = 1e-3
"""Lower limit of a frequency group's SNR. It keeps all weights positive, so that a line can always be fitted."""
_MIN_COSINE: Final = 0.03
"""Lower limit of cos(phase error) in a group's weight. It keeps the weight positive for errors beyond 90°."""
_MISFIT_ALLOWANCE: Final = 0.5
"""Amount by which the reduced χ² of a phase fit may exceed 1 before the lag's variance is inflated.

This allows for chance: with 16 frequency groups, the reduced χ² has a standard deviation of 0.4.
"""
_STEP_ERROR: Final = 0.02
"""Uncertainty of the last correction to a lag, as a fraction of that correction.

No further iteration checks this correction, so the uncertainty is included in the lag's variance.
"""
_MIN_HUB_SHARE: Final = 0.1
_MAX_HUB_SHARE: Final = 0.6
"""Upper limit used when the lag variance of the two best receivers is split between them.

The better receiver is assigned at most this fraction. In theory, it contributes at most half.
"""
_MIN_OWN_SHARE: Final = 0.3
"""Lower limit used when a lag's variance is split between the best receiver and another receiver.

The other receiver is assigned at least this fraction. In theory, it contributes at least half.
"""
_RIDGE: Final = 1e-12
"""Regularisation that keeps the normal equations solvable if a receiver has zero weight."""


class PairFit(NamedTuple):
    """The result of fitting phase against frequency for all pairs of H receivers, in J frequency groups.

    The "hub" is the receiver whose pairs are measured most precisely.

    Attributes:
        step_s: the correction of each lag (H,).
        noise_s2: the variance of the corrected lag (H,).
        tilt_s: the slope of each log amplitude over the angular frequency, relative to the hub's (H,).
        tilt_s2: each receiver's own part of that slope's variance (H,).
        coherence: each receiver's coherence with the hub over the whole band (H,).
        third_weight: the reciprocal variance of the phase between the hub and the third best receiver (J,).
        mean_weight: the reciprocal variance of each pair's phase, averaged over the groups (H, H).
        misfit: χ² per degree of freedom of each pair's line (H, H).
    """

    step_s: Floats
    noise_s2: Floats
    tilt_s: Floats
    tilt_s2: Floats
    coherence: Floats
    third_weight: Floats
    mean_weight: Floats
    misfit: Floats


def fit_pairs(  # noqa: PLR0913
    coherence: Complexes,
    log_amplitude: Floats,
    values: Floats,
    frequency_hz: Floats,
    *,
    coupling: Floats,
    scatter_s2: Floats,
) -> list[PairFit]:
    """Estimate lag corrections and variances from the phase slopes of all pairs of three or more receivers.

    Several signals are fitted at once, which spreads numpy's overhead. No fit depends on another. The arguments are the
    attributes of `CrossSpectra` with the same names, with an axis for the signals after that of the groups.
    """
    first, second, number = pairs_of(coherence.shape[-1])
    of_pairs = coherence.reshape(*values.shape, -1).take(first * len(number) + second, axis=-1)
    magnitude = np.abs(of_pairs)
    scale = 1 / (magnitude + TINY)
    cosine, sine = of_pairs.real * scale, of_pairs.imag * scale
    weight = _weights(magnitude, values)
    # A group that is far off in phase holds another signal.
    pairs = LineFit.of(weight * np.maximum(cosine, _MIN_COSINE) ** 2, frequency_hz)
    slope = pairs.slope(sine)
    misfit = LineFit(weight, pairs.lever, pairs.variance).misfit(sine, slope)
    variance = pairs.variance * np.maximum(misfit - _MISFIT_ALLOWANCE, 1.0)

    # From here on, each pair has two places in a matrix of the receivers. Its slope changes sign between them.
    slope, misfit, variance = (each.take(number, axis=-1) for each in (slope, misfit, variance))
    rows = np.arange(len(number))
    slope *= np.sign(rows - rows[:, None])
    precision = 1 / variance
    np.einsum("sii->si", precision)[:] = 0.0
    best = (-precision.sum(axis=1)).argsort(kind="stable")[:, :3].T
    step_s = _least_squares(-slope, precision)
    noise_s2 = _own_variances(_widened(variance, coupling, scatter_s2), best) + np.square(_STEP_ERROR * step_s)
    tilt_s, tilt_s2 = tilts(log_amplitude, frequency_hz, magnitude, weight, best)
    tilt_s2 = own_tilt_variances(tilt_s2, _own_variances(variance, best), best[0])
    in_band, mean_weight = _band_coherence(coherence, log_amplitude, best[0]), weight.mean(axis=0).take(number, axis=-1)
    return [
        PairFit(
            step_s=step_s[signal],
            noise_s2=noise_s2[signal],
            tilt_s=tilt_s[signal],
            tilt_s2=tilt_s2[signal],
            coherence=in_band[signal],
            third_weight=weight[:, signal, number[hub, third]],
            mean_weight=mean_weight[signal],
            misfit=misfit[signal],
        )
        for signal, (hub, _, third) in enumerate(best.T.tolist())
    ]


def _weights(coherence: Floats, values: Floats) -> Floats:
    """Return the inverse variance of each pair's phase in each group, corrected for chance coherence."""
    square = np.square(coherence)
    ratio = square / np.maximum(1 - square, 1 / MAX_SNR)
    snr = np.maximum(np.maximum(values - _FITTED_VALUES, 0)[..., None] * ratio - 1, _MIN_SNR)
    # 2·snr is Hannan and Thomson's weight. The second factor lowers it where the snr itself is uncertain.
    weight: Floats = 2 * snr * snr / (snr + 2)
    return weight


def _least_squares(difference: Floats, precision: Floats) -> Floats:
    """Solve for one value per receiver from measured pairwise differences, by least squares. The values sum to 0."""
    weight = precision / precision.max(axis=(1, 2), keepdims=True)
    laplacian = 1.0 - weight  # The ones pin the sum.
    np.einsum("sii->si", laplacian)[:] += weight.sum(axis=-1) + _RIDGE
    return np.asarray(np.linalg.solve(laplacian, (weight * difference).sum(axis=-1, keepdims=True))[..., 0], np.float64)


def _own_variances(variance: Floats, best: Indices) -> Floats:
    """Split the pairs' variances into a variance per receiver, by the three-cornered-hat method.

    `best` holds the indices of the three best receivers, of shape (3, signals).
    """
    own = np.empty(variance.shape[:2])
    for pairs, out, (a, b, c) in zip(variance, own, best.T.tolist(), strict=True):
        ab, ac, bc = pairs.item(a, b), pairs.item(a, c), pairs.item(b, c)
        trust = min(ab / ac, 1.0) ** 2  # A noisy third receiver cannot tell the others apart.
        share = 0.5 + trust * (ac - bc) / (2 * ab)
        hub = min(max(share, _MIN_HUB_SHARE), _MAX_HUB_SHARE) * ab
        np.maximum(pairs[a] - hub, _MIN_OWN_SHARE * pairs[a], out=out)
        out[a] = hub
    return own


def _widened(variance: Floats, coupling: Floats, scatter_s2: Floats) -> Floats:
    """Inflate the lag variance of each receiver pair to cover errors that the line fit ignores.

    That fit assumes that the phase of each time block is known, and that the noise is stationary.
    """
    widening = np.maximum(coupling, scatter_s2 / variance[:, 0])
    widening[:, 0] = widening[:, 1:].min(axis=1)  # Error common to all pairs may come from the reference.
    widened: Floats = variance * np.maximum(widening[:, :, None], widening[:, None])
    return widened


def _band_coherence(coherence: Complexes, log_amplitude: Floats, hub: Indices) -> Floats:
    """Return each receiver's coherence with the receiver `hub` over the whole band."""
    signal, amplitude = np.arange(len(hub)), np.exp(log_amplitude - log_amplitude.max(axis=0))
    cross = (coherence[:, signal, hub] * (amplitude * amplitude[:, signal, hub, None])).sum(axis=0)
    norm = np.sqrt(np.square(amplitude).sum(axis=0))
    magnitude: Floats = np.minimum(np.abs(cross) / (norm * norm[signal, hub, None]), 1.0)
    return magnitude
