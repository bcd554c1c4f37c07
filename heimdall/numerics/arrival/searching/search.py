"""Find the signal that the receivers have in common, and measure its time of arrival at each.

1. `survey` proposes up to nine candidates (bands and time spans), based on their power.
2. `comparison` tests a candidate on a short section, and on a longer one if a receiver misses the signal.
3. The first candidate that three receivers detect is measured, including its other frequency hops and bursts. A long
   signal is measured in parts, which `segments` combines. `stretch` corrects for sample-clock offset and Doppler, and
   `fading` checks for a second transmitter.
4. If receivers miss the signal or have low coherence, `tuning` looks for larger frequency offsets, and the search is
   repeated.
5. If a receiver has power in the band but no detection, much larger lags are searched to reveal a clock offset.
6. If a second transmitter is suspected beside a dominant DC offset, the search is repeated without that offset.
7. `repeating` looks for a looped signal if too few receivers detect another, and marks the receivers' own interference.

Step 1 takes time in proportion to the length of the recording. Step 2 takes a bounded time, and so does step 3 once
more samples could not shrink the ellipse.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.numerics.arrival.bins import Floats, centred, largest, spread
from heimdall.numerics.arrival.estimates import ArrivalEstimates
from heimdall.numerics.arrival.recordings import AlignedRecordings, Span
from heimdall.numerics.arrival.searching.comparison import Comparison, Opening, SearchSpec
from heimdall.numerics.arrival.searching.detection.ambiguity import Detection, detect
from heimdall.numerics.arrival.searching.detection.survey import SHARE_OF_WORK, Proposal, SignalSurvey
from heimdall.numerics.arrival.searching.detection.tuning import Spectra, frame_spectra, tuning_offsets_hz
from heimdall.numerics.arrival.searching.faults import Fault, sample_faults, short_pulses
from heimdall.numerics.arrival.searching.found import FoundSignal
from heimdall.numerics.arrival.searching.measurement.delays import Delays, Detected, measure_delays
from heimdall.numerics.arrival.searching.measurement.fading import Company, company
from heimdall.numerics.arrival.searching.measurement.sampling import are_enough, spread_parts
from heimdall.numerics.arrival.searching.measurement.segments import Jump, Segment, agree, combined, differ, first_jump
from heimdall.numerics.arrival.searching.measurement.stretch import Slopes, at_first_sample
from heimdall.numerics.arrival.searching.repeating import looped, without_own_pattern
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.parallel import map_parts

_MIN_SAMPLES: Final = 32
"""Minimum length of a recording, which is one frame of the shortest spectrogram DFT."""
_SPLITS: Final = 3
"""Maximum number of times that a signal is split at a sudden change in delay.

After each split, the earlier part is searched for another change.
"""
_PREDICTED_CYCLES: Final = 0.1
"""Largest phase uncertainty at which another hop of a frequency-hopping signal is included, in cycles.

The lags measured so far predict the phase at the new hop's frequency. This limit applies to the standard deviation of
that prediction.
"""
_POOR_COHERENCE: Final = 0.8
"""Coherence below which a receiver is tested for swapped I and Q.

Swapping mirrors the spectrum, and the coherence between an FM signal and its mirror image is below this value.
"""
_EVIDENT_LEVEL: Final = 2.0
"""In-band power, relative to the noise, above which a receiver evidently has a signal. This is an SNR of 0 dB."""
_ALIKE_LEVEL: Final = 0.9
"""Power threshold for suspecting that a receiver has the signal, although correlation did not detect it there.

The threshold is a fraction of the median in-band power of the receivers that did detect the signal. A threshold
relative to the noise would miss short bursts and band-filling signals, whose mean power barely exceeds the estimated
noise.
"""
_WIDENINGS: Final = 3
"""Maximum number of times that the measured band is widened to include more frequency hops.

Each widening makes the lags more precise, which allows more distant hops to be included in the next one.
"""
_MOST_ERROR: Final = 200e-6
"""Largest relative frequency error between two receivers. The cheapest crystals are specified to ±100 ppm."""
_BETTER: Final = 1.1
"""Minimum improvement needed to accept a correction of large frequency offsets.

The product of the receivers' coherences must rise by this factor, unless more receivers now detect the signal.
"""
_NEGLIGIBLE_SIGMAS: Final = 0.25
"""Lag error, in sigmas, below which the correction for sample-clock offset and Doppler is skipped."""
_HARMLESS_CYCLES: Final = 0.1
"""Largest change in delay during a signal that is tolerated without resampling, in units of 1/bandwidth.

