"""Tests of a trial's record and the checklist for a promotion, on simulated fixes and on real measurements.

`pytest tests/unit -k "test_contradiction or test_checklist"` reproduces both tables.

The simulations draw errors like those of the demo network. The good canaries are also tested with heavy tails, a few
transmitters whose errors repeat, and anticorrelated errors.

| simulated canary | withdrawn without beacons | passes `judge` after 300 jobs |
|---|---|---|
| retrained, and as good as production | 0 of 500 | at least 99 of 100 |
| as good or up to a hundred times better, but with other errors | 0 of 500 | only with beacons |
| east and north swapped, or shifted by 10 sigmas | 20 of 20, within 40 comparisons | 0 of 20 |
| shifted by 3 sigmas, or overconfident | not reliably | 0 of 20 each |
| 20 km off in a ninth of the area, or mirrored in a tenth of the jobs | not reliably | 0 of 20 each |

For the next table, small networks are trained on the real POWDER measurements, and judged on parts of the map that they
have not seen. Each window of 300 consecutive jobs gets one verdict. The transmitter was carried on foot, so most
windows have fewer than 20 places, and too little evidence. The defective networks have narrow ellipses, or fixes that
are shifted or pulled to the centre.

| real networks | without beacons | with beacons |
|---|---|---|
| without a defect, 78 windows | 0 fail, 24 pass, 0 are withdrawn | 3 fail, 23 pass, 0 are withdrawn |
| defective, 21 windows with a coverage below 70 % | 0 pass | all fail |
"""

from functools import cache
from itertools import permutations

import numpy as np
import pytest

from examples.powder.campus import training_samples
from examples.powder.ensemble import Gaussians
from examples.powder.training import Recipe, train
from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from heimdall.wire.control import Rollback
from heimdall_apps.cli.commands.ctl.checklist import Evidence, check, verdict_of
from tests.support import powder
from tests.support.verdicts import (
    FAULTY,
    GOOD,
    Area,
    estimates,
    observation,
    observations,
    on_a_plane,
    points_of,
    trial_of,
)
from worker.feedback.trial.record import KEPT_SAMPLES, Observation, Timing

RETRAINED = Area(shared=0.9)


def decided(trial, **evidence):
    """Return the verdict, and the names of the points that decide it."""
    points = points_of(trial, **evidence)
    return verdict_of(points), [point.name for point in points if point.state in {"fail", "unknown"}]


def judged(candidate, *, area=RETRAINED, seed=0, jobs=300, beacons=0, production="equal", **evidence):
    """Simulate a trial, and judge it."""
    seen = observations(area, candidate, seed, jobs, beacons=beacons, production=production)
    return decided(trial_of(seen), **evidence)


@pytest.mark.parametrize("beacons", [0, 300])
@pytest.mark.parametrize("candidate", FAULTY)
def test_faulty_versions_fail(candidate, beacons):
    """300 jobs from many places are enough, with or without beacons."""
    assert judged(candidate, beacons=beacons)[0] == "fail"


@pytest.mark.parametrize("area", [RETRAINED, Area()], ids=str)
@pytest.mark.parametrize("candidate", GOOD)
def test_good_versions_pass_on_beacons(candidate, area):
    """A version may differ from production by as much as both ellipses allow."""
    assert judged(candidate, area=area, beacons=300) == ("pass", [])


@pytest.mark.parametrize("beacons", [0, 30])
@pytest.mark.parametrize(
    ("candidate", "area", "verdict"),
    [
        ("equal", RETRAINED, ("pass", [])),
        ("far better", Area(), ("too little evidence", ["ellipses"])),
        ("equal", Area(), ("too little evidence", ["ellipses"])),
        ("better", RETRAINED, ("too little evidence", ["ellipses"])),
    ],
    ids=str,
)
def test_without_enough_beacons_agreement_must_imply_the_coverage(candidate, area, verdict, beacons):
    """A version that errs independently, or claims more precision, looks just like a worse one."""
    assert judged(candidate, area=area, beacons=beacons) == verdict


@pytest.mark.parametrize("width", [0.09, 0.001])
def test_ellipses_in_the_wrong_unit_never_pass(width):
    """The fixes are as good as production's. Without beacons, they look like those of a far better method."""
    rng = np.random.default_rng(0)
    truths_m = rng.uniform(-1500, 1500, (300, 2))
    ours_m = truths_m + rng.normal(0, 30, truths_m.shape)
    assert decided(scattered(rng, truths_m, ours_m, 100 * width, beacons=0)) == ("too little evidence", ["ellipses"])
    assert decided(scattered(rng, truths_m, ours_m, 100 * width, beacons=300))[0] == "fail"


