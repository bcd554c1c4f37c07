"""The checklist that a version must pass before it is promoted, applied to the record of its trial.

A candidate passes these points if:

- *rollback*: it is not marked as failed.
- *samples*: both versions have run on `SAMPLES` samples.
- *failures*: it has given a fix wherever production did, except where it rightly rejects noise.
- *error rate*: its error rate on the same samples exceeds production's by at most `_MORE_ERRORS`.
- *latency*: it takes at most `SLOWER` times as long as production, or is fast enough for `PROMISED_S`.
- *places*: it was compared with production at `PLACES` places, or beacons confirm it.
- *contradictions*: at most `CONTRADICTIONS` of its fixes contradict production's.
- *distance*: its fixes are within `MEDIAN_SIGMAS` and `MEAN_OFFSET_SIGMAS` of production's.
- *ellipses*: they are at most `WIDER` times as wide as production's. They may be far narrower only if the fixes have
  moved, because nearly the same fixes cannot be much more accurate.
- *beacon error*: its median error is at most `LARGER_ERROR` times production's, and no beacon test rejects it.
- *beacon coverage*: it reaches `COVERAGE`, or is at most `_FEWER_HITS` below production's.

With fewer than `BEACON_FIXES` beacon fixes, the last two points are skipped, unless the candidate fails them by far.

Beacons *confirm* a candidate if it passes those two points, and `lacking_proof` finds nothing. The points on agreement
with production are then waived, if the candidate is clearly more accurate or was started with `--expect-change`.
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, NamedTuple

from scipy.special import bdtr

from heimdall.wire.control import ComparisonFigures, Rollback, TrialFigures
from worker.feedback.trial.comparison import widening_advice
from worker.rollout.contradiction import WIDER
from worker.telemetry.performance import summarise_comparisons

State = Literal["pass", "fail", "unknown", "skipped"]
Verdict = Literal["pass", "fail", "too little evidence"]
_SEVERITY: Final = {"pass": 0, "skipped": 0, "unknown": 1, "fail": 2}

SAMPLES: Final = 250
"""Number of samples that a version must have run on. They reveal a failure rate of 1 % with a probability of 92 %."""
PLACES: Final = 20
"""Number of places from which on the comparison with production, or the beacons, speak for the whole area."""
BEACON_FIXES: Final = 100
"""Number of beacon fixes that establish a version's accuracy."""
_FEW: Final = 20
"""Number of fixes from which on a clearly bad figure already fails, although a good one does not pass yet."""
PROMISED_S: Final = 0.5
_SAMPLE_S: Final = PROMISED_S / 10
"""A version is fast enough if it computes its batches, and also ten samples in a row, within the promised latency.

The ten samples stand for an unknown load. A canary may instead show that it keeps the promise under the real one.
"""
SLOWER: Final = 1.5
"""Factor by which the compute time of a version that is not fast enough may exceed production's."""
_TIMED_SAMPLES: Final = 5
_MORE_ERRORS: Final = 0.01
"""Share of the samples on which a version may fail in addition to production."""
LARGER_ERROR: Final = 1.3
"""Largest ratio of the median errors on beacons. With 100 fixes, those of equally good models differ by up to 20 %."""
_FAR_LARGER: Final = 2.0
COVERAGE: Final = 0.9
_FEWER_HITS: Final = 0.1
"""If production's coverage on the same beacons is lower than `COVERAGE` plus this, a version may be so far below it."""
_PROVEN_COVERAGE: Final = COVERAGE - _FEWER_HITS
"""Coverage below which beacons excuse nothing. Being no worse than a bad production version proves no accuracy."""
_MORE_ELSEWHERE, _CHANCE_CONTRADICTIONS = 2.0, 0.05
"""Beacons are typical of the traffic unless its share of contradictions exceeds this multiple of theirs, plus this.

Contradictions in a twentieth of the area can be missed by 20 beacons, however well they are spread.
"""
_UNLIKELY: Final = 0.001
"""With few beacon fixes, a coverage fails only if the limit would give so few hits with less than this probability."""
CONTRADICTIONS: Final = 0.02
"""Largest share of fixes that may contradict production's. Calibrated models with heavy tails reach about 0.5 %."""
MEDIAN_SIGMAS: Final = 1.6
"""Largest median distance from production's fixes, in combined sigmas. Independent calibrated errors give 1.18."""
MEAN_OFFSET_SIGMAS: Final = 0.8
"""Largest mean offset from production's fixes, in combined sigmas. Over many places, unbiased models give about 0."""
_MEDIAN_ERROR_SIGMAS: Final = math.sqrt(2 * math.log(2))
_CREDIBLE: Final = 0.7
"""A version with far smaller ellipses must have removed most of production's error, and so must have moved its fixes.

It is credible if they have moved by this share of the least that calibrated models would need. The rest allows for a
production version whose ellipses are too large.
"""
IMPLIED_COVERAGE: Final = 0.8
"""Coverage that agreement with production must imply. Networks that were retrained on real data imply 0.85 or more.

A version below it may be better or worse than production, and only beacons can tell which.
"""


