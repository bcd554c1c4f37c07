"""Revise the result of the ordinary search for signals that repeat: looped beacons, and the receivers' own patterns.

If fewer than three receivers detect a signal, and their spectra show a `comb`, `loops` measures its lines. A signal
that has a comb, no delays, and neither data nor a beginning or an end, is marked as interference.
"""

from dataclasses import replace
from typing import Final

import numpy as np
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, phasor, spread, tapered, tukey
from heimdall.numerics.arrival.recordings import AlignedRecordings, around
from heimdall.numerics.arrival.searching.comb import MIN_SAMPLES, find_comb, has_period
from heimdall.numerics.arrival.searching.comparison import SearchSpec
from heimdall.numerics.arrival.searching.detection.survey import Proposal
from heimdall.numerics.arrival.searching.detection.tuning import Spectra, frame_spectra
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.found import FoundSignal
from heimdall.numerics.arrival.searching.loops import (
    LOOP_SAMPLES,
    are_simultaneous,
    find_loop,
    has_clear_lines,
    sigmas_covering_jumps,
)
from heimdall.numerics.arrival.searching.measurement.cells import Indices
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

_NO_DELAY: Final = 0.05
"""Spread of the lags, as a share of the largest likely one, that few transmitters give by chance."""
_LOUD: Final = 10.0
"""Power over that of all the noise, which a receiver's own pattern seldom has."""
_DELAY_SIGMAS: Final = 3.0
"""Spread of such a signal's lags, in their sigmas, from which it is taken for a delay."""
_FRAMES: Final = 3
"""Frames whose spectra are compared: the recording's halves, and its middle, which shows a burst between them."""
_CHANGE_SIGMAS: Final = 5.0
"""Standard errors by which the changes of two receivers' spectra must correlate, to be more than noise."""
_LEAST_CHANGE: Final = 0.25
"""The least such correlation. Lines of unrelated periods that fall into one bin beat, which gives a little."""
_BINS_PER_VALUE: Final = 2.0
"""Neighbouring bins that the Hann window makes alike."""