@pytest.mark.slow
@pytest.mark.parametrize(("area", "beacons"), [(RETRAINED, 0), (Area(), 300)], ids=str)
def test_rates_of_wrong_verdicts(area, beacons):
    """Of 100 equally good versions at most one does not pass, and no faulty one passes in 20 trials each."""
    assert sum(judged("equal", area=area, seed=seed, beacons=beacons)[0] != "pass" for seed in range(100)) <= 1
    assert {judged(name, seed=seed, beacons=beacons)[0] for name in FAULTY for seed in range(20)} == {"fail"}


def test_too_little_evidence_is_not_a_pass():
    """There must be enough jobs, and they must come from many places."""
    assert judged("equal", jobs=200) == ("too little evidence", ["samples"])
    assert judged("equal", area=Area(3, lasting=1.0, shared=0.99)) == ("too little evidence", ["places"])
    assert judged("swapped", area=Area(3, lasting=1.0))[0] == "too little evidence"
    assert verdict_of(check(Evidence(None))) == "too little evidence"


def test_few_beacons_can_fail_a_version():
    """A clear finding needs no further evidence."""
    verdict, points = judged("swapped", jobs=30, beacons=30)
    assert verdict == "fail"
    assert {"beacon error", "beacon coverage"} <= set(points)


def test_a_copy_passes_on_beacons_that_are_too_hard_for_both_versions():
    """Only the comparison on the same jobs counts."""
    assert judged("overconfident", area=Area(shared=1.0), beacons=300, production="overconfident") == ("pass", [])


@pytest.mark.parametrize(("failures", "points"), [(1, ["failures"]), (20, ["failures", "error rate"])])
def test_failures_fail_a_version_alone(failures, points):
    """They do not depend on the fixes."""
    failed = [Observation((45.0, 7.0), "inference_failed", is_failure=True)] * failures
    assert decided(trial_of([*observations(RETRAINED, "equal", 0, 300), *failed])) == ("fail", points)


@pytest.mark.parametrize(
    ("timing", "state"),
    [
        (Timing(10, 0.02, 1.5), "fail"),
        (Timing(32, 0.1, 0.8), "fail"),
        (Timing(10, 0.02, 0.1), "pass"),
        (Timing(10, 1.2, 1.5), "pass"),
        (Timing(1, 0.002, 0.002), "unknown"),
    ],
)
def test_latency_is_judged_by_the_compute_time_on_the_same_jobs(timing, state):
    """A version fails if it is much slower than production, and that endangers the promise."""
    assert {point.name: point.state for point in points_of(trial_of([], timing))}["latency"] == state


@pytest.mark.parametrize(("p95_ms", "state"), [(390, "pass"), (900, "fail"), (None, "fail")])
def test_slower_canary_passes_if_its_replies_keep_the_promise(p95_ms, state):
    """At 80 ms per sample, that depends on the load."""
    points = points_of(trial_of([], Timing(5, 0.01, 0.4)), p95_ms=p95_ms)
    assert {point.name: point.state for point in points}["latency"] == state


def test_a_rolled_back_version_fails():
    """Its figures do not matter."""
    assert judged("equal", rollback=Rollback(version="2", at=None, reason="it hung")) == ("fail", ["rollback"])


def test_only_beacons_at_many_places_can_pass_a_version_that_corrects_production():
    """An expected change is not held against the version, but is no evidence for it either."""
    assert judged("equal", production="swapped")[0] == "fail"
    assert judged("equal", production="swapped", expects_change=True)[0] == "too little evidence"
    assert judged("equal", production="swapped", beacons=300) == ("pass", [])
    few = trial_of(observations(Area(3, lasting=0.5), "equal", 0, 300, beacons=300, production="swapped"))
    assert "from 20 places, and there are 300 from 3" in str(points_of(few, expects_change=True))
    assert decided(few, expects_change=True)[0] == "too little evidence"


@pytest.mark.parametrize("beacon_jobs", [130, 2000])
def test_one_beacon_does_not_excuse_a_version_that_has_learnt_it_by_heart(beacon_jobs):
    """It always answers the beacon's position. The beacon cannot drown the other jobs, however often it sends."""
    rng = np.random.default_rng(0)
    truths_m = np.vstack([rng.normal(0, 3, (beacon_jobs, 2)), rng.uniform(-1500, 1500, (100, 2))])
    sigmas_m = np.full((len(truths_m), 1), 100.0)
    theirs = estimates(truths_m + rng.normal(0, 100, truths_m.shape), sigmas_m)
    ours = estimates(0 * truths_m, sigmas_m)
    truths = estimates(truths_m, sigmas_m)[:beacon_jobs] + [None] * 100
    trial = trial_of([observation(*sample) for sample in zip(theirs, ours, truths, strict=True)])
    assert decided(trial)[0] == "fail"
    assert trial.places.finding()
    assert not trial.is_favoured


