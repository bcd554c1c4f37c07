"""The checklist that a version must pass before it is promoted, applied to the figures of the whole fleet.

docs/rollout.md, "Before you promote", explains each point.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from scipy.special import bdtr

from heimdall.wire.control import Rollback

State = Literal["pass", "fail", "unknown", "skipped"]
Verdict = Literal["pass", "fail", "too little evidence"]
Figures = Mapping[str, Any]
"""A version's figures, as `worker.telemetry.performance.summarise` returns them."""

SAMPLES: Final = 250
"""Number of samples that a version must have run on. They reveal a failure rate of 1 % with a probability of 92 %."""
PLACES: Final = 20
"""Number of distinct transmitter positions from which on the comparison with production speaks for the whole area."""
BEACON_FIXES: Final = 100
"""Number of beacon fixes that establish a version's accuracy."""
_FEW: Final = 20
"""Number of fixes from which on a clearly bad figure already fails, although a good one does not pass yet."""
PROMISED_P95_MS: Final = 500.0
_SLOWER: Final = 1.5
"""Factor by which a latency beyond the promise may exceed production's, whose figure covers other jobs."""
_MORE_ERRORS: Final = 0.01
_CHANCE_SIGMAS: Final = 3.0
"""An error rate may exceed production's by `_MORE_ERRORS`, plus this many standard errors."""
LARGER_ERROR: Final = 1.3
"""Largest ratio of the median errors on beacons. With 100 fixes, those of equally good models differ by up to 20 %."""
_FAR_LARGER: Final = 2.0
COVERAGE: Final = 0.9
_UNLIKELY: Final = 0.001
"""With few beacon fixes, a coverage fails only if `COVERAGE` would give so few hits with less than this probability."""
CONTRADICTIONS: Final = 0.02
"""Largest share of fixes that may contradict production's. Calibrated models with heavy tails reach about 0.5 %."""
MEDIAN_SIGMAS: Final = 1.6
"""Largest median distance from production's fixes, in combined sigmas. Independent calibrated errors give 1.18."""
MEAN_OFFSET_SIGMAS: Final = 0.8
"""Largest mean offset from production's fixes, in combined sigmas. Over many places, unbiased models give about 0."""
WIDER: Final = 2.0
_MEDIAN_ERROR_SIGMAS: Final = math.sqrt(2 * math.log(2))
_CREDIBLE: Final = 0.7
"""A version with far smaller ellipses must have removed most of production's error, and so must have moved its fixes.

It is credible if they have moved by this share of the least that calibrated models would need. The rest allows for a
production version whose ellipses are too large.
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
        production: the figures of the version that it would replace.
        expects_change: whether the operator has said that the version corrects production.
    """

    figures: Figures
    production: Figures
    rollback: Rollback | None = None
    expects_change: bool = False


def check(evidence: Evidence) -> list[Point]:
    """Apply the checklist."""
    figures, production = evidence.figures, evidence.production
    beacons = [_beacon_error(figures, production), _beacon_coverage(figures)]
    agreement = list(_agreement(figures))
    is_proven = all(point.state == "pass" for point in beacons)
    if is_proven and (evidence.expects_change or _is_more_accurate(figures, production)):
        agreement = [
            _excused(point, "skipped", "ignored, because the beacons show that this version is accurate")
            for point in agreement
        ]
    elif evidence.expects_change:
        remark = f"this version is expected to differ from production, so a verdict needs {BEACON_FIXES} beacon fixes"
        agreement = [_excused(point, "unknown", remark) for point in agreement]
    elif is_proven:
        agreement = [point._replace(state="skipped") if point.state == "unknown" else point for point in agreement]
    return [
        Point("rollback", "fail", evidence.rollback.verdict)
        if evidence.rollback
        else Point("rollback", "pass", "none"),
        _samples(figures),
        _failures(figures),
        _errors(figures, production),
        _latency(figures, production),
        *agreement,
        *beacons,
    ]


def verdict_of(points: list[Point]) -> Verdict:
    """Return the verdict on a version. One failed point decides, however much other evidence is lacking."""
    states = {point.state for point in points}
    return "fail" if "fail" in states else "too little evidence" if "unknown" in states else "pass"


