"""Tests of what `heimdall model judge` advises if there is too little evidence."""

import re
from types import SimpleNamespace

import numpy as np
import pytest

from heimdall.wire.control import CommandReply, ServedVersion, VersionFigures
from heimdall_apps.cli.commands.ctl.advice import Traffic, advice
from heimdall_apps.cli.commands.ctl.checklist import verdict_of
from heimdall_apps.cli.commands.ctl.evidence import FleetFigures
from tests.support.verdicts import Area, observations, on_a_plane, points_of, trial_of
from worker.telemetry.performance import binned

ANYWHERE, TWO_MASTS = Area(shared=0.9), Area(2, lasting=1.0, shared=1.0)


def advised(role, answered, area, candidate, jobs):
    """Return the advice on a version that has answered and been compared on so many jobs."""
    comparison = trial_of(observations(area, candidate, 0, jobs)).figures("1", jobs, 0)
    serving = [ServedVersion(name="heimdall", version="2", alias=role, digest="")] if role else []
    own = {
        "2": VersionFigures(
            jobs=answered,
            errors=0,
            rescued=0,
            samples=20,
            latencies_s=binned([0.05] * 20),
            truth_fixes=60,
            truth_no_fixes=0,
            truth_errors_m=binned([30.0] * 60),
            truth_covered=57,
            comparison=comparison,
        )
    }
    fleet = FleetFigures({"w": CommandReply.model_construct(figures=own, serving=serving)}, [])
    return fleet.advice("2", "1", fleet.judge(SimpleNamespace(version="2", tags={}), "1"))


@pytest.mark.parametrize(
    ("trial", "words"),
    [
        pytest.param((None, 0, ANYWHERE, "equal", 1), "Start a trial with", id="no trial"),
        pytest.param(("canary", 0, ANYWHERE, "equal", 1), "raise its --weight", id="no session"),
        pytest.param(("canary", 30, ANYWHERE, "equal", 100), "Wait until 250 samples", id="young canary"),
        pytest.param(("shadow", 0, ANYWHERE, "equal", 100), "Wait until 250 samples", id="young shadow"),
        pytest.param(("canary", 90, TWO_MASTS, "equal", 300), "`heimdall ctl promote 2`", id="fixed transmitters"),
        pytest.param(("shadow", 0, ANYWHERE, "better", 300), "100 beacon fixes from 20 places", id="better"),
    ],
)
def test_the_advice_fits_what_is_missing(trial, words):
    """It begins with waiting only if that is enough."""
    text = advised(*trial)
    assert words in text
    assert text.startswith("Wait ") == words.startswith("Wait ")


@pytest.mark.parametrize("candidate", ["equal", "swapped"])
def test_a_verdict_needs_no_advice(candidate):
    """One passes, and the other fails."""
    assert advised("shadow", 0, ANYWHERE, candidate, 300) is None


def advised_in_a_square(width_m, jobs):
    """Return the verdict and the advice for equal versions with a sigma of 14 km, and so errors of about 17 km."""
    truths_m = np.random.default_rng(5).uniform(-width_m / 2, width_m / 2, (jobs, 2)).tolist()
    trial = trial_of([on_a_plane(truth, truth, 14_000, truth, 14_000, is_beacon=False) for truth in truths_m])
    points = points_of(trial)
    return verdict_of(points), advice(points, trial.figures("1", 0, 0).trial, Traffic("2", frozenset({"shadow"}), 0))


@pytest.mark.parametrize("jobs", [50, 300])
def test_coarse_model_is_told_from_the_start_how_large_its_area_must_be(jobs):
    """An area of the advised width does give a pass, and one of 60 km does not."""
    verdict, text = advised_in_a_square(60_000, jobs)
    assert verdict == "too little evidence"
    assert "here 21 km, and so an area about 110 km across. If yours is too small for that, neither waiting" in text
    assert advised_in_a_square(110_000, 300) == ("pass", None)


def on_beacons(count, width, *, error=0.4, production_width=1.0, **evidence):
    """Return the points and the advice for 300 jobs. Errors and sigmas are multiples of production's error."""
    rng = np.random.default_rng(3)
    truths_m = rng.uniform(-18_000, 18_000, (300, 2))
    theirs_m, ours_m = (truths_m + rng.normal(0, 100 * factor, truths_m.shape) for factor in (1, error))
    seen = [
        on_a_plane(truth, theirs, 100 * production_width, ours, 100 * width, is_beacon=number < count)
        for number, (truth, theirs, ours) in enumerate(
            zip(*np.array([truths_m, theirs_m, ours_m]).tolist(), strict=True)
        )
    ]
    trial = trial_of(seen)
    points = points_of(trial, **evidence)
    text = advice(points, trial.figures("1", 0, 0).trial, Traffic("2", frozenset({"shadow"}), 0))
    return {point.name: point for point in points}, text


def test_beacons_that_the_trial_has_are_counted_instead_of_requested_again():
    """There are enough places, but too few fixes."""
    points, text = on_beacons(60, 0.4)
    assert points["ellipses"].detail.endswith("100 beacon fixes from 20 places, and there are 60 from 59")
    assert "send other labelled recordings" in text
    assert "already has 60 beacon fixes from 59 places" in text


def test_more_beacons_are_not_requested_if_the_coverage_is_what_lacks():
    """Production is overconfident too, so the point on coverage passes."""
    points, text = on_beacons(300, 0.26, production_width=0.65, expects_change=True)
    assert points["beacon coverage"].state == "pass"
    assert text.startswith("Neither waiting nor more beacons will help")
    assert "uncertainty/scale" in text


def test_better_version_with_narrow_ellipses_passes_with_the_advised_scale():
    """A version that misses the beacons because of its larger errors gets no such advice."""
    points, _ = on_beacons(300, 0.3)
    factor = float(re.search(r"multiply uncertainty/scale by about (\d\.\d)", points["beacon coverage"].detail)[1])
    assert (verdict_of(points.values()), verdict_of(on_beacons(300, 0.3 * factor)[0].values())) == ("fail", "pass")
    worse = on_beacons(300, 1.0, error=2.0)[0]["beacon coverage"]
    assert (worse.state, "scale" in worse.detail) == ("fail", False)