def scattered(rng, truths_m, ours_m, sigma_m, beacons, bias_m=0.0):
    """Return a trial in which production errs by 100 m beside its bias, and the first `beacons` truths are known."""
    sigmas_m = np.ones((len(truths_m), 1))
    theirs = estimates(truths_m + bias_m + rng.normal(0, 100, truths_m.shape), 100 * sigmas_m)
    truths = estimates(truths_m, sigmas_m)[:beacons] + [None] * (len(truths_m) - beacons)
    samples = zip(theirs, estimates(ours_m, sigma_m * sigmas_m), truths, strict=True)
    return trial_of([observation(*sample) for sample in samples])


@pytest.mark.parametrize(("sigma_m", "verdict"), [(15, "fail"), (100, "pass")])
def test_correcting_a_bad_production_version_does_not_excuse_small_ellipses(sigma_m, verdict):
    """Production's ellipses contain hardly any beacon, so being no worse says nothing."""
    rng = np.random.default_rng(0)
    truths_m = rng.uniform(-1500, 1500, (300, 2))
    ours_m = truths_m + rng.normal(0, 100, truths_m.shape)
    assert decided(scattered(rng, truths_m, ours_m, sigma_m, beacons=300, bias_m=400))[0] == verdict


def test_beacons_in_the_east_do_not_excuse_contradictions_in_the_west():
    """The version is twice as accurate in the east, and swaps north and south in the west."""
    rng = np.random.default_rng(0)
    truths_m = np.vstack([rng.uniform((0, -1500), 1500, (200, 2)), rng.uniform(-1500, 1500, (300, 2))])
    ours_m = np.where(truths_m[:, :1] < 0, truths_m * (1, -1), truths_m) + rng.normal(0, 50, truths_m.shape)
    trial = scattered(rng, truths_m, ours_m, 55, beacons=200)
    assert decided(trial)[0] == "fail"
    assert decided(trial, expects_change=True)[0] == "too little evidence"
    assert "beacons are needed where it differs" in str(points_of(trial, expects_change=True))


def test_a_version_that_its_record_rejects_does_not_pass():
    """One busy beacon sets the median and the coverage, but the tests by place see the other beacons."""
    rng = np.random.default_rng(0)
    truths_m = np.vstack([np.zeros((300, 2)), rng.uniform(-1500, 1500, (22, 2))])
    verdict, points = decided(scattered(rng, truths_m, rng.normal(0, 10, truths_m.shape), 100, beacons=322))
    assert (verdict, "beacon error" in points) == ("fail", True)


def test_the_record_is_bounded_and_keeps_rare_places_and_all_times():
    """Here the time of a sample is its production's latitude."""
    busy, rare = observations(Area(1, lasting=1.0), "equal", 0, 1), observations(RETRAINED, "equal", 1, 20)
    trial = trial_of(rare)
    for hour in range(10):
        trial = trial_of([busy[0]._replace(production=(hour, 0.0))] * (300 + hour), trial=trial)
    hours = [kept.production[0] for kept in trial.kept]
    assert (len(hours), trial.fixes) == (KEPT_SAMPLES, 3065)
    assert sum(hour not in range(10) for hour in hours) >= 19
    assert min(hours.count(hour) for hour in range(10)) > 15


def verdicts_over_time(anywhere, busy, busy_share):
    """Return the verdict after each 500 of 3,000 jobs, of which a share comes from one transmitter, and the record."""
    rng, trial, verdicts = np.random.default_rng(0), None, []
    for _ in range(6):
        seen = [busy if rng.random() < busy_share else anywhere[rng.integers(len(anywhere))] for _ in range(500)]
        trial = trial_of(seen, trial=trial)
        verdicts.append(decided(trial))
    return verdicts, trial


def fixed(east_sigmas=0.0, width=1.0, *, is_beacon=False):
    """Return a sample of a fixed transmitter. Production is 0.1 sigmas off, and the candidate further east."""
    ours_m = (200 + 2000 * east_sigmas, 0)
    return on_a_plane((0, 0), (200, 0), 2000, ours_m, 2000 * width, is_beacon=is_beacon)