class Point(NamedTuple):
    """One point of the checklist.

    Attributes:
        state: `unknown` if evidence is lacking, and `skipped` if the point does not apply.
    """

    name: str
    state: State
    detail: str


@dataclass(frozen=True, slots=True)
class Evidence:
    """What is known about a version.

    Attributes:
        comparison: its trial beside the version that it would replace, or None if no worker has a record of one.
        expects_change: whether the operator has said that the version corrects production.
        p95_ms: the latency of the jobs that it has answered as a canary, if they are enough to tell.
    """

    comparison: ComparisonFigures | None
    rollback: Rollback | None = None
    expects_change: bool = False
    p95_ms: float | None = None


def check(evidence: Evidence) -> list[Point]:
    """Apply the checklist to all samples, and to those that are spread evenly over the places. The worse point counts.

    The first finds a fault at one busy transmitter, and the second a fault that such a transmitter would drown.
    """
    points = _points(evidence)
    if evidence.comparison is None or evidence.comparison.by_place is None:
        return points
    by_place = {
        point.name: point._replace(detail=f"with the samples spread evenly over the places, {point.detail}")
        for point in _points(replace(evidence, comparison=evidence.comparison.by_place))
    }
    return [max(point, by_place.get(point.name, point), key=lambda each: _SEVERITY[each.state]) for point in points]


def _points(evidence: Evidence) -> list[Point]:
    trial = (evidence.comparison and evidence.comparison.trial) or TrialFigures()
    beacons = [_beacon_error(trial), _beacon_coverage(trial)]
    lacking = lacking_proof(trial)
    agreement = list(_agreement(evidence.comparison, lacking))
    is_proven = lacking is None and all(point.state == "pass" for point in beacons)
    if is_proven and (evidence.expects_change or _is_more_accurate(trial)):
        agreement = [
            _excused(point, "skipped", "ignored, because the beacons show that this version is accurate")
            for point in agreement
        ]
    elif evidence.expects_change:
        remark = f"this version is expected to differ from production, so {lacking or 'it must pass on the beacons'}"
        agreement = [_excused(point, "unknown", remark) for point in agreement]
    elif is_proven:
        agreement = [point._replace(state="skipped") if point.state == "unknown" else point for point in agreement]
    return [
        Point("rollback", "fail", evidence.rollback.verdict)
        if evidence.rollback
        else Point("rollback", "pass", "none"),
        _samples(trial),
        _failures(trial),
        _errors(trial),
        _latency(trial, evidence.p95_ms),
        *agreement,
        *beacons,
    ]


def verdict_of(points: Iterable[Point]) -> Verdict:
    """Return the verdict on a version. One failed point decides, however much other evidence is lacking."""
    states = {point.state for point in points}
    return "fail" if "fail" in states else "too little evidence" if "unknown" in states else "pass"


def lacking_proof(trial: TrialFigures) -> str | None:
    """Say why the beacons cannot vouch for the version where it differs from production, or return None if they can."""
    if trial.beacons is None or not _has_enough_beacons(trial):
        return (
            f"a verdict needs {BEACON_FIXES} beacon fixes from {PLACES} places, and there are {trial.beacon_fixes:,} "
            f"from {trial.beacon_places:,}"
        )
    if trial.beacons.coverage95 < _PROVEN_COVERAGE:
        return (
            f"its ellipses must contain {_percent(_PROVEN_COVERAGE)} of the beacons, whatever production's do, but "
            f"contain {_percent(trial.beacons.coverage95)}"
        )
    at_beacons, elsewhere = trial.beacon_contradiction_rate or 0.0, trial.other_contradiction_rate or 0.0
    if elsewhere > _MORE_ELSEWHERE * at_beacons + _CHANCE_CONTRADICTIONS:
        return (
            f"beacons are needed where it differs: {_percent(at_beacons)} of their fixes contradict production's, but "
            f"{_percent(elsewhere)} of the others"
        )
    return None


