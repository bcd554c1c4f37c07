"""Tests that steady residuals are told from scatter, are described, and flag only the fixes that they affect."""

import re

import numpy as np
import pytest

import heimdall
from tests.support.networks import Layout, builtin

pytestmark = pytest.mark.slow

SITES_M = np.array([(-40, 310), (420, 260), (380, -330), (-290, -280), (-450, 40), (60, -460)], float)
NUMBERS = np.arange(40)


def review(count, listed_m=None, late_m=0.0, noise_m=1.0, height_m=0.0, places=40, multipath_m=0.0, reach_m=220):
    """Locate 40 transmissions with a stated sigma of 1 m. Return the report's warnings, and the fixes.

    `late_m` may be a function of the transmitters' positions.
    """
    rng, report = np.random.default_rng(0), heimdall.InputReport()
    places_m = rng.uniform(-reach_m, reach_m, (places, 2))
    truths = [Layout.of(SITES_M[:count], place) for place in places_m]
    fixed_m = rng.normal(0, multipath_m, (places, count)) + (late_m(places_m) if callable(late_m) else late_m)
    listed = Layout.of(SITES_M[:count] if listed_m is None else listed_m[:count], (0, 0))
    jobs = [
        listed.arrivals(
            truths[n % places].straight_m(height_m) + fixed_m[n % places] + rng.normal(0, noise_m, count), 3.34
        )
        for n in NUMBERS
    ]
    fixes = list(builtin().locate_many(jobs, report=report))
    return report.warnings, fixes


def moved(index, by_m):
    """Return the sites with one of them moved."""
    return SITES_M + np.outer(np.arange(len(SITES_M)) == index, by_m)


def wall(count):
    """Return the delays of a wall that hides rx1 from the transmitters in the west."""
    return lambda places_m: np.outer(places_m[:, 0] < 0, np.arange(count) == 1) * 30.0


def codes(fix):
    """Return the codes of a fix's warnings."""
    return {warning.code for warning in fix.warnings}


@pytest.mark.parametrize(
    ("count", "fault", "seen"),
    [
        (4, {"late_m": np.array([0, 0, 0, 30])}, r".*rx3 \([\d.]+ ns late"),
        (6, {"late_m": np.array([0, -90, 0, 0, 0, 0])}, r"rx1 \(300 ns early, with no trend\)\."),
        (5, {"late_m": np.array([0, -30, 0, 0, 0]), "reach_m": 420}, r"rx1 \((9\d|100) ns early, with no trend"),
        (
            6,
            {"late_m": np.outer(NUMBERS * 3, [0, 0, 1, 0, 0, 0])},
            r"rx2 \(\d\d ns late to 3\d0 ns late, changing with time",
        ),
        (6, {"late_m": wall(6)}, r"rx1 \(.*100 ns late.*, changing with the fix's position\)\."),
        (5, {"late_m": np.array([20, -15, 5, 30, -25])}, "rx"),
        (4, {"listed_m": moved(2, (4000, -1500))}, ".*rx2"),
        (6, {"listed_m": moved(0, (70, 50))}, "rx0"),
        (5, {"listed_m": SITES_M[[1, 0, 2, 3, 4]]}, "rx"),
        (5, {"listed_m": SITES_M * 100}, "rx"),
        (6, {"height_m": 150}, "rx"),
        (6, {"listed_m": moved(4, (-60, 0)), "places": 1}, "rx4"),
    ],
)
def test_steady_residuals_are_described_and_no_sigma_is_advised(count, fault, seen):
    """A larger sigma would silence the flag on wrong fixes. All causes are listed, because residuals cannot tell."""
    warnings, fixes = review(count, **fault)
    assert re.search(f"steady at {seen}", warnings["steady_error"]), warnings
    assert re.search(r"blocked path.*clock.*position or a height", warnings["steady_error"])
    assert "sigma_mismatch" not in warnings
    assert any("steady_error" in codes(fix) for fix in fixes)


@pytest.mark.parametrize("count", [4, 6])
def test_wall_flags_only_the_fixes_behind_it(count):
    """The other fixes are right. They cannot prove that, so they keep the warning."""
    is_behind = np.random.default_rng(0).uniform(-1, 1, (40, 2))[:, 0] < 0
    _, fixes = review(count, late_m=wall(count))
    is_flagged = np.array(["inconsistent" in fix.flags for fix in fixes])
    assert is_flagged.tolist() == [fix.quality.consistency < 0.01 for fix in fixes]
    assert is_flagged[is_behind].all()
    assert is_flagged[~is_behind].sum() <= 1  # The consistency test has 1 % of false alarms.
    assert all("steady_error" in codes(fix) for fix in fixes)


@pytest.mark.parametrize(("late_m", "noise_m"), [([0, 0, 0, 9], 1), ([0, 0, 0, 9, 0], 2.5)])
def test_fixes_that_pass_their_test_by_luck_are_flagged(late_m, noise_m):
    """A moderate clock error leaves some wrong fixes with small residuals."""
    _, fixes = review(len(late_m), late_m=np.array(late_m), noise_m=noise_m)
    assert any(fix.quality.consistency > 0.01 for fix in fixes)
    assert all("inconsistent" in fix.flags for fix in fixes)


