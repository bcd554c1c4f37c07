"""Measure lags precisely, with their variances, from the slope of the phase in every pair's cross-spectrum.

See "Delay and its sigma" in docs/methods.md.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.arrival.bins import Floats
from heimdall.numerics.arrival.recordings import AlignedRecordings, Span
from heimdall.numerics.arrival.searching.detection.ambiguity import Detection
from heimdall.numerics.arrival.searching.measurement.closure import has_second_transmitter
from heimdall.numerics.arrival.searching.measurement.cross_spectra import BlockLags, CrossSpectra, Layout, cross_spectra
from heimdall.numerics.arrival.searching.measurement.multipath import echo_variances
from heimdall.numerics.arrival.searching.measurement.pair_fit import PairFit, fit_pairs
from heimdall.numerics.arrival.spec import Band
from heimdall.numerics.arrival.stacks import in_stacks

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


class Detected(NamedTuple):
    """A signal that at least three receivers have detected in some bands and a span of their recordings."""

    recordings: AlignedRecordings
    span: Span
    bands: tuple[Band, ...]
    found: Detection

    @property
    def rows(self) -> list[int]:
        """The receivers that detect the signal, with the reference first."""
        reference = self.found.reference
        return [reference, *(row for row in self.found.heard.nonzero()[0].tolist() if row != reference)]


def measure_delays(signals: Sequence[Detected]) -> list[Delays | None]:
    """Measure the precise delays of several signals, or None where the receivers have too few samples in common.

    The signals are fitted together, which spreads numpy's overhead. No result depends on another.
    """
    measured: dict[int, Delays | None] = {}
    pending = dict(enumerate(signals))
    for _ in range(_PASSES):
        wanted = {index: Layout.of(*signal, signal.rows) for index, signal in pending.items()}
        layouts = {index: layout for index, layout in wanted.items() if layout is not None}
        spectra = cross_spectra(list(layouts.values()))
        fits = in_stacks(_fitted, spectra, shape=lambda own: own.coherence.shape, size=lambda own: own.coherence.size)
        measured |= dict.fromkeys(pending)
        unsettled = {}
        for index, own, (fit, is_mixed) in zip(layouts, spectra, fits, strict=True):
            signal = pending[index]
            delays = measured[index] = _delays(signal, own, fit, second_transmitter=is_mixed)
            # A residual frequency offset shifts the spectrum, whose slopes then look like weak multipath.
            echo_cycles = delays.echo_s * (signal.bands[-1][1] - signal.bands[0][0])
            if not own.moved < _LINEAR_CYCLES or 0 < echo_cycles < own.moved:
                unsettled[index] = signal._replace(found=signal.found.moved(delays.rows, own.lag_s, own.offset_hz))
        if not (pending := unsettled):
            break
    return [measured[index] for index in range(len(signals))]


def _fitted(spectra: Sequence[CrossSpectra]) -> list[tuple[PairFit, bool]]:
    """Return the fit of each signal's cross-spectra, and whether they show a second transmitter."""
    by_group = zip(*((own.coherence, own.log_amplitude, own.values, own.frequency_hz) for own in spectra), strict=True)
    coherence, log_amplitude, values, frequency_hz = (np.array(each).swapaxes(0, 1).copy() for each in by_group)
    coupling, scatter_s2 = np.array([own.coupling for own in spectra]), np.array([own.scatter_s2 for own in spectra])
    fits = fit_pairs(coherence, log_amplitude, values, frequency_hz, coupling=coupling, scatter_s2=scatter_s2)
    misfit, mean_weight = np.array([fit.misfit for fit in fits]), np.array([fit.mean_weight for fit in fits])
    return list(zip(fits, has_second_transmitter(coherence, values, misfit, mean_weight), strict=True))


def _delays(signal: Detected, spectra: CrossSpectra, fit: PairFit, *, second_transmitter: bool) -> Delays:
    rows = signal.rows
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
        ambiguity_s2=signal.found.ambiguity_s2.take(rows),
        tilt_s=fit.tilt_s,
        offset_hz=spectra.offset_hz,
        coherence=fit.coherence,
        echo_s=math.sqrt(tilt_variance_s2),
        second_transmitter=second_transmitter,
        band=(spectra.low_hz + coherent[0] * spectra.group_hz, spectra.low_hz + (coherent[-1] + 1) * spectra.group_hz),
        change=spectra.change,
        blocks=spectra.blocks,
    )
