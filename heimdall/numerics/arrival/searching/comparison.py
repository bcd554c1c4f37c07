"""Detect a signal in a candidate band and time span by correlating short sections, then measure its delays."""

import math
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import numpy as np
import scipy.fft

from heimdall.numerics.arrival.recordings import AlignedRecordings, Samples, Span, around
from heimdall.numerics.arrival.searching.detection.ambiguity import Ambiguity, Correlation, Detection, detect
from heimdall.numerics.arrival.searching.detection.survey import Proposal
from heimdall.numerics.arrival.searching.measurement.delays import Delays, Detected, measure_delays
from heimdall.numerics.arrival.spec import FALSE_ALARM, Band
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

_SHORT_BINS: Final = 768
"""Time-bandwidth product of the first and shortest attempt to detect a signal.

Detection requires this product times the squared coherence to reach about 20. The first attempt therefore detects a
coherence of √(20/768) = 0.16.
"""
_CLEAR_BINS: Final = _SHORT_BINS // 2
"""Time-bandwidth product of the first detection attempt if the signal is strong at every receiver."""
_MEDIUM_BINS: Final = 4 * _SHORT_BINS
"""Time-bandwidth product of the second detection attempt, which is 6 dB more sensitive than the first."""
_LONG_BINS: Final = 1 << 15
"""Time-bandwidth product of the last and longest detection attempt, 16 dB more sensitive than the first."""
_LAGS_IN_PIECE: Final = 6
"""Minimum duration of the section of the recordings that is correlated, as a multiple of the maximum lag.

Even at the maximum lag, 5/6 of the section then contains the same part of the signal at both receivers.
"""
_WHOLE_PART: Final = 1.5
"""Threshold for correlating all available samples instead of a short section of them.

All samples are used if they number less than this multiple of the planned section length. This saves a second detection
test on only slightly more samples.
"""
_TESTS: Final = 45
"""Maximum number of detection tests: five for each of nine candidate signals.

The allowed false-alarm probability is divided among these tests.
"""
_TEST_CELLS: Final = 1 << 19
"""Maximum number of DFT points in one detection test. It bounds memory, and limits a test to about 40 ms."""
_JOB_CELLS: Final = 64 * _TEST_CELLS
"""A job's computation budget for detecting signals, counted in DFT points.

It pays for 64 detection tests of the maximum size. A job with one time window needs at most 45. In a job with several
windows, they share the budget.
"""
_MIN_TESTS: Final = 4
"""Minimum number of detection tests per time window. Tests are shortened to fit this many into the budget.

One candidate signal needs four tests: one on a short section, and three with different reference receivers.
"""
_MEASUREMENT_CELLS: Final = 1 << 13
"""Amount charged to a job's computation budget for one short delay measurement, in DFT points per receiver."""
_ZOOM: Final = 3.0
"""Threshold for measuring delays again in only the part of the band where the receivers are coherent.

The whole band must be at least this many times as wide as that part.
"""
_ZOOMS: Final = 2
"""Maximum number of times to narrow a band to its coherent part. Each step narrows it up to 16-fold."""
_ZOOM_MARGIN: Final = 1 / 32
"""Margin kept on each side when a band is narrowed to the part where the receivers are coherent.

It is a fraction of the original bandwidth, and equals half of one of the band's 16 frequency groups.
"""
_STILL_HEARD: Final = 0.8
"""Threshold for reusing known lags in another time span, as a fraction of the original coherence.

If the coherence at those lags falls below the threshold, the lags are searched for again. The threshold is higher than
any side lobe of the correlation.
"""
_SAME_PEAK: Final = 0.25
"""Largest difference between two lags on the same correlation peak, in units of 1/bandwidth."""
MIRROR_GAIN: Final = 1.5
"""Threshold for detecting swapped I and Q: the factor by which swapping them back must raise the coherence.

The factor is well above 1, because an AM signal at the centre frequency is equally coherent with and without a swap.
"""
_FARTHEST_CLOCK_S: Final = 0.05
"""Largest clock offset to search for. Errors from network time and driver buffering stay within it."""
_FAR_LAGS_IN_PIECE: Final = 3
"""Duration of the section that is correlated to find a clock offset, as a multiple of the largest lag tried.

At that lag, two receivers' sections still overlap by two thirds.
"""
_FAR_SAMPLES: Final = 1 << 17
"""Maximum number of samples in the clock-offset search. At 2.4 MS/s, this finds offsets of up to 18 ms."""
_BESIDE_BINS: Final = 1 << 13
"""Time-bandwidth product of the two sections that are compared to confirm a sudden change in delay.

One section lies before the suspected change and one after it. They are kept short to save time.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSpec:
    """The settings of a signal search.

    Attributes:
        bands: the signal's frequency bands, or None to find them.
        max_lag_s: largest difference between two arrivals, after known clock errors are removed.
        likely_lag_s: the same with only those echoes that are plausible for the network's size.
        max_offset_hz: largest frequency offset between two receivers.
        clock_sigmas_s: the standard deviation of each receiver's clock. Noise far below it need not be averaged out.
        false_alarm: probability, per receiver, that noise is mistaken for the signal.
        windows: number of time windows in the job, which share its computation budget.
        centre_hz: the radio frequency of the baseband's centre, or 0 if unknown.
        may_retune: whether to search beyond `max_offset_hz` if some receivers miss the signal.
        may_fly: whether the transmitter may be moving fast.
        may_loop: whether to search for a looped signal if too few receivers detect another.
        crossing_s: the signal's travel time over the longest baseline.
    """

    bands: tuple[Band, ...] | None
    max_lag_s: float
    likely_lag_s: float
    max_offset_hz: float
    clock_sigmas_s: tuple[float, ...]
    false_alarm: float = FALSE_ALARM
    windows: int = 1
    centre_hz: float = 0.0
    may_retune: bool = False
    may_fly: bool = False
    may_loop: bool = False
    crossing_s: float = math.inf


class Opening(NamedTuple):
    """The first test of a candidate signal in a part of the recordings. It correlates only the section `short`."""

    proposal: Proposal
    part: Span
    short: Span
    correlation: Correlation


class Comparison:
    """Detects signals and measures their delays by correlating recordings, within a computation budget.

    `detect` and `far_lags_s` consume the budget. Methods that do not are thread-safe.
    """

    def __init__(self, recordings: AlignedRecordings, spec: SearchSpec) -> None:
        self._recordings = recordings
        self._spec = spec
        self._max_lag_s = spec.max_lag_s + 1 / recordings.rate_hz  # Clocks are aligned to the nearest sample.
        self._min_piece = math.ceil(_LAGS_IN_PIECE * self._max_lag_s * recordings.rate_hz)
        self._cells_left = _JOB_CELLS // spec.windows
        self._test_cells = min(_TEST_CELLS, self._cells_left // _MIN_TESTS)

    def of(self, recordings: AlignedRecordings) -> Comparison:
        """Return a `Comparison` for other recordings that inherits the remaining computation budget."""
        other = Comparison(recordings, self._spec)
        other._cells_left = self._cells_left
        return other

    @property
    def exhausted(self) -> bool:
        """Whether the computation budget is used up."""
        return self._cells_left <= 0

    @property
    def affordable(self) -> int:
        """The number of further delay measurements that the computation budget allows."""
        return max(self._cells_left, 0) // (_MEASUREMENT_CELLS * len(self._recordings))

    def parts(self, span: Span) -> list[Span]:
        """Divide a time span into parts that are small enough to process in one go."""
        return self._recordings.parts(span, self._min_piece)

    def anchor(self, proposal: Proposal) -> Span:
        """Return the part of a candidate's time span in which the signal is strongest."""
        parts = self.parts(proposal.span)
        return next((part for part in parts if proposal.strongest < part[1]), parts[-1])

    def detect(self, proposal: Proposal, part: Span) -> Detection:
        """Test which receivers detect a candidate signal, and return the attempt with the most detections.

        Longer sections are tried if a receiver misses the signal or has an ambiguous lag. The second strongest receiver
        is the first reference, because the strongest may owe its power to a local interferer.
        """
        opening = self.opening(proposal, part)
        return self.concluded(opening, *detect([opening.correlation]))

    def opening(self, proposal: Proposal, part: Span) -> Opening:
        """Prepare the first test of `detect`, so that it can be computed together with those of other jobs."""
        short = self._piece(proposal, part, _CLEAR_BINS if proposal.clear else _SHORT_BINS)
        return Opening(proposal, part, short, self._charged(self._ambiguity(proposal, short), proposal.receivers[1]))

    def concluded(self, opening: Opening, first: Detection) -> Detection:
        """Do the rest of `detect`, given the result of its first test."""
        (proposal, part, short, (ambiguity, *_)), best = opening, first
        if best.clear == len(self._recordings):
            return best
        medium, long = (self._piece(proposal, part, bins) for bins in (_MEDIUM_BINS, _LONG_BINS))
        if best.count >= FEWEST_RECEIVERS and medium not in {short, long}:
            # Most often only the farthest receivers are missing.
            missing = np.flatnonzero(~best.heard | (best.ambiguity_s2 > 0)).tolist()
            few = self._ambiguity(proposal, medium, [best.reference, *missing])
            best = max(best.with_rows(missing, self._test(few, 0)), best, key=lambda detection: detection.count)
            if best.clear == len(self._recordings):
                return best
        if long != short:
            ambiguity = self._ambiguity(proposal, long)
        for reference in proposal.receivers[: min(FEWEST_RECEIVERS, len(self._recordings) - 1)]:
            if self.exhausted:
                break
            found = self._test(ambiguity, reference)
            if found.count >= best.count:
                best = found
                if found.count >= FEWEST_RECEIVERS:
                    break
        return best

    def _test(self, ambiguity: Ambiguity, reference: int) -> Detection:
        return detect([self._charged(ambiguity, reference)])[0]

    def _charged(self, ambiguity: Ambiguity, reference: int) -> Correlation:
        """Charge a correlation to the computation budget."""
        self._cells_left -= ambiguity.cells
        return Correlation(ambiguity, reference, self._spec.false_alarm / _TESTS)

    def _piece(self, proposal: Proposal, part: Span, bins: int) -> Span:
        wanted = max(math.ceil(bins * self._recordings.rate_hz / proposal.width_hz), self._min_piece)
        length = part[1] - part[0]
        return around(
            proposal.strongest,
            scipy.fft.prev_fast_len(length if _WHOLE_PART * wanted > length else wanted, real=True),
            part,
        )

    def _ambiguity(self, proposal: Proposal, piece: Span, rows: list[int] | None = None) -> Ambiguity:
        iq = self._recordings.cut(*piece)
        return self._prepared(proposal, iq if rows is None else iq[rows])

    def _prepared(self, proposal: Proposal, iq: Samples) -> Ambiguity:
        rate_hz, max_offset_hz = self._recordings.rate_hz, self._spec.max_offset_hz
        return Ambiguity(iq, rate_hz, proposal.bands, self._max_lag_s, max_offset_hz, self._test_cells)

    def delays(self, proposal: Proposal, part: Span, detection: Detection) -> Delays | None:
        """Measure the delays of a detected signal. Return None if there are too few receivers or samples."""
        if detection.count < FEWEST_RECEIVERS:
            return None
        return measure_delays([Detected(self._recordings, part, proposal.bands, detection)])[0]

    def zoomed(
        self, proposal: Proposal, part: Span, detection: Detection, delays: Delays
    ) -> tuple[Proposal, Detection, Delays]:
        """Narrow a candidate's band to its coherent part and measure again, if most of the band is noise.

        This happens when the passband of the receivers' filters is mistaken for the signal's band.
        """
        for _ in range(_ZOOMS):
            low, high = delays.band
            if _ZOOM * (high - low) > proposal.width_hz or self.exhausted:
                break
            margin_hz, (lowest, highest) = proposal.width_hz * _ZOOM_MARGIN, proposal.edges_hz
            narrow = replace(proposal, bands=((max(low - margin_hz, lowest), min(high + margin_hz, highest)),))
            found = self.detect(narrow, part)
            again = self.delays(narrow, part, found)
            if again is None or len(again.rows) < len(delays.rows):
                break
            proposal, detection, delays = narrow, found, again
        return proposal, detection, delays

    def resume(self, proposal: Proposal, part: Span, detection: Detection, known: Delays) -> Delays | None:
        """Measure delays in another time span or band, starting from known lags instead of searching for them."""
        heard = np.isin(np.arange(len(self._recordings)), known.rows)
        start = replace(detection.moved(known.rows, known.lag_s, known.offset_hz), reference=known.rows[0], heard=heard)
        delays = self.delays(proposal, part, start)
        return None if delays is None else replace(delays, ambiguity_s2=known.ambiguity_s2)

    def follow(self, proposal: Proposal, part: Span, detection: Detection, known: Delays) -> Delays | None:
        """Measure delays in another time span with the same receivers, searching again if the lags have changed.

        Return None unless all of those receivers detect a signal there.
        """
        delays = self.resume(proposal, part, detection, known)
        if delays is None:
            return None
        same_peak = np.abs(delays.lag_s - known.lag_s).max() * proposal.width_hz < _SAME_PEAK
        if same_peak and (delays.coherence > _STILL_HEARD * known.coherence).all():
            return delays
        return self.find_again(replace(proposal, strongest=sum(part) // 2), part, known.rows)

    def find_again(self, proposal: Proposal, part: Span, rows: list[int]) -> Delays | None:
        """Detect a signal and measure its delays, using the receivers `rows` with the first as the reference.

        Return None unless all of them detect the signal.
        """
        best = None
        for piece in dict.fromkeys(self._piece(proposal, part, bins) for bins in (_SHORT_BINS, _LONG_BINS)):
            (found,) = detect([Correlation(self._ambiguity(proposal, piece), rows[0], self._spec.false_alarm)])
            if found.heard[rows].all():
                best = replace(found, heard=np.isin(np.arange(len(found.heard)), rows))
                if best.clear == len(rows):
                    break
        return None if best is None else self.delays(proposal, part, best)

    def beside(self, proposal: Proposal, part: Span, change: Span) -> tuple[Span, Span]:
        """Return two short time spans, one just before and one just after a suspected step in delay."""
        length = math.ceil(_BESIDE_BINS * self._recordings.rate_hz / proposal.width_hz)
        return (max(part[0], change[0] - length), change[0]), (change[1], min(part[1], change[1] + length))

    def mirrored(self, proposal: Proposal, reference: int, rows: list[int]) -> list[int]:
        """Return the receivers among `rows` that match the reference better with I and Q swapped."""
        iq = self._recordings.cut(*self._piece(proposal, self.anchor(proposal), _MEDIUM_BINS))
        both = np.concatenate([iq[[reference, *rows]], iq[rows].conj()])
        (found,) = detect([Correlation(self._prepared(proposal, both), 0, self._spec.false_alarm)])
        plain, mirrored = found.coherence[1:].reshape(2, -1)
        better = found.heard[1 + len(rows) :] & (mirrored > MIRROR_GAIN * plain)
        return [row for row, is_better in zip(rows, better, strict=True) if is_better]

    def far_lags_s(self, proposal: Proposal, reference: int, rows: list[int]) -> dict[int, float]:
        """Search the receivers `rows` for the signal at physically impossible lags, which indicate a clock offset.

        Return the lag behind the reference for each receiver where the signal is found.
        """
        rate_hz, length = self._recordings.rate_hz, self._recordings.length
        wanted_s = max(_FAR_LAGS_IN_PIECE * _FARTHEST_CLOCK_S, _SHORT_BINS / proposal.width_hz)
        size = scipy.fft.prev_fast_len(min(math.ceil(wanted_s * rate_hz), _FAR_SAMPLES, length))
        reach_s = min(size / rate_hz / _FAR_LAGS_IN_PIECE, _FARTHEST_CLOCK_S)
        if reach_s <= self._max_lag_s:
            return {}
        iq, lags_s = self._recordings.cut(*around(proposal.strongest, size, (0, length))), {}
        for row in rows:
            if self.exhausted:
                break
            # The roles are swapped because the second recording may be cut to its middle, where its signal must lie.
            pair = Ambiguity(
                iq[[row, reference]], rate_hz, proposal.bands, reach_s, self._spec.max_offset_hz, self._test_cells
            )
            found = self._test(pair, 0)
            if found.heard[1] and abs(found.lag_s[1]) > self._max_lag_s:
                lags_s[row] = -float(found.lag_s[1])
        return lags_s
