"""Tests that steady errors are told from scatter, and that their cause is named."""

import numpy as np
import pytest

import heimdall
from tests.support.networks import Layout, builtin

pytestmark = pytest.mark.slow

SITES_M = np.array([(-40, 310), (420, 260), (380, -330), (-290, -280), (-450, 40), (60, -460)], float)


def review(count, listed_m=None, late_m=0.0, noise_m=1.0, height_m=0.0, places=40, multipath_m=0.0, reach_m=220):
    """Locate 40 transmissions with a stated sigma of 1 m. Return the report's warnings, and the fixes."""
    rng, report = np.random.default_rng(0), heimdall.InputReport()
    truths = [Layout.of(SITES_M[:count], place) for place in rng.uniform(-reach_m, reach_m, (places, 2))]
    fixed_m = rng.normal(0, multipath_m, (places, count)) + late_m
    listed = Layout.of(SITES_M[:count] if listed_m is None else listed_m[:count], (0, 0))
    jobs = [
        listed.arrivals(
            truths[n % places].straight_m(height_m) + fixed_m[n % places] + rng.normal(0, noise_m, count), 3.34
        )
        for n in range(40)
    ]
    fixes = list(builtin().locate_many(jobs, report=report))
    return report.warnings, fixes


def moved(index, by_m):
    """Return the sites with one of them moved."""
    return SITES_M + np.outer(np.arange(len(SITES_M)) == index, by_m)


@pytest.mark.parametrize(
    ("count", "fault", "cause"),
    [
        (4, {"late_m": np.array([0, 0, 0, 30])}, "Probably the clock of rx3 is 100 ns late"),
        (6, {"late_m": np.array([0, -90, 0, 0, 0, 0])}, "Probably the clock of rx1 is 300 ns early"),
        (5, {"late_m": np.array([0, -30, 0, 0, 0]), "reach_m": 420}, "Probably the clock of rx1 is 100 ns early"),
        (5, {"late_m": np.array([20, -15, 5, 30, -25])}, "Probably each receiver has a constant delay"),
        (4, {"listed_m": moved(2, (4000, -1500))}, "Probably the position of rx2 is wrong"),
        (6, {"listed_m": moved(0, (70, 50))}, "Probably the position of rx0 is wrong"),
        (5, {"listed_m": SITES_M[[1, 0, 2, 3, 4]]}, "no names are swapped"),
        (5, {"listed_m": SITES_M * 100}, "their unit"),
        (6, {"height_m": 150}, "Probably the height is wrong"),
        (6, {"listed_m": moved(4, (-60, 0)), "places": 1}, "Check the position and the clock of rx4 first"),
    ],
)
def test_steady_error_is_named_and_no_sigma_is_advised(count, fault, cause):
    """A larger sigma would silence the flag on wrong fixes."""
    warnings, fixes = review(count, **fault)
    assert cause in warnings["steady_error"]
    assert "sigma_mismatch" not in warnings
    assert "steady_error" in {warning.code for warning in fixes[-1].warnings}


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
