"""Measure lags precisely, with their variances, from the slope of the phase in every pair's cross-spectrum.

See "Delay and its sigma" in docs/methods.md.
"""

import math
from dataclasses import dataclass
from typing import Final

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats
from heimdall.dsp.arrival.recordings import AlignedRecordings, Span
from heimdall.dsp.arrival.searching.ambiguity import Detection
from heimdall.dsp.arrival.searching.closure import has_second_transmitter
from heimdall.dsp.arrival.searching.cross_spectra import MAX_SNR, BlockLags, CrossSpectra, cross_spectra
from heimdall.dsp.arrival.searching.echoes import echo_variances, own_tilt_variances, tilts
from heimdall.dsp.arrival.searching.line_fit import LineFit
from heimdall.dsp.arrival.spec import Band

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
_HUB_SHARE: Final = (0.1, 0.6)
"""Limits of the best receiver's part in its best pair's variance. Chosen around 0 to 0.5, which holds without noise."""
_MIN_OWN_SHARE: Final = 0.3
"""Least part of another receiver in its pair with the best. Chosen below 0.5, which holds without noise."""
_RIDGE: Final = 1e-12
"""Keeps the normal equations solvable if a receiver has no weight."""
_LINEAR_CYCLES: Final = 0.05
"""If rough lags or offsets turn a cell by more, it loses 1 % of its squared coherence, and is computed again."""
_PASSES: Final = 3
"""Bounds that repetition, which does not end where lag and offset cannot be told apart."""
_COHERENT: Final = 12.0
"""Weight of a group that chance does not explain: noise reaches it in about 1 of 5,000."""


@dataclass(frozen=True, eq=False, slots=True)
class Delays:
    """What was measured at the H receivers that hear the signal; arrays are (H,).

    Attributes:
        rows: which receivers these are.
        noise_s2: variance of each lag that a longer recording would reduce.
        bias_s2: variance that it would not: echoes and drift.
        drift_s2: the drift's part of that.
        ambiguity_s2: variance because another peak of the correlation may be the right one.
        coherence: with the receiver that hears best.
        echo_s: standard deviation of the lags due to echoes.
        band: where the receivers are coherent.
        change: the samples within which a lag may have jumped, if there are any.
        blocks: their own lags, for the slope over time.
    """

    rows: list[int]
    lag_s: Floats
    noise_s2: Floats
    bias_s2: Floats
    drift_s2: Floats
    ambiguity_s2: Floats
    tilt_s: Floats
    offset_hz: Floats
    coherence: Floats
    echo_s: float
    second_transmitter: bool
    band: Band
    change: Span | None
    blocks: BlockLags

    @property
    def variance_s2(self) -> Floats:
        """The whole variance of each lag."""
        return self.noise_s2 + self.bias_s2 + self.ambiguity_s2


def measure_delays(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection
) -> Delays | None:
    """Measure the three or more receivers that hear a signal. None if they have too few samples in common."""
    rows = [found.reference, *(row for row in np.flatnonzero(found.heard).tolist() if row != found.reference)]
    for _ in range(_PASSES):
        spectra = cross_spectra(recordings, span, bands, found, rows)
        if spectra is None:
            return None
        delays = _fitted(spectra, rows, found)
        # What is left of an offset shifts the spectrum, whose slopes then look like a small echo.
        if spectra.moved < _LINEAR_CYCLES and not 0 < delays.echo_s * (bands[-1][1] - bands[0][0]) < spectra.moved:
            break
        found = found.moved(rows, spectra.lag_s, spectra.offset_hz)
    return delays


def _fitted(spectra: CrossSpectra, rows: list[int], found: Detection) -> Delays:
    magnitude = np.abs(spectra.coherence)
    direction = spectra.coherence / (magnitude + TINY)
    weight = _weights(magnitude, spectra.values)
    # A group that is far off in phase holds another signal.
    pairs = LineFit.of(weight * np.maximum(direction.real, _MIN_COSINE) ** 2, spectra.frequency_hz)
    slope = pairs.slope(direction.imag)
    misfit = LineFit(weight, pairs.lever, pairs.variance).misfit(direction.imag, slope)
    variance = pairs.variance * np.maximum(misfit - _MISFIT_ALLOWANCE, 1.0)
    precision = 1 / variance
    np.fill_diagonal(precision, 0.0)
    best = (-precision.sum(axis=0)).argsort(kind="stable")[:3].tolist()
    noise_s2 = _own_variances(variance, best)
    tilt_s, tilt_s2 = tilts(spectra, magnitude, weight, best)
    echo_s2, echoes_s2 = echo_variances(tilt_s, own_tilt_variances(tilt_s2, noise_s2, best[0]))
    coherent = np.flatnonzero(weight[:, best[0], best[2]] > _COHERENT).tolist() or [0, len(weight) - 1]
    power = np.exp(spectra.log_amplitude - spectra.log_amplitude.max(axis=0))
    cross = (spectra.coherence[:, :, best[0]] * power * power[:, best[0], None]).sum(axis=0)
    norm = np.sqrt(np.square(power).sum(axis=0))
    # The fit over frequency takes the phases of the blocks as known, and their noise as steady.
    widening = np.maximum(spectra.coupling, spectra.scatter_s2 / variance[0])
    drift_s2 = spectra.drift_s2.copy()
    # What all others share may be the reference's.
    widening[0], drift_s2[0] = widening[1:].min(), drift_s2[1:].min()
    step_s = _least_squares(-slope, precision)
    return Delays(
        rows=rows,
        lag_s=spectra.lag_s + step_s,
        noise_s2=_own_variances(variance * np.maximum.outer(widening, widening), best)
        + np.square(_STEP_ERROR * step_s),
        bias_s2=echoes_s2 + drift_s2,
        drift_s2=drift_s2,
        ambiguity_s2=found.ambiguity_s2[rows],
        tilt_s=tilt_s,
        offset_hz=spectra.offset_hz,
        coherence=np.minimum(np.abs(cross) / (norm * norm[best[0]]), 1.0),
        echo_s=math.sqrt(echo_s2),
        second_transmitter=has_second_transmitter(spectra, magnitude, misfit, weight),
        band=(float(spectra.edges_hz[coherent[0]]), float(spectra.edges_hz[coherent[-1] + 1])),
        change=spectra.change,
        blocks=spectra.blocks,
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
    hub = min(max(share, _HUB_SHARE[0]), _HUB_SHARE[1]) * variance[a, b]
    own: Floats = np.maximum(variance[a] - hub, _MIN_OWN_SHARE * variance[a])
    own[a] = hub
    return own