def looped(
    recordings: AlignedRecordings, spec: SearchSpec, spectra: Spectra, proposal: Proposal, found: FoundSignal
) -> FoundSignal:
    """Look for a looped signal, where the ordinary search has `found` too little. Return `found` if there is none."""
    if any(fault & (Fault.IDENTICAL | Fault.NOT_SEARCHED) for fault in found.faults.values()):
        return found
    seems_mirrored = any(fault & Fault.MIRRORED for fault in found.faults.values())
    has_other_signal = seems_mirrored or found.arrivals.count > 1 or bool(found.late_s)
    # The candidate may be a beacon that is on for a while, or a burst of something else.
    for span, middle in {(0, recordings.length): recordings.length // 2, proposal.span: proposal.strongest}.items():
        if span[1] - span[0] < MIN_SAMPLES or not has_period(spectra(span, middle), recordings.rate_hz, spec.bands):
            continue
        # The earlier the samples, the less the sample clocks have drifted.
        part = around(0 if proposal.steady else middle, LOOP_SAMPLES, span)
        loop = find_loop(recordings, part, spec, seems_mirrored=seems_mirrored)
        # What may be mere spurs must not replace the diagnosis of another signal.
        if loop and (loop.is_detected or not has_other_signal):
            # The search for clock offsets has taken other repetitions for late arrivals.
            clipped = {row: fault & Fault.CLIPPED for row, fault in found.faults.items()}
            faults = clipped | {row: fault | clipped.get(row, 0) for row, fault in loop.faults.items()}
            if loop.arrivals is None:
                return replace(found, faults=faults, late_s={}, period_s=loop.period_s)
            loop.arrivals.sigma_s[:] = sigmas_covering_jumps(loop.arrivals, recordings, part, spec)
            return FoundSignal(loop.arrivals, loop.band, part, faults=faults, period_s=loop.period_s)
    return found


def without_own_pattern(
    recordings: AlignedRecordings, spec: SearchSpec, proposal: Proposal, found: FoundSignal
) -> FoundSignal:
    """Mark a signal that repeats, and has the same place in all files: receivers of one make share such patterns."""
    rows, (start, stop) = np.flatnonzero(found.arrivals.heard), found.span
    if len(rows) < FEWEST_RECEIVERS or stop - start < MIN_SAMPLES:
        return found
    stored_s = found.arrivals.lag_s[rows] + np.take(recordings.skipped, rows) / recordings.rate_hz
    # Only equal lags in a network that could have given far larger ones are evidence.
    are_small = spread(stored_s) <= _NO_DELAY * spec.likely_lag_s
    if not (are_small and are_simultaneous(stored_s, np.square(found.arrivals.sigma_s[rows]), found.band)):
        return found
    if not has_period(frame_spectra(recordings, found.span, proposal.strongest), recordings.rate_hz, (found.band,)):
        return found
    iq = recordings.cut(*around(0, LOOP_SAMPLES, found.span))
    comb = find_comb(iq, recordings.rate_hz, (found.band,))
    if not has_clear_lines(comb):  # `has_period` expects independent receivers, and is often wrong for equal ones.
        return found
    # A preamble repeats exactly too. But its receivers are not quiet, and its lags are large for a small network.
    least_delay_s = max(_NO_DELAY * spec.crossing_s, _DELAY_SIGMAS * np.median(found.arrivals.sigma_s[rows]))
    is_preamble = spread(stored_s) > least_delay_s and np.median(comb.snr(iq.shape[1])[rows]) > _LOUD
    if is_preamble or _changes(recordings, found, rows, comb.period_s):
        return found
    faults = {row: found.faults.get(row, Fault(0)) | Fault.LOOP_WITHOUT_DELAY for row in rows.tolist()}
    return replace(found, faults={**found.faults, **faults}, period_s=comb.period_s)


def _changes(recordings: AlignedRecordings, found: FoundSignal, rows: Indices, period_s: float) -> bool:
    """Return whether the shared signal begins, ends or carries data. A keyed signal has a comb too, from its clock.

    A pattern has the same spectrum in frames that lie whole periods apart. What differs between them is then each
    receiver's own noise. The logarithm keeps a strong carrier from hiding the weak sidebands that hold the data.
    """
    iq = recordings.cut(*around(sum(found.span) // 2, LOOP_SAMPLES, (0, recordings.length)))[rows]
    iq = iq * phasor(-np.outer(found.arrivals.offset_hz[rows], np.arange(iq.shape[1]) / recordings.rate_hz))
    size, period = iq.shape[1] // 2, period_s * recordings.rate_hz
    starts = np.rint(np.linspace(0, size, _FRAMES) // period * period).astype(np.intp)
    frames = np.stack([iq[:, start : start + size] for start in starts], axis=1)
    bin_hz = scipy.fft.fftfreq(size, 1 / recordings.rate_hz)
    power = np.square(np.abs(scipy.fft.fft(tapered(frames, tukey(size, 1.0)))), dtype=np.float64)
    floor = np.median(power, axis=(1, 2), keepdims=True) + TINY
    levels = np.log1p(power / floor)[..., (found.band[0] <= bin_hz) & (bin_hz <= found.band[1])]
    levels -= levels.mean(axis=2, keepdims=True)  # A change of the gain is none of the signal.
    changes = (levels - levels.mean(axis=1, keepdims=True)).reshape(len(rows), -1)
    changes /= np.linalg.norm(changes, axis=1, keepdims=True) + TINY
    correlation = np.median((changes @ changes.T)[np.triu_indices(len(rows), 1)])
    values = max((_FRAMES - 1) * levels.shape[2] / _BINS_PER_VALUE, 1.0)
    return bool(correlation > max(_CHANGE_SIGMAS / np.sqrt(values), _LEAST_CHANGE))
