"""Apply the checklist while all workers still run 0.7.0, which keeps no trial record.

Those workers compare the two versions' fixes on the same jobs. They measure latency and accuracy for each version by
itself, and do not count the beacons' places. Their beacons can therefore fail a version, but excuse nothing.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from heimdall.wire.control import BeaconFigures, ComparisonFigures, TrialFigures
from worker.rollout.checklist import PROMISED_S, SLOWER, Evidence, Point, check
from worker.telemetry.performance import added_up

Figures = Mapping[str, Any]
"""A version's figures, as `worker.telemetry.performance.summarise` returns them."""


def check_without_record(
    evidence: Evidence, comparisons: Sequence[ComparisonFigures], candidate: Figures, production: Figures
) -> list[Point]:
    """Apply the checklist to the sum of the processes' own comparisons, of which there must be at least one."""
    comparison = added_up(comparisons)
    trial = TrialFigures(
        fixes=max(comparison.fixes, candidate["inference_count"]),
        failures=comparison.no_fixes + candidate["rescued_count"],
        contradiction_rate=comparison.contradictions / max(sum(comparison.distances_m.counts), 1),
        beacon_fixes=candidate["truth_count"],
        beacons=_beacons(candidate),
        production_beacons=_beacons(production),
    )
    latency = _latency(candidate["latency_p95_ms"], production["latency_p95_ms"])
    points = check(replace(evidence, comparison=comparison.model_copy(update={"trial": trial})))
    return [latency if point.name == latency.name else point for point in points]


def _beacons(figures: Figures) -> BeaconFigures | None:
    error_m = figures["truth_error_p50_m"]
    return None if error_m is None else BeaconFigures(error_p50_m=error_m, coverage95=figures["truth_coverage95"])


def _latency(ours_ms: float | None, theirs_ms: float | None) -> Point:
    if ours_ms is None:
        return Point("latency", "skipped", "it has answered no job")
    limit_ms = max(1000 * PROMISED_S, SLOWER * (theirs_ms or 0.0))
    detail = f"p95 is {ours_ms:,.0f} ms; the limit is {limit_ms:,.0f} ms"
    return Point("latency", "fail" if ours_ms > limit_ms else "pass", detail)
