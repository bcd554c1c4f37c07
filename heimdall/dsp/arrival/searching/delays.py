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
    rows = [found.reference, *(row for row in found.heard.nonzero()[0].tolist() if row != found.reference)]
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
    fit = fit_pairs(
        spectra.coherence,
        spectra.log_amplitude,
        spectra.values,
        spectra.frequency_hz,
        spectra.coupling,
        spectra.scatter_s2,
    )
    echo_s2, echoes_s2 = echo_variances(fit.tilt_s, fit.tilt_s2)
    coherent = (fit.third_weight > _COHERENT).nonzero()[0].tolist() or [0, len(fit.third_weight) - 1]
    drift_s2 = spectra.drift_s2.copy()
    drift_s2[0] = min(drift_s2.tolist()[1:])  # What all others share may be the reference's.
    return Delays(
        rows=rows,
        lag_s=spectra.lag_s + fit.step_s,
        noise_s2=fit.noise_s2,
        bias_s2=echoes_s2 + drift_s2,
        drift_s2=drift_s2,
        ambiguity_s2=found.ambiguity_s2.take(rows),
        tilt_s=fit.tilt_s,
        offset_hz=spectra.offset_hz,
        coherence=fit.coherence,
        echo_s=math.sqrt(echo_s2),
        second_transmitter=has_second_transmitter(spectra, fit.misfit, fit.weight),
        band=(spectra.low_hz + coherent[0] * spectra.group_hz, spectra.low_hz + (coherent[-1] + 1) * spectra.group_hz),
        change=spectra.change,
        blocks=spectra.blocks,
    )