def _has_enough_beacons(trial: TrialFigures) -> bool:
    return trial.beacon_fixes >= BEACON_FIXES and trial.beacon_places >= PLACES


def lacks_only_coverage(trial: TrialFigures) -> bool:
    """Return whether there are enough beacons, but the version's ellipses contain too few of them to confirm it."""
    return _has_enough_beacons(trial) and trial.beacons is not None and trial.beacons.coverage95 < _PROVEN_COVERAGE


def coverage_remedy(trial: TrialFigures) -> str:
    """Return a sentence to append about a low coverage, or nothing if larger errors may be the cause of it."""
    ours, theirs = trial.beacons, trial.production_beacons
    if ours is None or theirs is None or ours.error_p50_m > LARGER_ERROR * theirs.error_p50_m:
        return ""
    return f". {widening_advice(ours.coverage95)}"


def _excused(point: Point, state: State, remark: str) -> Point:
    return point if point.state == "pass" else Point(point.name, state, f"{point.detail}; {remark}")


def _state(*, fails: bool) -> State:
    return "fail" if fails else "pass"


def _samples(trial: TrialFigures) -> Point:
    count = trial.fixes + trial.failures
    detail = f"{SAMPLES} samples are needed, and both versions have run on {count:,}"
    return Point("samples", "pass" if count >= SAMPLES else "unknown", detail)


def _failures(trial: TrialFigures) -> Point:
    detail = f"it failed in {trial.failures:,} of the cases in which production gave a fix"
    return Point("failures", _state(fails=trial.failures > 0), detail)


def _errors(trial: TrialFigures) -> Point:
    count = trial.fixes + trial.failures + trial.production_failures
    if not count:
        return Point("error rate", "skipped", "both versions must have run on the same samples")
    ours, theirs = trial.failures / count, trial.production_failures / count
    detail = f"{_percent(ours)}; production: {_percent(theirs)}, of the samples that either located"
    return Point("error rate", _state(fails=ours > theirs + _MORE_ERRORS), detail)


def _latency(trial: TrialFigures, p95_ms: float | None) -> Point:
    ours_s, theirs_s, batch_s = trial.sample_s, trial.production_sample_s, trial.batch_p90_s
    if ours_s is None or theirs_s is None or batch_s is None or trial.timed_samples < _TIMED_SAMPLES:
        return Point("latency", "unknown", f"both versions must have been timed on {_TIMED_SAMPLES} samples")
    keeps_up = ours_s <= _SAMPLE_S or (p95_ms is not None and p95_ms <= 1000 * PROMISED_S)
    is_too_slow = ours_s > SLOWER * theirs_s and (not keeps_up or batch_s > PROMISED_S)
    detail = (
        f"it computes a sample in {1000 * ours_s:,.1f} ms, and production the same in {1000 * theirs_s:,.1f} ms; its "
        f"batches take up to {1000 * batch_s:,.0f} ms"
    )
    return Point("latency", _state(fails=is_too_slow), detail)


