"""Compare the recordings within a proposal: detect the signal on short pieces, then measure its delays."""

import math
from dataclasses import dataclass, replace
from typing import Final

import numpy as np
import scipy.fft

from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, Span, around
from heimdall.dsp.arrival.searching.ambiguity import Ambiguity, Detection
from heimdall.dsp.arrival.searching.delays import Delays, measure_delays
from heimdall.dsp.arrival.searching.survey import NEEDED, Proposal
from heimdall.dsp.arrival.spec import FALSE_ALARM, Band

_SHORT_BINS: Final = 768
"""Bandwidth times duration of the first piece. With a threshold near 20, it detects a coherence of 0.16."""
_CLEAR_BINS: Final = _SHORT_BINS // 2
"""The same if the survey sees the signal clearly at every receiver."""
_MEDIUM_BINS: Final = 4 * _SHORT_BINS
"""Of the second piece: 6 dB more sensitive."""
_LONG_BINS: Final = 1 << 15
"""Of the last piece: 16 dB more sensitive than the first. It bounds the time of a test."""
_LAGS_IN_PIECE: Final = 6
"""A piece lasts at least this many times the greatest lag, so that two receivers share 5/6 of it."""
_WHOLE_PART: Final = 1.5
"""A part that is less than this many times as long as a piece is tested whole, which saves a later test."""
_TESTS: Final = 45
"""Greatest number of tests in a search: nine proposals, five times each. They share the false alarms."""
_TEST_CELLS: Final = 1 << 19
"""Bounds the memory and the time of a test, to about 40 ms: the points of all its DFTs."""
_JOB_CELLS: Final = 64 * _TEST_CELLS
"""The budget of a job, which its windows share. Chosen above the 45 tests that a single window can take."""
_MIN_TESTS: Final = 4
"""Tests are made smaller until a window can afford so many: one proposal on a short piece and with three references."""
_MEASUREMENT_CELLS: Final = 1 << 13
"""Cells per receiver that take as long as measuring a short span."""
_ZOOM: Final = 3.0
"""A band is measured again if the receivers are coherent in less than a third of it."""
_ZOOMS: Final = 2
"""Each narrows a band by up to the number of its groups, 16."""
_ZOOM_MARGIN: Final = 1 / 32
"""Share of a band that is added to either side of its coherent part: half of one of 16 groups."""
_STILL_HEARD: Final = 0.8
"""Share of its coherence that a signal keeps elsewhere if its lags still hold. Chosen above any side lobe."""
_SAME_PEAK: Final = 0.25
"""Share of the reciprocal bandwidth within which two lags lie on one peak of the correlation."""
_MIRROR_GAIN: Final = 1.5
"""Factor by which mirroring must raise a coherence. Chosen well above 1, which AM at the centre frequency has."""
_FARTHEST_CLOCK_S: Final = 0.05
"""A clock's offset is looked for up to this: network time and the buffers of a driver stay within it."""
_FAR_LAGS_IN_PIECE: Final = 3
"""The piece for that search lasts this many times its greatest lag, so that two thirds still overlap."""
_FAR_SAMPLES: Final = 1 << 17
"""Bounds that piece: at 2.4 MS/s it reaches 18 ms."""
_BESIDE_BINS: Final = 1 << 13
"""Bandwidth times duration of what is measured on either side of a change. Chosen to cost less than a part."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSpec:
    """What to search.

    Attributes:
        bands: where the signal is, or None to find it.
        max_lag_s: greatest difference of two arrivals, after the stated clock errors are taken out.
        max_offset_hz: greatest difference of two receivers' frequencies.
        false_alarm: probability, per receiver, that noise is taken for the signal.
        windows: number of windows in the job, of which these recordings are one.
        centre_hz: the radio frequency of 0 Hz; 0 = unknown.
        may_retune: whether offsets beyond `max_offset_hz` are looked for if receivers are missing.
        may_fly: whether the transmitter may be fast.
    """

    bands: tuple[Band, ...] | None
    max_lag_s: float
    max_offset_hz: float
    false_alarm: float = FALSE_ALARM
    windows: int = 1
    centre_hz: float = 0.0
    may_retune: bool = False
    may_fly: bool = False


class Comparison:
    """Compares recordings. `detect` and `far_lags_s` spend the budget; several threads may use the rest at once."""

    def __init__(self, recordings: AlignedRecordings, spec: SearchSpec) -> None:
        self._recordings = recordings
        self._spec = spec
        self._max_lag_s = spec.max_lag_s + 1 / recordings.rate_hz  # Clocks are aligned to the nearest sample.
        self._min_piece = math.ceil(_LAGS_IN_PIECE * self._max_lag_s * recordings.rate_hz)
        self._cells_left = _JOB_CELLS // spec.windows
        self._test_cells = min(_TEST_CELLS, self._cells_left // _MIN_TESTS)

    def of(self, recordings: AlignedRecordings) -> "Comparison":
        """Compares corrected recordings, with the budget that is left."""
        other = Comparison(recordings, self._spec)
        other._cells_left = self._cells_left
        return other

    @property
    def exhausted(self) -> bool:
        """Whether the budget is spent."""
        return self._cells_left <= 0

    @property
    def affordable(self) -> int:
        """Number of further measurements that the budget allows."""
        return max(self._cells_left, 0) // (_MEASUREMENT_CELLS * len(self._recordings))

    def parts(self, span: Span) -> list[Span]:
        """Divide a span into parts that are measured at once."""
        return self._recordings.parts(span, self._min_piece)

    def anchor(self, proposal: Proposal) -> Span:
        """The part in which a proposal is strongest."""
        parts = self.parts(proposal.span)
        return next((part for part in parts if proposal.strongest < part[1]), parts[-1])

    def detect(self, proposal: Proposal, part: Span) -> Detection:
        """The detection that most receivers share. Longer pieces are tried if one is missing or has rival peaks.

        The receiver with the most power is not the first reference, because it may have an interferer of its own.
        """
        short = self._piece(proposal, part, _CLEAR_BINS if proposal.clear else _SHORT_BINS)
        ambiguity = self._ambiguity(proposal, short)
        best = self._test(ambiguity, proposal.receivers[1])
        if best.clear == len(self._recordings):
            return best
        medium, long = (self._piece(proposal, part, bins) for bins in (_MEDIUM_BINS, _LONG_BINS))
        if best.count >= NEEDED and medium not in {short, long}:
            # Most often only the farthest receivers are missing.
            missing = np.flatnonzero(~best.heard | (best.ambiguity_s2 > 0)).tolist()
            few = self._ambiguity(proposal, medium, [best.reference, *missing])
            best = max(best.with_rows(missing, self._test(few, 0)), best, key=lambda one: one.count)
            if best.clear == len(self._recordings):
                return best
        if long != short:
            ambiguity = self._ambiguity(proposal, long)
        for reference in proposal.receivers[: min(NEEDED, len(self._recordings) - 1)]:
            if self.exhausted:
                break
            found = self._test(ambiguity, reference)
            if found.count >= best.count:
                best = found
                if found.count >= NEEDED:
                    break
        return best

    def _test(self, ambiguity: Ambiguity, reference: int) -> Detection:
        self._cells_left -= ambiguity.cells
        return ambiguity.detect(reference, self._spec.false_alarm / _TESTS)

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
        """Measure what three or more receivers were found to hear."""
        if detection.count < NEEDED:
            return None
        return measure_delays(self._recordings, part, proposal.bands, detection)

    def zoomed(
        self, proposal: Proposal, part: Span, detection: Detection, delays: Delays
    ) -> tuple[Proposal, Detection, Delays]:
        """Narrow a band that is mostly noise, as the pass band of the receivers' filters may be."""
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
        """Measure another span or band from lags that are known, without a search."""
        heard = np.isin(np.arange(len(self._recordings)), known.rows)
        start = replace(detection.moved(known.rows, known.lag_s, known.offset_hz), reference=known.rows[0], heard=heard)
        delays = self.delays(proposal, part, start)
        return None if delays is None else replace(delays, ambiguity_s2=known.ambiguity_s2)

    def follow(self, proposal: Proposal, part: Span, detection: Detection, known: Delays) -> Delays | None:
        """Measure another span with the same receivers, if they all hear a signal there, at whatever lags."""
        delays = self.resume(proposal, part, detection, known)
        if delays is None:
            return None
        same_peak = np.abs(delays.lag_s - known.lag_s).max() * proposal.width_hz < _SAME_PEAK
        if same_peak and (delays.coherence > _STILL_HEARD * known.coherence).all():
            return delays
        return self.find_again(replace(proposal, strongest=sum(part) // 2), part, known.rows)

    def find_again(self, proposal: Proposal, part: Span, rows: list[int]) -> Delays | None:
        """Detect and measure with these receivers, of which the first is the reference, if they all hear a signal."""
        best = None
        for piece in dict.fromkeys(self._piece(proposal, part, bins) for bins in (_SHORT_BINS, _LONG_BINS)):
            found = self._ambiguity(proposal, piece).detect(rows[0], self._spec.false_alarm)
            if found.heard[rows].all():
                best = replace(found, heard=np.isin(np.arange(len(found.heard)), rows))
                if best.clear == len(rows):
                    break
        return None if best is None else self.delays(proposal, part, best)

    def beside(self, proposal: Proposal, part: Span, change: Span) -> tuple[Span, Span]:
        """Spans of limited length just before and after a change."""
        length = math.ceil(_BESIDE_BINS * self._recordings.rate_hz / proposal.width_hz)
        return (max(part[0], change[0] - length), change[0]), (change[1], min(part[1], change[1] + length))

    def mirrored(self, proposal: Proposal, reference: int, rows: list[int]) -> list[int]:
        """Those of the rows that match the reference better once their spectrum is mirrored, as by swapping I and Q."""
        iq = self._recordings.cut(*self._piece(proposal, self.anchor(proposal), _MEDIUM_BINS))
        both = np.concatenate([iq[[reference, *rows]], iq[rows].conj()])
        found = self._prepared(proposal, both).detect(0, self._spec.false_alarm)
        plain, mirrored = found.coherence[1:].reshape(2, -1)
        better = found.heard[1 + len(rows) :] & (mirrored > _MIRROR_GAIN * plain)
        return [row for row, is_better in zip(rows, better, strict=True) if is_better]

    def far_lags_s(self, proposal: Proposal, reference: int, rows: list[int]) -> dict[int, float]:
        """The lags behind the reference of those rows that have its signal where no position could put it."""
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
            # The row is the base of the test, because only the middle of the other may be used, where the signal is.
            pair = Ambiguity(
                iq[[row, reference]], rate_hz, proposal.bands, reach_s, self._spec.max_offset_hz, self._test_cells
            )
            found = self._test(pair, 0)
            if found.heard[1] and abs(found.lag_s[1]) > self._max_lag_s:
                lags_s[row] = -float(found.lag_s[1])
        return lags_s
