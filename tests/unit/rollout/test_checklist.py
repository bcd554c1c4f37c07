"""Tests of the checklist for a promotion, on simulated fixes."""

import pytest

from heimdall.wire.control import Rollback
from tests.support.verdicts import FAULTY, GOOD, Area, figures
from worker.rollout.checklist import Evidence, check, verdict_of
from worker.telemetry.performance import summarise

RETRAINED = Area(shared=0.9)


def judged(candidate, *, area=RETRAINED, seed=0, jobs=300, beacons=0, changes=None, **evidence):
    """Return the verdict, and the names of the points that decide it."""
    ours, theirs = figures(area, candidate, seed, jobs, beacons=beacons)
    points = check(Evidence(ours | (changes or {}), theirs, **evidence))
    return verdict_of(points), [point.name for point in points if point.state in {"fail", "unknown"}]


@pytest.mark.parametrize("beacons", [0, 300])
@pytest.mark.parametrize("candidate", FAULTY)
def test_faulty_versions_fail(candidate, beacons):
    """300 jobs from many places are enough, with or without beacons."""
    assert judged(candidate, beacons=beacons)[0] == "fail"


@pytest.mark.parametrize("beacons", [0, 30, 300])
@pytest.mark.parametrize("area", [RETRAINED, Area()], ids=str)
@pytest.mark.parametrize("candidate", GOOD)
def test_good_versions_pass(candidate, area, beacons):
    """A version may differ from production by as much as both ellipses allow."""
    assert judged(candidate, area=area, beacons=beacons) == ("pass", [])


@pytest.mark.slow
@pytest.mark.parametrize("beacons", [0, 300])
def test_rates_of_wrong_verdicts(beacons):
    """Of 100 equally good versions at most one fails, and no faulty one passes in 20 trials each."""
    assert sum(judged("equal", area=Area(), seed=seed, beacons=beacons)[0] != "pass" for seed in range(100)) <= 1
    assert {judged(name, seed=seed, beacons=beacons)[0] for name in FAULTY for seed in range(20)} == {"fail"}


def test_too_little_evidence_is_not_a_pass():
    """There must be enough jobs, and they must come from many places."""
    assert judged("equal", jobs=200) == ("too little evidence", ["samples"])
    assert judged("equal", area=Area(3, lasting=1.0, shared=0.9)) == ("too little evidence", ["places"])
    assert judged("swapped", area=Area(3, lasting=1.0))[0] == "too little evidence"
    nothing = summarise("2", [])
    assert verdict_of(check(Evidence(nothing, nothing))) == "too little evidence"


def test_few_beacons_can_fail_a_version():
    """A clear finding needs no further evidence."""
    verdict, points = judged("swapped", jobs=30, beacons=30)
    assert verdict == "fail"
    assert {"beacon error", "beacon coverage"} <= set(points)


@pytest.mark.parametrize(
    ("changes", "point"),
    [
        ({"rescued_count": 1}, "failures"),
        ({"compared_no_fix_count": 1}, "failures"),
        ({"error_count": 20}, "error rate"),
        ({"latency_p95_ms": 501.0}, "latency"),
    ],
)
def test_each_point_fails_a_version_alone(changes, point):
    """These are the points that do not depend on the fixes."""
    assert judged("equal", changes=changes) == ("fail", [point])


def test_a_rolled_back_version_fails():
    """Its figures do not matter."""
    assert judged("equal", rollback=Rollback(version="2", at=None, reason="it hung")) == ("fail", ["rollback"])


def test_only_beacons_can_pass_a_version_that_corrects_production():
    """An expected change is not held against the version, but is no evidence for it either."""
    differs = {"contradiction_rate": 0.6}
    assert judged("equal", changes=differs, beacons=300) == ("fail", ["contradictions"])
    assert judged("equal", changes=differs, expects_change=True) == ("too little evidence", ["contradictions"])
    assert judged("equal", changes=differs, expects_change=True, beacons=300) == ("pass", [])
    assert judged("better", changes=differs, beacons=300) == ("pass", [])