def _excused(point: Point, state: State, remark: str) -> Point:
    return point if point.state == "pass" else Point(point.name, state, f"{point.detail}; {remark}")


def _state(*, fails: bool) -> State:
    return "fail" if fails else "pass"


def _samples(figures: Figures) -> Point:
    compared = figures["compared_count"] + figures["compared_no_fix_count"] + figures["rescued_count"]
    count = max(compared, figures["inference_count"])
    return Point(
        "samples", "pass" if count >= SAMPLES else "unknown", f"it has run on {count:,} samples; {SAMPLES} are needed"
    )


def _failures(figures: Figures) -> Point:
    count = figures["rescued_count"] + figures["compared_no_fix_count"]
    return Point("failures", _state(fails=count > 0), f"it failed in {count:,} cases in which production gave a fix")


def _errors(figures: Figures, production: Figures) -> Point:
    jobs, their_jobs = figures["job_count"], production["job_count"]
    if not jobs or not their_jobs:
        return Point("error rate", "skipped", "both versions must have answered jobs")
    ours, theirs = figures["error_count"] / jobs, production["error_count"] / their_jobs
    pooled = (figures["error_count"] + production["error_count"]) / (jobs + their_jobs)
    margin = _MORE_ERRORS + _CHANCE_SIGMAS * math.sqrt(pooled * (1 - pooled) * (1 / jobs + 1 / their_jobs))
    return Point(
        "error rate", _state(fails=ours > theirs + margin), f"{_percent(ours)}; production: {_percent(theirs)}"
    )


def _latency(figures: Figures, production: Figures) -> Point:
    ours, theirs = figures["latency_p95_ms"], production["latency_p95_ms"]
    if ours is None:
        return Point("latency", "skipped", "it has answered no job")
    limit = max(PROMISED_P95_MS, _SLOWER * (theirs or 0.0))
    return Point("latency", _state(fails=ours > limit), f"p95 is {ours:,.0f} ms; the limit is {limit:,.0f} ms")


def _agreement(figures: Figures) -> Iterator[Point]:
    """Yield the points that compare the version's fixes with production's."""
    places, rate, median = figures["compared_places"], figures["contradiction_rate"], figures["distance_p50_sigmas"]
    has_places = places >= PLACES
    yield Point(
        "places",
        "pass" if has_places else "unknown",
        f"compared at {places:,} transmitter positions; {PLACES} are needed",
    )
    if rate is None:
        return
    offset, width = figures["mean_offset_sigmas"], figures["width_ratio_p50"]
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
        yield Point(name, failed if fails else "pass", detail)


def _is_more_accurate(figures: Figures, production: Figures) -> bool:
    theirs = production["truth_error_p50_m"]
    return theirs is not None and LARGER_ERROR * figures["truth_error_p50_m"] < theirs


def _beacon_error(figures: Figures, production: Figures) -> Point:
    count, ours, theirs = figures["truth_count"], figures["truth_error_p50_m"], production["truth_error_p50_m"]
    if ours is None or theirs is None:
        return Point("beacon error", "skipped", "no beacons")
    detail = f"the median is {ours:,.1f} m over {count:,} fixes; production: {theirs:,.1f} m"
    if count >= BEACON_FIXES:
        return Point("beacon error", _state(fails=ours > LARGER_ERROR * theirs), detail)
    return _of_few_beacons("beacon error", detail, fails=count >= _FEW and ours > _FAR_LARGER * theirs)


def _beacon_coverage(figures: Figures) -> Point:
    count, coverage = figures["truth_count"], figures["truth_coverage95"]
    if coverage is None:
        return Point("beacon coverage", "skipped", "no beacons")
    detail = f"{_percent(coverage)} of its 95 % ellipses contain the beacon; {_percent(COVERAGE)} are needed"
    if count >= BEACON_FIXES:
        return Point("beacon coverage", _state(fails=coverage < COVERAGE), detail)
    return _of_few_beacons("beacon coverage", detail, fails=bdtr(round(coverage * count), count, COVERAGE) < _UNLIKELY)


def _of_few_beacons(name: str, detail: str, *, fails: bool) -> Point:
    return Point(name, "fail", detail) if fails else Point(name, "skipped", f"{detail}; too few fixes to decide")


def _percent(share: float) -> str:
    return f"{100 * share:.3g} %"