@pytest.mark.parametrize("late_m", [(20, 16, 0, 0, 0), (0, 0, 16, 20, 0), (0, 30, 0, 0)])
def test_constant_delays_are_reported_as_constants_of_their_full_size(late_m):
    """The fixes absorb a part of them, which changes with the position, and blame healthy receivers for the rest."""
    warnings, _ = review(len(late_m), late_m=np.array(late_m), reach_m=450)
    found_ns = dict(re.findall(r"(rx\d) \((\d+) ns late, with no trend", warnings["steady_error"]))
    expected_ns = {f"rx{index}": 3.34 * metres for index, metres in enumerate(late_m) if metres}
    assert {name: float(ns) for name, ns in found_ns.items()} == pytest.approx(expected_ns, rel=0.2)
    assert "changing" not in warnings["steady_error"]
    assert "sigma_mismatch" not in warnings


def test_one_late_anchor_of_four_is_named_with_its_full_delay():
    """Four anchors show less of a constant than five do, but tags all over the room determine it."""
    rng, report = np.random.default_rng(0), heimdall.InputReport()
    layouts = [Layout.of([(0, 0), (30, 0), (30, 30), (0, 30)], tag_m) for tag_m in rng.uniform(6, 24, (150, 2))]
    errors_m = 1.5 * (np.arange(4) == 1) + rng.normal(0, 0.09, (150, 4))
    jobs = [layout.arrivals(layout.ground_m() + each, 0.3) for layout, each in zip(layouts, errors_m, strict=True)]
    list(builtin().locate_many(jobs, report=report))
    ((name, late_ns),) = re.findall(r"(rx\d) \(([\d.]+) ns late", report.warnings["steady_error"])
    assert (name, float(late_ns)) == ("rx1", pytest.approx(5, abs=1))


@pytest.mark.parametrize("tag_m", [(3.4, 2.3), (3.0, 4.3), (1.5, 1.2)])
@pytest.mark.parametrize("blocked", [0, 2])
def test_tag_at_rest_gets_no_delay_beyond_its_true_errors(tag_m, blocked):
    """One position determines no constants, although a person who blocks a path for a while moves the fixes."""
    rng, report = np.random.default_rng(0), heimdall.InputReport()
    layout = Layout.of([(0, 0), (6, 0), (5.8, 5.7), (0, 5.6)], tag_m)
    errors_m = np.outer(np.arange(60) < 30, np.arange(4) == blocked) * 1.2 + rng.normal(0, 0.03, (60, 4))
    list(builtin().locate_many([layout.arrivals(layout.ground_m() + each, 0.33) for each in errors_m], report=report))
    reported_ns = re.findall(r"([\d.]+) ns (?:late|early)", report.warnings["steady_error"])
    assert max(map(float, reported_ns)) <= 3.34 * errors_m.max()


@pytest.mark.parametrize(("noise_m", "is_warned"), [(1, False), (2.2, True)])
def test_fix_without_the_steady_receiver_is_spared_only_if_the_others_match_their_sigma(noise_m, is_warned):
    """Otherwise that receiver does not explain the residuals, and the fix's ellipse is too small as well."""
    rng, jobs = np.random.default_rng(0), []
    for count in [6] * 40 + [5]:
        layout = Layout.of(SITES_M[:count], rng.uniform(-220, 220, 2))
        errors_m = rng.normal(0, noise_m, count) + 60 * (np.arange(count) == 5)
        jobs.append(layout.arrivals(layout.ground_m() + errors_m, 3.34))
    *_, last = builtin().locate_many(jobs, report=heimdall.InputReport())
    assert ("steady_error" in codes(last)) == is_warned


def test_scatter_beside_a_steady_error_is_reported_too():
    """One late clock does not hide that the sigma is understated."""
    warnings, _ = review(6, late_m=np.array([0, 150, 0, 0, 0, 0]), noise_m=5)
    assert "steady at rx1" in warnings["steady_error"]
    assert warnings["sigma_mismatch"].startswith("even without the steady error")


@pytest.mark.parametrize(
    ("error_ns", "check"), [(None, "with `heimdall calibrate`"), (5.0, "its reference's position")]
)
def test_corrected_clocks_are_not_sent_back_to_calibrate(error_ns, check):
    """If a calibration has left steady residuals, repeating it with the same reference would not help."""
    layout, report = Layout.of(SITES_M, (50, 20)), heimdall.InputReport()
    job = layout.arrivals(layout.ground_m() + 30 * (np.arange(6) == 1), 3.34)
    job = heimdall.Arrivals(receivers=[dict(arrival) | {"time_error_ns": error_ns} for arrival in job.receivers])
    list(builtin().locate_many([job] * 10, report=report))
    assert check in report.warnings["steady_error"]
    assert ("heimdall calibrate" in report.warnings["steady_error"]) == (error_ns is None)


@pytest.mark.parametrize("count", [4, 6])
@pytest.mark.parametrize("scatter", [{"noise_m": 6}, {"noise_m": 6, "places": 1}, {"multipath_m": 6, "places": 20}])
def test_scatter_gets_a_sigma(count, scatter):
    """Multipath that differs from one transmitter to the next is scatter too, although it repeats."""
    warnings, _ = review(count, **scatter)
    assert "steady_error" not in warnings
    assert 12 < float(warnings["sigma_mismatch"].partition("by about ")[2].partition(" ns")[0]) < 28


def test_search_area_is_suggested_only_if_many_fixes_leave_the_network():
    """Correct input inside the network gets no advice at all."""
    assert review(5)[0] == {}
    assert "within" in review(5, reach_m=2500)[0]["outside_network"]