Such a change lowers the coherence by less than 1 %.
"""
_STRETCHED_SHARE, _STRETCHED_SIGMAS = 0.15, 4.0
"""Thresholds that the measured drift in delay must exceed before the recordings are resampled to remove it.

The drift must reach 15 % of the value that the frequency offsets predict, and be significant at four sigmas. The
fraction is low because a large drift is strongly underestimated.
"""


def find_signals(jobs: Sequence[tuple[AlignedRecordings, SearchSpec]]) -> list[FoundSignal]:
    """Find the signal that each job's recordings have in common, and measure its times of arrival.

    If only two receivers detect a common signal, the result identifies them. No job's result depends on another.

    Raises:
        OverflowError: the power of the samples is beyond single precision.
    """
    searches = {index: _Search.of(*job) for index, job in enumerate(jobs) if _can_be_searched(job[0])}
    # Most searches end with their first candidate. Its steps are faster if each runs for all jobs in turn.
    firsts = dict(zip(searches, _first_attempts(list(searches.values())), strict=True))
    return [
        _finished(*job, searches[index], firsts[index]) if index in searches else _nothing(*job)
        for index, job in enumerate(jobs)
    ]


def _can_be_searched(recordings: AlignedRecordings) -> bool:
    return recordings.length >= _MIN_SAMPLES and len(recordings) > 1


def _first_attempts(searches: Sequence[_Search]) -> list[_Attempt]:
    openings = [search.opening() for search in searches]
    firsts = detect([opening.correlation for opening in openings])
    signals = list(map(_Search.detected, searches, openings, firsts, strict=True))
    delays = iter(measure_delays([signal for signal in signals if signal.found.count >= FEWEST_RECEIVERS]))
    return [
        _Attempt(opening.proposal, signal.found, next(delays) if signal.found.count >= FEWEST_RECEIVERS else None)
        for opening, signal in zip(openings, signals, strict=True)
    ]


def _finished(recordings: AlignedRecordings, spec: SearchSpec, search: _Search, first: _Attempt) -> FoundSignal:
    spectra = cache(partial(frame_spectra, recordings))
    found, proposal = _searched(search, spectra, first)
    # The bins of a tone are cleared, but a strong one leaks beyond them. That leakage is coherent between receivers.
    if found.second_transmitter and (centred_iq := recordings.without_dc(found.span)):
        again, _ = _searched(_Search.of(centred_iq, spec), partial(frame_spectra, centred_iq))
        if not again.second_transmitter and again.arrivals.count >= found.arrivals.count:
            return again
    if spec.may_loop and found.arrivals.count < FEWEST_RECEIVERS <= len(recordings):
        return looped(recordings, spec, spectra, proposal, found)
    return without_own_pattern(recordings, spec, proposal, found) if spec.may_loop else found


def _searched(search: _Search, spectra: Spectra, first: _Attempt | None = None) -> tuple[FoundSignal, Proposal]:
    found, proposal = search.best(first)
    if (retuned := search.retuned(found, proposal, spectra)) is not None:
        again, its_proposal = retuned.best()
        if _is_better(again.arrivals, found.arrivals):
            search, found, proposal = retuned, again, its_proposal
    return search.with_clock_offsets(search.with_faults(found, proposal), proposal), proposal


def _nothing(recordings: AlignedRecordings, spec: SearchSpec) -> FoundSignal:
    bands = spec.bands or ((-recordings.rate_hz / 2, recordings.rate_hz / 2),)
    nobody = ArrivalEstimates.of_nobody(len(recordings), spec.max_lag_s)
    return FoundSignal(nobody, (bands[0][0], bands[-1][1]), (0, recordings.length))


def _survey(recordings: AlignedRecordings, spec: SearchSpec) -> SignalSurvey:
    with np.errstate(over="ignore", invalid="ignore"):
        return SignalSurvey(recordings, spec.max_lag_s, spec.max_offset_hz)


def _is_better(new: ArrivalEstimates, old: ArrivalEstimates) -> bool:
    if new.count != old.count:
        return new.count > old.count
    return bool(np.sort(new.coherence)[:-1].prod() > _BETTER * np.sort(old.coherence)[:-1].prod())


class _Attempt(NamedTuple):
    """The detection of a candidate signal in its strongest part, and its delays there if three receivers detect it."""

    proposal: Proposal
    detection: Detection
    delays: Delays | None


class _Measured(NamedTuple):
    """The measurement of a candidate signal.

    `same` holds the time segments that come from the same transmitter, and ends where a receiver lost samples. `delays`
    is the mean of the delays in those segments.
    """

    proposal: Proposal
    detection: Detection
    same: list[Segment]
    delays: Delays
    jump: Jump | None
    company: Company

    @property
    def parts(self) -> list[Delays]:
        return [segment.delays for segment in self.same]


class _Search:
    def __init__(
        self, recordings: AlignedRecordings, spec: SearchSpec, survey: SignalSurvey, compare: Comparison
    ) -> None:
        self._recordings, self._spec, self._survey, self._compare = recordings, spec, survey, compare
        self.proposals = survey.within(spec.bands) if spec.bands else survey.proposals()
        """The candidates that have not been tried. There is at least one at first, the whole band."""

    @classmethod
    def of(cls, recordings: AlignedRecordings, spec: SearchSpec) -> Self:
        return cls(recordings, spec, _survey(recordings, spec), Comparison(recordings, spec))

    def best(self, first: _Attempt | None = None) -> tuple[FoundSignal, Proposal]:
        """Measure the first candidate signal that three receivers detect.

        If there is none, return the candidate that the most receivers detect. `first` is an attempt made already.
        """
        best, chosen, most = None, None, 0
        for proposal in chain([first.proposal] if first else [], self.proposals):
            chosen = chosen or proposal
            if self._compare.exhausted and not first:
                faults = dict.fromkeys(range(len(self._recordings)), Fault.NOT_SEARCHED)
                return replace(best or _nothing(self._recordings, self._spec), faults=faults), chosen
            found, first = self._measure(first or self.attempt(proposal)), None
            if (count := found.arrivals.count) > most:
                best, chosen, most = found, proposal, count
            if count >= FEWEST_RECEIVERS:
                break
        assert chosen is not None, "the whole band is always proposed"
        return best or _nothing(self._recordings, self._spec), chosen

    def opening(self) -> Opening:
        """Prepare the first test of the next candidate signal, in its strongest part."""
        proposal = next(self.proposals)
        return self._compare.opening(proposal, self._compare.anchor(proposal))

    def detected(self, opening: Opening, first: Detection) -> Detected:
        """Test which receivers detect that signal, given the result of the first test."""
        found = self._compare.concluded(opening, first)
        return Detected(self._recordings, opening.part, opening.proposal.bands, found)

    def attempt(self, proposal: Proposal) -> _Attempt:
        """Try to detect a candidate signal, and to measure its delays, in its strongest part."""
        anchor = self._compare.anchor(proposal)
        detection = self._compare.detect(proposal, anchor)
        return _Attempt(proposal, detection, self._compare.delays(proposal, anchor, detection))

    def retuned(self, found: FoundSignal, proposal: Proposal, spectra: Spectra) -> _Search | None:
        """Return a new search with large frequency offsets removed, or None if that would not help.

        Such offsets are looked for only if a receiver misses the signal or has low coherence.
        """
        arrivals, spec = found.arrivals, self._spec
        is_poor = arrivals.count < len(self._recordings) or min(arrivals.coherence.tolist()) < _POOR_COHERENCE
        if not (spec.may_retune and is_poor) or self._compare.exhausted:
            return None
        reference = int(arrivals.coherence.argmax()) if arrivals.heard.any() else proposal.receivers[1]
        most_hz = _MOST_ERROR * abs(spec.centre_hz) or math.inf
        magnitude = spectra(proposal.span, proposal.strongest)
        tuning_hz = tuning_offsets_hz(magnitude, self._recordings.rate_hz, reference, most_hz)
        if np.ptp(tuning_hz) <= spec.max_offset_hz:
            return None
        recordings = replace(self._recordings, tuning_hz=tuning_hz)
        return _Search(recordings, spec, _survey(recordings, spec), self._compare.of(recordings))

    def _measure(self, attempt: _Attempt) -> FoundSignal:
        """Measure a candidate signal, and extrapolate its lags to the time of the first sample."""
        proposal, measured = attempt.proposal, self.measured(attempt)
        if isinstance(measured, Detection):
            return FoundSignal(self._without_delays(measured), proposal.edges_hz, proposal.span)
        delays, stretch = measured.delays, self._stretch(measured.delays)
        end_s = measured.same[-1].span[1] / self._recordings.rate_hz
        if largest(stretch) * end_s > _NEGLIGIBLE_SIGMAS * math.sqrt(min(delays.noise_s2.tolist())):
            measured, delays = self._at_first_sample(measured, stretch)
        return FoundSignal(
            self._estimates(delays, measured.detection),
            measured.proposal.edges_hz,
            (measured.same[0].span[0], measured.same[-1].span[1]),
            measured.company,
            {row: Fault.AMBIGUOUS for row, s2 in zip(delays.rows, delays.ambiguity_s2.tolist(), strict=True) if s2},
            measured.jump,
        )

    def measured(self, attempt: _Attempt) -> _Measured | Detection:
        """Measure a candidate signal in full, if the attempt has succeeded."""
        proposal, detection, delays = attempt
        if delays is None:
            return detection
        if self._spec.bands is None:
            anchor = self._compare.anchor(proposal)
            proposal, detection, delays = self._compare.zoomed(proposal, anchor, detection, delays)
            proposal, delays = self._with_hops(proposal, detection, delays)
        return self._chosen(proposal, detection, self._segments(proposal, detection, delays))

    def _chosen(self, proposal: Proposal, detection: Detection, segments: list[Segment]) -> _Measured:
        jump = first_jump(segments, proposal.width_hz, self._recordings.rate_hz)
        early = [part for part in segments if jump is None or part.span[0] / self._recordings.rate_hz < jump.at_s]
        # If transmitters take turns, locate the one that was active where the signal was detected.
        main = min(early, key=lambda part: max(part.span[0] - proposal.strongest, proposal.strongest - part.span[1]))
        same = [part for part in early if part is main or agree(main.delays, part.delays, proposal.width_hz)]
        spans = [part.span for part in same]
        interrupted = any(
            proposal.span[0] <= part.span[0] < proposal.span[1] for part in early if part.span not in spans
        )
        delays = combined([part.delays for part in same])
        is_mixed, verdict = delays.second_transmitter, Company.NONE
        if is_mixed or interrupted or jump:
            verdict = company(self._recordings, proposal.span, main.delays)
        if verdict != Company.SECOND_TRANSMITTER and (interrupted or jump):
            # Where paths fade, lags also step when another mode takes over.
            verdict, jump = Company.FADING_OR_SECOND, None
        elif not (is_mixed or interrupted):
            verdict = Company.NONE
        return _Measured(proposal, detection, same, delays, jump, verdict)

    def _stretch(self, delays: Delays) -> Floats:
        """Return each lag's drift rate, assuming that frequency offsets come from the sample clock or Doppler."""
        stretch = np.zeros(len(self._recordings))
        frequency_hz = self._spec.centre_hz + sum(delays.band) / 2
        if self._spec.centre_hz and frequency_hz > 0:
            offset_hz = self._offsets_hz(delays)
            if spread(offset_hz) <= _MOST_ERROR * frequency_hz:
                stretch.put(delays.rows, centred(offset_hz) / -frequency_hz)
        return stretch

    def _at_first_sample(self, measured: _Measured, stretch: Floats) -> tuple[_Measured, Delays]:
        """Correct the lags for drift, so that they refer to the first sample of the recording.

        `stretch` holds the predicted drift rates. The correction is weighted by how well the measurements confirm them.
        """
        resampled = np.zeros(len(stretch))
        if (again := self._resampled(measured, stretch)) is not None:
            measured, resampled, stretch = again, stretch, self._stretch(again.delays)
        rows = measured.delays.rows
        return measured, at_first_sample(
            measured.parts, stretch.take(rows), resampled.take(rows), may_fly=self._spec.may_fly
        )

    def _resampled(self, measured: _Measured, stretch: Floats) -> _Measured | None:
        """Resample the recordings to remove the delay drift rates in `stretch`, and measure the delays again.

        Return None if resampling is unnecessary, or does not improve the measurement.
        """
        rows, proposal = measured.delays.rows, measured.proposal
        cycles = spread(stretch) * (proposal.span[1] - proposal.span[0]) / self._recordings.rate_hz * proposal.width_hz
        if cycles <= _HARMLESS_CYCLES:
            return None
        share, sigma = Slopes.of(measured.parts).share(stretch[rows])
        if not share > max(_STRETCHED_SHARE, _STRETCHED_SIGMAS * sigma):
            return None
        recordings = replace(self._recordings, stretch=stretch)
        search = _Search(recordings, self._spec, self._survey, self._compare.of(recordings))
        again = search.measured(search.attempt(proposal))
        if isinstance(again, Detection) or set(again.delays.rows) != set(rows):
            return None
        share_left, _ = Slopes.of(again.parts).share(stretch[again.delays.rows])
        return again if abs(share_left) < share else None

    def _offsets_hz(self, delays: Delays) -> Floats:
        """Return the total frequency offsets: the measured residuals plus any shift applied by retuning."""
        tuning_hz = self._recordings.tuning_hz
        return delays.offset_hz if tuning_hz is None else delays.offset_hz + tuning_hz[delays.rows]

    def with_faults(self, found: FoundSignal, proposal: Proposal) -> FoundSignal:
        """Add recording faults to the result: clipping, duplicates, swapped I and Q, and pulses that are too short."""
        arrivals, faults = found.arrivals, dict(found.faults)
        faulty = sample_faults(self._recordings, proposal.strongest)
        poor = [row for row, coherence in enumerate(arrivals.coherence.tolist()) if coherence < _POOR_COHERENCE]
        if poor and arrivals.heard.any():
            faulty[Fault.MIRRORED] = self._compare.mirrored(proposal, int(arrivals.coherence.argmax()), poor)
        if (
            arrivals.count < FEWEST_RECEIVERS
            and len(short := short_pulses(self._recordings, proposal.strongest)) >= FEWEST_RECEIVERS
        ):
            faulty[Fault.TOO_SHORT] = short
        for fault, rows in faulty.items():
            faults |= {row: faults.get(row, Fault(0)) | fault for row in rows}
        identical, mirrored = faulty[Fault.IDENTICAL], faulty.get(Fault.MIRRORED, [])
        if identical or mirrored:
            # Nothing tells which receiver made a recording that several have. A mirror image may correlate by chance.
            arrivals.sigma_s[identical], arrivals.heard[mirrored] = self._spec.max_lag_s, 0.0
            arrivals = arrivals.from_mean(self._spec.max_lag_s)
        return replace(found, arrivals=arrivals, faults=faults) if faults else found

    def with_clock_offsets(self, found: FoundSignal, proposal: Proposal) -> FoundSignal:
        """Flag receivers that have the signal at a physically impossible lag. They remain excluded from the fix."""
        if found.arrivals.count == len(self._recordings):
            return found
        arrivals, heard = found.arrivals, found.arrivals.heard > 0
        levels, least = self._survey.levels(proposal), _EVIDENT_LEVEL
        reference = int(levels.argmax())
        if heard.any():
            least = min(least, _ALIKE_LEVEL * float(np.median(levels[heard])))
            reference = int((arrivals.coherence * heard).argmax())
        missing = np.flatnonzero(~heard & (levels >= least)).tolist()
        rows = [row for row in missing if row != reference and Fault.MIRRORED not in found.faults.get(row, Fault(0))]
        lags_s = self._compare.far_lags_s(proposal, reference, rows) if rows else {}
        late_s = {row: lag_s + float(arrivals.lag_s[reference]) for row, lag_s in lags_s.items()}
        faults = {row: found.faults.get(row, Fault(0)) | Fault.CLOCK_OFFSET for row in late_s}
        return replace(found, faults={**found.faults, **faults}, late_s=late_s)

    def _with_hops(self, proposal: Proposal, detection: Detection, delays: Delays) -> tuple[Proposal, Delays]:
        """Widen the band to include other frequency hops, if their delays are consistent with the same transmitter."""
        for _ in range(0 if proposal.steady else min(_WIDENINGS, self._compare.affordable)):
            # Uncertain lags cannot predict the phase of other hops, so all hops are then searched at once.
            in_doubt = delays.ambiguity_s2.any() or delays.change is not None
            reach_hz = self._recordings.rate_hz if in_doubt else _PREDICTED_CYCLES / math.sqrt(delays.variance_s2.max())
            if (wide := self._survey.with_hops(proposal, reach_hz)) is None:
                break
            part = self._compare.anchor(wide)
            if in_doubt:
                more = self._compare.find_again(wide, part, delays.rows)
            else:
                more = self._compare.resume(wide, part, detection, delays)
            if more is None:
                break
            better = more.variance_s2.sum() < delays.variance_s2.sum()
            if not (better and agree(delays, more, wide.width_hz) and not more.second_transmitter):
                # Lost samples spoil the fit too, and can only be placed with all hops.
                sides = self._sides(wide, Segment(part, more), detection, more)
                if not first_jump(sides, wide.width_hz, self._recordings.rate_hz):
                    break
            proposal, delays = wide, more
        return proposal, delays

    def _sides(self, proposal: Proposal, segment: Segment, detection: Detection, known: Delays) -> list[Segment]:
        """Measure the delays just before and just after a suspected jump in delay, if the time segment has one."""
        change = segment.delays.change
        spans = self._compare.beside(proposal, segment.span, change) if change else ()
        return [
            Segment(span, side) for span in spans if (side := self._compare.follow(proposal, span, detection, known))
        ]

    def _segments(self, proposal: Proposal, detection: Detection, known: Delays) -> list[Segment]:
        """Measure the parts and bursts of a signal in chronological order. Skip parts that cannot shrink the ellipse.

        `known` is the existing measurement of the signal's strongest part.
        """
        anchor, affordable = self._compare.anchor(proposal), self._compare.affordable
        bursts = proposal.bursts[:affordable]
        allowed_splits = min(_SPLITS, affordable // (1 + len(bursts)))
        # A local function that calls itself is a reference cycle, which would keep the samples until a collection.
        measure = partial(self._divided, proposal, detection, Segment(anchor, known), allowed_splits)
        parts = self._compare.parts(proposal.span)
        clock_sigmas_s = [self._spec.clock_sigmas_s[row] for row in known.rows]
        chosen = spread_parts(parts, Segment(anchor, known), clock_sigmas_s)
        progress = SHARE_OF_WORK + (1 - SHARE_OF_WORK) * len(chosen) / (len(parts) + len(bursts))
        segments = list(chain.from_iterable(map_parts(measure, chosen, (SHARE_OF_WORK, progress))))
        rest = sorted(set(parts) - set(chosen))
        if rest and are_enough(segments, chosen, clock_sigmas_s, proposal.width_hz, self._recordings.rate_hz):
            rest = []
        rest += [part for burst in bursts for part in self._compare.parts(burst)]
        return sorted(chain(segments, *map_parts(measure, rest, (progress, 1.0))), key=lambda segment: segment.span)

    def _divided(
        self, proposal: Proposal, detection: Detection, anchor: Segment, splits: int, span: Span
    ) -> list[Segment]:
        """Measure a span, and divide it where its lags change."""
        known, again = anchor.delays, partial(self._divided, proposal, detection, anchor)
        delays = known if span == anchor.span else self._compare.follow(proposal, span, detection, known)
        if delays is None:
            return []
        if splits and (change := delays.change):
            sides = self._sides(proposal, Segment(span, delays), detection, known)
            if differ(sides, proposal.width_hz, self._recordings.rate_hz):
                before, after = again(splits - 1, (span[0], change[0])), again(0, (change[1], span[1]))
                return (before or sides[:1]) + (after or sides[1:])
        return [Segment(span, delays)]

    def _without_delays(self, detection: Detection) -> ArrivalEstimates:
        """Build the search result for a signal whose precise delays could not be measured.

        The result holds coarse estimates. It lists the receivers that detected the signal only if there are fewer than
        three, because a longer list would look like a valid measurement.
        """
        heard = detection.heard & (detection.count < FEWEST_RECEIVERS)
        unknown_s = np.full(len(heard), self._spec.max_lag_s)
        lag_s, coherence = detection.lag_s - self._recordings.time_error_s, np.minimum(detection.coherence, 1.0)
        coherence[detection.reference] *= heard.any()
        found = ArrivalEstimates(lag_s, unknown_s, 0 * lag_s, coherence, detection.offset_hz, heard.astype(np.float64))
        return found.from_mean(self._spec.max_lag_s)

    def _estimates(self, delays: Delays, detection: Detection) -> ArrivalEstimates:
        rows, limit_s = np.array(delays.rows), self._spec.max_lag_s
        found = ArrivalEstimates.of_nobody(len(self._recordings), limit_s)
        np.minimum(detection.coherence, 1.0, out=found.coherence)
        found.lag_s[rows] = centred(delays.lag_s - self._recordings.time_error_s[rows])
        found.sigma_s[rows] = np.minimum(np.sqrt(delays.variance_s2), limit_s)
        found.tilt_s[rows] = centred(np.minimum(np.maximum(delays.tilt_s, -limit_s), limit_s))
        found.offset_hz[rows] = centred(self._offsets_hz(delays))
        found.coherence[rows], found.heard[rows] = delays.coherence, 1.0
        return found
