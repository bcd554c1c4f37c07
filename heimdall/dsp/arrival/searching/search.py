"""Find the signal that receivers have in common, and measure when each hears it.

1. `survey` proposes up to nine bands and time spans, by their power.
2. `ambiguity` tests a proposal on a short piece, and on a longer one if a receiver seems not to hear it.
3. `delays` measures the first proposal that three receivers hear. A long span is measured in parts.

Steps 1 and 3 take time in proportion to the length of the recording, and step 2 takes a bounded time.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

import numpy as np
import scipy.fft

from heimdall.dsp.arrival.bins import Floats
from heimdall.dsp.arrival.estimates import ArrivalEstimates
from heimdall.dsp.arrival.recordings import AlignedRecordings, Span, around
from heimdall.dsp.arrival.searching.ambiguity import Ambiguity, Detection
from heimdall.dsp.arrival.searching.delays import Delays, measure_delays
from heimdall.dsp.arrival.searching.survey import NEEDED, SHARE_OF_WORK, Proposal, SignalSurvey
from heimdall.dsp.arrival.spec import Band
from heimdall.dsp.progress import report_progress

_MIN_SAMPLES: Final = 32
"""One frame of the survey's shortest DFT."""
_SHORT_BINS: Final = 768
"""Bandwidth times duration of the first piece. With a threshold near 20, it detects a coherence of 0.16."""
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
_ZOOM: Final = 3.0
"""A band is measured again if the receivers are coherent in less than a third of it."""
_ZOOMS: Final = 2
"""Each narrows a band by up to the number of its groups, 16."""
_ZOOM_MARGIN: Final = 1 / 32
"""Share of a band that is added to either side of its coherent part: half of one of 16 groups."""
_AGREE_SIGMAS: Final = 6
"""Parts whose lags differ by more hold different transmitters. Chosen so that chance never does this."""
_AGREE_LOBE: Final = 0.05
"""Share of the reciprocal bandwidth by which they may differ in addition, as fading moves a lag."""
_SCATTER_MARGIN: Final = 2
"""Parts scatter by their own noise. Chosen so that only scatter beyond twice that variance widens the sigma."""
_SECOND_SHARE: Final = 1 / 4
"""Share of the parts' weight that must show a second transmitter. Chosen so that one odd part of many does not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSpec:
    """What to search.

    Attributes:
        bands: where the signal is, or None to find it.
        max_lag_s: greatest difference of two arrivals, after the stated clock errors are taken out.
        max_offset_hz: greatest difference of two receivers' frequencies.
        false_alarm: probability, per receiver, that noise is taken for the signal.
    """

    bands: tuple[Band, ...] | None
    max_lag_s: float
    max_offset_hz: float
    false_alarm: float = 1e-4


@dataclass(frozen=True, slots=True)
class FoundSignal:
    """The result of a search. Its sigmas include echoes.

    Attributes:
        band: the band that was measured, hertz from the centre frequency.
        span: the samples that were measured.
        echo_s: standard deviation of the lags due to echoes; 0 if none were seen.
        second_transmitter: whether there seems to be more than one transmitter in that band and span.
    """

    arrivals: ArrivalEstimates
    band: Band
    span: Span
    echo_s: float = 0.0
    second_transmitter: bool = False


def find_signal(recordings: AlignedRecordings, spec: SearchSpec) -> FoundSignal:
    """Search the recordings. If fewer than three receivers hear a common signal, the result says which two do, if any.

    Raises:
        OverflowError: the power of the samples is beyond single precision.
    """
    bands = spec.bands or ((-recordings.rate_hz / 2, recordings.rate_hz / 2),)
    nobody = ArrivalEstimates.of_nobody(len(recordings), spec.max_lag_s)
    best = FoundSignal(nobody, (bands[0][0], bands[-1][1]), (0, recordings.length))
    if recordings.length < _MIN_SAMPLES or len(recordings) < 2:  # noqa: PLR2004 -- a pair
        return best
    with np.errstate(over="ignore", invalid="ignore"):
        survey = SignalSurvey(recordings, spec.max_lag_s, spec.max_offset_hz)
    search = _Search(recordings, spec)
    for proposal in survey.within(spec.bands) if spec.bands else survey.proposals():
        found = search.measure(proposal)
        if found.arrivals.heard.sum() >= NEEDED:
            return found
        if found.arrivals.heard.sum() > best.arrivals.heard.sum():
            best = found
    return best


class _Search:
    def __init__(self, recordings: AlignedRecordings, spec: SearchSpec) -> None:
        self._recordings = recordings
        self._spec = spec
        self._max_lag_s = spec.max_lag_s + 1 / recordings.rate_hz  # Clocks are aligned to the nearest sample.
        self._min_piece = math.ceil(_LAGS_IN_PIECE * self._max_lag_s * recordings.rate_hz)

    def measure(self, proposal: Proposal) -> FoundSignal:
        """Test a proposal where it is strongest, and measure all of it if three receivers hear it."""
        parts = self._recordings.parts(proposal.span, self._min_piece)
        anchor = next((part for part in parts if proposal.strongest < part[1]), parts[-1])
        detection = self._detect(proposal, anchor)
        delays = self._delays(proposal, anchor, detection)
        if delays is None:
            return FoundSignal(self._without_delays(detection), _edges(proposal), proposal.span)
        if self._spec.bands is None:
            proposal, delays = self._zoomed(proposal, anchor, delays)
        measured, others = {anchor: delays}, False
        for index, part in enumerate(parts):
            if part != anchor and (more := self._follow(proposal, part, delays)):
                if _agree(delays, more, proposal.width_hz):
                    measured[part] = more
                else:
                    others = True
            report_progress(SHARE_OF_WORK + (1 - SHARE_OF_WORK) * (index + 1) / len(parts))
        delays = _combined(list(measured.values()))
        span = (min(measured)[0], max(measured)[1])
        second = others or delays.second_transmitter
        return FoundSignal(self._estimates(delays, detection), _edges(proposal), span, delays.echo_s, second)

    def _detect(self, proposal: Proposal, part: Span) -> Detection:
        """The detection that most receivers share.

        The receiver with the most power is not the first reference, because it may have an interferer of its own.
        """
        false_alarm = self._spec.false_alarm / _TESTS
        short, long = (self._piece(proposal, part, bins) for bins in (_SHORT_BINS, _LONG_BINS))
        ambiguity = self._ambiguity(proposal, short)
        best = ambiguity.detect(proposal.receivers[1], false_alarm)
        if best.count == len(self._recordings):
            return best
        medium = self._piece(proposal, part, _MEDIUM_BINS)
        if best.count >= NEEDED and medium not in {short, long}:
            # Most often only the farthest receivers are missing.
            missing = np.flatnonzero(~best.heard).tolist()
            few = self._ambiguity(proposal, medium, [best.reference, *missing])
            best = best.with_rows(missing, few.detect(0, false_alarm))
            if best.count == len(self._recordings):
                return best
        if long != short:
            ambiguity = self._ambiguity(proposal, long)
        for reference in proposal.receivers[: min(NEEDED, len(self._recordings) - 1)]:
            found = ambiguity.detect(reference, false_alarm)
            if found.count >= best.count:
                best = found
                if found.count >= NEEDED:
                    break
        return best

    def _piece(self, proposal: Proposal, part: Span, bins: int) -> Span:
        wanted = max(math.ceil(bins * self._recordings.rate_hz / proposal.width_hz), self._min_piece)
        length = part[1] - part[0]
        return around(
            proposal.strongest, scipy.fft.prev_fast_len(length if _WHOLE_PART * wanted > length else wanted), part
        )

    def _ambiguity(self, proposal: Proposal, piece: Span, rows: list[int] | None = None) -> Ambiguity:
        iq, rate_hz = self._recordings.cut(*piece), self._recordings.rate_hz
        iq = iq if rows is None else iq[rows]
        return Ambiguity(iq, rate_hz, proposal.bands, self._max_lag_s, self._spec.max_offset_hz)

    def _delays(self, proposal: Proposal, part: Span, detection: Detection) -> Delays | None:
        if detection.count < NEEDED:
            return None
        return measure_delays(self._recordings, part, proposal.bands, detection)

    def _zoomed(self, proposal: Proposal, part: Span, delays: Delays) -> tuple[Proposal, Delays]:
        """Narrow a band that is mostly noise, as the pass band of the receivers' filters may be."""
        for _ in range(_ZOOMS):
            low, high = delays.band
            if _ZOOM * (high - low) > proposal.width_hz:
                break
            margin_hz, (lowest, highest) = proposal.width_hz * _ZOOM_MARGIN, _edges(proposal)
            narrow = replace(proposal, bands=((max(low - margin_hz, lowest), min(high + margin_hz, highest)),))
            again = self._delays(narrow, part, self._detect(narrow, part))
            if again is None or len(again.rows) < len(delays.rows):
                break
            proposal, delays = narrow, again
        return proposal, delays

    def _follow(self, proposal: Proposal, part: Span, first: Delays) -> Delays | None:
        """Measure another part with the receivers of the first, if they all hear it."""
        moved = replace(proposal, strongest=sum(part) // 2)
        for bins in (_SHORT_BINS, _LONG_BINS):
            ambiguity = self._ambiguity(moved, self._piece(moved, part, bins))
            found = ambiguity.detect(first.rows[0], self._spec.false_alarm)
            if found.heard[first.rows].all():
                heard = np.isin(np.arange(len(found.heard)), first.rows)
                return self._delays(moved, part, replace(found, heard=heard))
        return None

    def _without_delays(self, detection: Detection) -> ArrivalEstimates:
        """Say who hears a signal that cannot be measured; more than two would pass for a measurement."""
        heard = detection.heard & (detection.count < NEEDED)
        unknown_s = np.full(len(heard), self._spec.max_lag_s)
        lag_s, coherence = detection.lag_s - self._recordings.time_error_s, np.minimum(detection.coherence, 1.0)
        coherence[detection.reference] *= heard.any()
        found = ArrivalEstimates(lag_s, unknown_s, 0 * lag_s, coherence, detection.offset_hz, heard.astype(np.float64))
        return found.from_mean(self._spec.max_lag_s)

    def _estimates(self, delays: Delays, detection: Detection) -> ArrivalEstimates:
        lag_s, sigma_s, tilt_s, coherence, offset_hz, heard = np.zeros((6, len(self._recordings)))
        coherence[:] = np.minimum(detection.coherence, 1.0)
        rows, limit_s = delays.rows, self._spec.max_lag_s
        lag_s[rows] = delays.lag_s - self._recordings.time_error_s[rows]
        sigma_s[rows] = np.minimum(np.sqrt(delays.noise_s2 + delays.bias_s2), limit_s)
        tilt_s[rows] = np.clip(delays.tilt_s, -limit_s, limit_s)
        coherence[rows], offset_hz[rows], heard[rows] = delays.coherence, delays.offset_hz, 1.0
        return ArrivalEstimates(lag_s, sigma_s, tilt_s, coherence, offset_hz, heard).from_mean(limit_s)


def _edges(proposal: Proposal) -> Band:
    return proposal.bands[0][0], proposal.bands[-1][1]


def _agree(first: Delays, other: Delays, width_hz: float) -> bool:
    """Whether two parts hold the same transmitter."""
    difference = first.lag_s - other.lag_s
    sigma_s = np.sqrt(first.noise_s2 + first.bias_s2 + other.noise_s2 + other.bias_s2)
    allowed_s = _AGREE_SIGMAS * sigma_s + _AGREE_LOBE / width_hz
    return bool((np.abs(difference - np.median(difference)) < allowed_s).all())


def _combined(parts: list[Delays]) -> Delays:
    """The weighted mean of parts. Their noise averages out; their bias and their scatter beyond the noise do not."""
    if len(parts) == 1:
        return parts[0]
    weight = 1 / np.array([part.noise_s2.sum() for part in parts])
    weight /= weight.sum()

    def mean(values: Iterable[Floats | float]) -> Floats:
        return np.asarray(weight @ np.array(list(values)))

    lags_s = [part.lag_s - part.lag_s.mean() for part in parts]
    lag_s, noise_s2 = mean(lags_s), mean(part.noise_s2 for part in parts)
    scatter_s2 = np.maximum(mean(np.square(one - lag_s) for one in lags_s) - _SCATTER_MARGIN * noise_s2, 0.0)
    return replace(
        parts[0],
        lag_s=lag_s,
        noise_s2=mean(share * part.noise_s2 for share, part in zip(weight, parts, strict=True)),
        bias_s2=np.median([part.bias_s2 for part in parts], axis=0) + scatter_s2,
        tilt_s=mean(part.tilt_s - part.tilt_s.mean() for part in parts),
        offset_hz=mean(part.offset_hz for part in parts),
        coherence=mean(part.coherence for part in parts),
        echo_s=float(np.median([part.echo_s for part in parts])),
        second_transmitter=bool(mean(float(part.second_transmitter) for part in parts) > _SECOND_SHARE),
    )