def _agreement(comparison: ComparisonFigures | None, lacking: str | None) -> Iterator[Point]:
    """Yield the points that compare the version's fixes with production's. `lacking` is from `lacking_proof`."""
    figures: Mapping[str, Any] = summarise_comparisons([comparison] if comparison else [])
    places, rate, median = figures["compared_places"], figures["contradiction_rate"], figures["distance_p50_sigmas"]
    has_places = places >= PLACES
    yield Point(
        "places",
        "pass" if has_places else "unknown",
        f"{PLACES} places are needed, and the versions were compared at {places:,}",
    )
    if median is None:
        return
    offset, width = figures["mean_offset_sigmas"], figures["width_ratio_p50"]
    implied = comparison.trial.implied_coverage95 if comparison and comparison.trial else None
    least_sigmas = _MEDIAN_ERROR_SIGMAS * (1 - width) / math.hypot(1, width)
    is_too_narrow = width < 1 / WIDER and median < _CREDIBLE * least_sigmas
    contradictions = f"{_percent(rate)} of its fixes contradict production's; the limit is {_percent(CONTRADICTIONS)}"
    distance = (
        f"the median distance from production's fixes is {figures['distance_p50_m']:,.0f} m, or {median:.2f} sigmas "
        f"(limit {MEDIAN_SIGMAS:g}); the systematic offset is {offset:.2f} sigmas (limit {MEAN_OFFSET_SIGMAS:g})"
    )
    remark = (
        "; that is too narrow, given that both versions give nearly the same fixes"
        if is_too_narrow
        else f"; the limit is {WIDER:g}"
    )
    findings = {
        "contradictions": (rate > CONTRADICTIONS, contradictions),
        "distance": (median > MEDIAN_SIGMAS or offset > MEAN_OFFSET_SIGMAS, distance),
        "ellipses": (width > WIDER or is_too_narrow, f"{width:.2g} times as wide as production's{remark}"),
    }
    # At a few places, production may be the one that is wrong.
    failed: State = "fail" if has_places else "unknown"
    for name, (fails, detail) in findings.items():
        doubt = _doubt_about_coverage(width, implied, lacking) if name == "ellipses" and not fails else None
        yield Point(name, "unknown", doubt) if doubt else Point(name, failed if fails else "pass", detail)


def _doubt_about_coverage(width: float, implied: float | None, lacking: str | None) -> str | None:
    """Say why agreement with production cannot vouch for the version's ellipses, or return None if it can."""
    ratio, remedy = f"{width:.2g} times as wide as production's", lacking or "the points on beacons decide"
    if implied is None or implied >= IMPLIED_COVERAGE:
        return None
    return (
        f"{ratio}. With its differences from production, only {_percent(round(implied, 3))} may contain the "
        f"transmitter; {remedy}"
    )


def _is_more_accurate(trial: TrialFigures) -> bool:
    ours, theirs = trial.beacons, trial.production_beacons
    return ours is not None and theirs is not None and LARGER_ERROR * ours.error_p50_m < theirs.error_p50_m


def _beacon_error(trial: TrialFigures) -> Point:
    if trial.finding:  # It would be rolled back for this as a canary.
        return Point("beacon error", "fail", trial.finding)
    if trial.beacons is None or trial.production_beacons is None:
        return Point("beacon error", "skipped", "no beacons")
    count, ours, theirs = trial.beacon_fixes, trial.beacons.error_p50_m, trial.production_beacons.error_p50_m
    detail = (
        f"the median is {ours:,.1f} m over {count:,} fixes (places: {trial.beacon_places or 'unknown'}); production: "
        f"{theirs:,.1f} m"
    )
    if count >= BEACON_FIXES:
        return Point("beacon error", _state(fails=ours > LARGER_ERROR * theirs), detail)
    return _of_few_beacons("beacon error", detail, fails=count >= _FEW and ours > _FAR_LARGER * theirs)


def _beacon_coverage(trial: TrialFigures) -> Point:
    if trial.beacons is None or trial.production_beacons is None:
        return Point("beacon coverage", "skipped", "no beacons")
    count, ours, theirs = trial.beacon_fixes, trial.beacons.coverage95, trial.production_beacons.coverage95
    limit = max(0.0, min(COVERAGE, theirs - _FEWER_HITS))
    detail = (
        f"{_percent(ours)} of its 95 % ellipses contain the beacon, and {_percent(theirs)} of production's; "
        f"{_percent(limit)} are needed"
    )
    fails = ours < limit if count >= BEACON_FIXES else bdtr(round(ours * count), count, limit) < _UNLIKELY
    if fails:
        return Point("beacon coverage", "fail", detail + coverage_remedy(trial))
    if count >= BEACON_FIXES:
        return Point("beacon coverage", "pass", detail)
    return _of_few_beacons("beacon coverage", detail, fails=False)


def _of_few_beacons(name: str, detail: str, *, fails: bool) -> Point:
    return Point(name, "fail", detail) if fails else Point(name, "skipped", f"{detail}; too few fixes to decide")


def _percent(share: float) -> str:
    return f"{100 * share:.3g} %"