@pytest.mark.parametrize(
    ("busy", "share", "point"),
    [
        (fixed(10), 0.3, "contradictions"),
        (fixed(10), 0.06, "contradictions"),
        (fixed(3), 0.6, "distance"),
        (fixed(width=3), 0.6, "ellipses"),
        (fixed(0.5, width=0.6), 0.8, "ellipses"),
        (fixed(2.6, is_beacon=True), 0.2, "beacon coverage"),
    ],
    ids=["far off", "far off at times", "shifted", "wide", "narrow", "missed beacon"],
)
def test_waiting_does_not_hide_a_fault_at_one_busy_transmitter(busy, share, point):
    """The record keeps few of that transmitter's samples, but every figure counts them all."""
    anywhere = observations(RETRAINED, "equal", 0, 300, beacons=300 * (busy.truth is not None))
    verdicts, trial = verdicts_over_time(anywhere, busy, share)
    assert all(verdict != "pass" and point in points for verdict, points in verdicts)
    figures = trial.figures("1", 0, 0)
    assert sum(figures.distances_m.counts) == trial.fixes == 3000
    assert figures.trial.contradiction_rate == pytest.approx(share * busy.difference.contradicts, abs=0.02)


def test_a_busy_transmitter_neither_hides_a_fault_elsewhere_nor_fails_a_good_version():
    """Both versions agree on it, and it sends nine jobs in ten."""
    verdicts, trial = verdicts_over_time(observations(RETRAINED, "mirrored at times", 0, 300), fixed(), 0.9)
    assert trial.figures("1", 0, 0).trial.contradiction_rate < 0.02
    assert verdicts[-1] == ("fail", ["contradictions"])
    assert "with the samples spread evenly over the places, " in str(points_of(trial))
    assert verdicts_over_time(observations(RETRAINED, "equal", 0, 300), fixed(), 0.9)[0] == [("pass", [])] * 6


@cache
def retrained(seed):
    """Train a small network on POWDER. Return its scale, and each fix by members that have not seen its map cell."""
    locator, unseen = train(
        training_samples(*powder.campaign()), Recipe(seeds=1, steps=500, batch=64), np.random.default_rng(seed)
    )
    return locator.scale, unseen


def real_fixes(seed, *, width=1.0, shift_km=0.0, pull=1.0):
    """Return a retrained network's fixes, with narrower ellipses, shifted, or pulled towards the centre."""
    scale, unseen = retrained(seed)
    found = Gaussians(pull * unseen.mean.astype(float) + [shift_km, 0], width * scale * unseen.factor.astype(float))
    places = np.column_stack(enu_to_wgs84(*powder.campaign()[0].origin, *(1000 * found.mean).T)).tolist()
    return [
        Estimate(*place, ((a * a, a * b), (a * b, b * b + c * c)), None)
        for place, (a, b, c) in zip(places, (1000 * found.factor).tolist(), strict=True)
    ]


def real_trials(production, candidate):
    """Yield the trials of each window of 300 jobs in time order: with beacons, and without."""
    survey, rows = powder.campaign()[1], powder.in_time_order()
    truths = np.column_stack([survey.latitude_deg, survey.longitude_deg]).tolist()
    for first in range(0, len(rows) - 299, 300):
        seen = [observation(production[row], candidate[row], truths[row]) for row in rows[first : first + 300]]
        yield trial_of(seen), trial_of([each._replace(truth=None, scores=None) for each in seen])


@pytest.mark.slow
def test_honestly_retrained_networks_hardly_ever_fail_on_real_walks():
    """None is withdrawn, and some pass, although one walker seldom reaches 20 places in 300 jobs."""
    pairs = [pair for seeds in permutations(range(3), 2) for pair in real_trials(*map(real_fixes, seeds))]
    for trials in zip(*pairs, strict=True):
        verdicts = [decided(trial)[0] for trial in trials]
        assert verdicts.count("fail") <= 0.05 * len(verdicts)
        assert verdicts.count("pass") >= 0.2 * len(verdicts)
        assert not any(trial.finding or trial.places.finding() for trial in trials)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [{"width": 0.55}, {"shift_km": 0.3}, {"pull": 0.7, "width": 0.8}], ids=str)
def test_no_network_with_a_poor_coverage_passes_on_real_walks(fault):
    """That is a coverage below 70 % in a window in which production's is above 90 %."""
    verdicts = []
    for scored, unscored in real_trials(real_fixes(0), real_fixes(1, **fault)):
        figures = scored.figures("1", 0, 0).trial
        if figures.beacons.coverage95 < 0.7 and figures.production_beacons.coverage95 > 0.9:
            verdicts.append((decided(scored)[0], decided(unscored)[0]))
    assert len(verdicts) >= 4
    assert all(with_beacons == "fail" and without != "pass" for with_beacons, without in verdicts)
