"""Measure lags precisely, with their variances, from the slope of the phase in every pair's cross-spectrum.

See "Delay and its sigma" in docs/methods.md.
"""

import math
from dataclasses import dataclass
from typing import Final

from heimdall.dsp.arrival.bins import Floats
from heimdall.dsp.arrival.recordings import AlignedRecordings, Span
from heimdall.dsp.arrival.searching.ambiguity import Detection
from heimdall.dsp.arrival.searching.closure import has_second_transmitter
from heimdall.dsp.arrival.searching.cross_spectra import BlockLags, CrossSpectra, cross_spectra
from heimdall.dsp.arrival.searching.echoes import echo_variances
from heimdall.dsp.arrival.searching.pair_fit import fit_pairs
from heimdall.dsp.arrival.spec import Band

_LINEAR_CYCLES: Final = 0.05
"""Convergence threshold for refining lags and frequency offsets, in cycles of phase.

Errors in these estimates make the phase rotate within each time-frequency cell. If it rotates by more than this
threshold, the cross-spectra are computed again with the refined estimates. At the threshold, the rotation costs 1 % of
the squared coherence.
"""
_PASSES: Final = 3
"""Maximum number of passes that refine the lags and frequency offsets.

A limit is needed because the passes do not converge if a lag and an offset have the same effect, as for a chirp.
"""
_COHERENT: Final = 12.0
"""Inverse variance of the phase above which a group of frequency bins counts as coherent.

Noise alone reaches this value in about one of 5,000 groups.
"""


@dataclass(frozen=True, eq=False, slots=True)
class Delays:
    """The delays measured at the receivers that detect a signal. Arrays have one element per such receiver.

    Attributes:
        rows: the indices of these receivers.
        noise_s2: lag variance due to noise, which a longer recording would reduce.
        bias_s2: lag variance due to multipath and drift, which does not average out.
        drift_s2: the part of `bias_s2` that is due to drift.
        ambiguity_s2: lag variance due to secondary correlation peaks.
        coherence: coherence with the best receiver.
        echo_s: standard deviation of the lags due to multipath.
        band: the frequency band in which the receivers are coherent.
        change: range of samples in which a lag may have jumped, or None.
        blocks: the lags of the individual time blocks, used to estimate the drift rate.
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
        """The total variance of each lag."""
        return self.noise_s2 + self.bias_s2 + self.ambiguity_s2


def measure_delays(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection
) -> Delays | None:
    """Measure precise delays at the receivers that detect a signal, of which there must be at least three.

    Return None if they have too few samples in common.
    """
    rows = [found.reference, *(row for row in found.heard.nonzero()[0].tolist() if row != found.reference)]
    for _ in range(_PASSES):
        spectra = cross_spectra(recordings, span, bands, found, rows)
        if spectra is None:
            return None
        delays = _fitted(spectra, rows, found)
        # A residual frequency offset shifts the spectrum, whose slopes then look like weak multipath.
        if spectra.moved < _LINEAR_CYCLES and not 0 < delays.echo_s * (bands[-1][1] - bands[0][0]) < spectra.moved:
            break
        found = found.moved(rows, spectra.lag_s, spectra.offset_hz)
    return delays


def _fitted(spectra: CrossSpectra, rows: list[int], found: Detection) -> Delays:
    fit = fit_pairs(
        spectra.coherence,
        spectra.log_amplitude,
        spectra.values,
        spectra.frequency_hz,
        spectra.coupling,
        spectra.scatter_s2,
    )
    tilt_variance_s2, multipath_s2 = echo_variances(fit.tilt_s, fit.tilt_s2)
    coherent = (fit.third_weight > _COHERENT).nonzero()[0].tolist() or [0, len(fit.third_weight) - 1]
    drift_s2 = spectra.drift_s2.copy()
    drift_s2[0] = min(drift_s2.tolist()[1:])  # Drift common to all pairs may come from the reference.
    return Delays(
        rows=rows,
        lag_s=spectra.lag_s + fit.step_s,
        noise_s2=fit.noise_s2,
        bias_s2=multipath_s2 + drift_s2,
        drift_s2=drift_s2,
        ambiguity_s2=found.ambiguity_s2.take(rows),
        tilt_s=fit.tilt_s,
        offset_hz=spectra.offset_hz,
        coherence=fit.coherence,
        echo_s=math.sqrt(tilt_variance_s2),
        second_transmitter=has_second_transmitter(spectra, fit.misfit, fit.weight),
        band=(spectra.low_hz + coherent[0] * spectra.group_hz, spectra.low_hz + (coherent[-1] + 1) * spectra.group_hz),
        change=spectra.change,
        blocks=spectra.blocks,
    )
