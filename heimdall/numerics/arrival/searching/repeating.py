"""Revise the result of the ordinary search for signals that repeat: looped beacons, and the receivers' own patterns.

If fewer than three receivers detect a signal, and their spectra show a `comb`, `loops` measures its lines. A signal
that has a comb but no delays is marked as interference.
"""

from dataclasses import replace
from typing import Final

import numpy as np

from heimdall.numerics.arrival.bins import spread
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
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

_NO_DELAY: Final = 0.05
"""Spread of the lags, as a share of the largest likely one, that few transmitters give by chance."""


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
    if spread(stored_s) > _NO_DELAY * spec.likely_lag_s:
        return found
    if not are_simultaneous(stored_s, np.square(found.arrivals.sigma_s[rows]), found.band):
        return found
    if not has_period(frame_spectra(recordings, found.span, proposal.strongest), recordings.rate_hz, (found.band,)):
        return found
    comb = find_comb(recordings.cut(*around(0, LOOP_SAMPLES, found.span)), recordings.rate_hz, (found.band,))
    if not has_clear_lines(comb):  # `has_period` expects independent receivers, and is often wrong for equal ones.
        return found
    faults = {row: found.faults.get(row, Fault(0)) | Fault.LOOP_WITHOUT_DELAY for row in rows.tolist()}
    return replace(found, faults={**found.faults, **faults}, period_s=comb.period_s)
