"""Tests for the confidence regions that the HTML report draws when an ellipse is a poor approximation."""

import numpy as np
import pytest
from geographiclib.geodesic import Geodesic
from matplotlib.path import Path

import heimdall
from bench.accuracy.timing.regions import coverage
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.output.page.regions import regions_of
from heimdall.simulation.situations import Situation
from tests.support.fake_worker import result
from tests.unit.heimdall.output.page.test_static_map import Page

TRIANGLE = [(0.0, 0.0), (0.4, 0.1), (0.1, 0.5)]
LINE = [(0.0, 0.0), (0.0, 0.2), (0.0, 0.5), (0.0, 0.9)]


def delays_ns(at, sites):
    """Return the propagation delay to each site, computed with geodesics independently of the code under test."""
    return np.array([1e9 * Geodesic.WGS84.Inverse(*at, *site)["s12"] / SPEED_IN_AIR_M_S for site in sites])


def located(at, sites, sigmas_ns, **options):
    """Locate a transmitter at `at` from noise-free timestamps."""
    arrivals = [
        heimdall.Arrival(
            **heimdall.receiver(f"r{n}", latitude=north, longitude=east, time_sigma_ns=sigma).model_dump(),
            arrival_ns=delay,
        )
        for n, ((north, east), delay, sigma) in enumerate(zip(sites, delays_ns(at, sites), sigmas_ns, strict=True))
    ]
    return heimdall.locate(heimdall.Arrivals(receivers=arrivals), confidence=0.95, **options)


@pytest.mark.slow
def test_region_covers_a_transmitter_far_outside_a_three_receiver_network():
    """Far outside the network, a region is drawn, which contains the transmitter as the widened ellipse does."""
    drawn, ellipse, page = coverage(Situation(receivers=3, outside=(3, 6), duration_s=0.2), 60, seed=7)
    assert (drawn > 0.3, ellipse >= 0.88, page >= 0.88) == (True, True, True)


@pytest.mark.parametrize("east", [9.0, 179.9], ids=["Europe", "antimeridian"])
def test_region_outline_follows_the_chi_square_contour(east):
    """The region's outline follows a contour of the independently computed chi-square cost.

    The receivers have unequal sigmas, which the result does not report.
    """
    sites = [(50 + north, (east + by + 180) % 360 - 180) for north, by in TRIANGLE]
    at, sigmas_ns = (50.2, east + 0.2 - 1.2), np.array([300.0, 900.0, 1500.0])
    middle = np.mean(TRIANGLE, axis=0) + np.array([50, east])
    reach_ns = 10 * delays_ns(middle, sites).max()

    def cost(place):
        misfit = delays_ns(at, sites) - delays_ns(place, sites)
        misfit -= np.average(misfit, weights=sigmas_ns**-2)
        return np.square(misfit / sigmas_ns).sum() + (delays_ns(place, [middle])[0] / reach_ns) ** 2

    fix = located(at, sites, sigmas_ns)
    least, regions = cost((fix.position.latitude, fix.position.longitude)), regions_of(fix)
    for region, rise in zip(regions, (5.99, 2.28), strict=True):
        assert [cost(place) - least for place in region.rings[0][::9]] == pytest.approx(
            [rise] * len(region.rings[0][::9]), rel=0.1
        )


def test_ambiguous_fix_has_one_confidence_region_per_candidate_position(tmp_path):
    """Collinear receivers give one region on each side of their line."""
    fix = located((0.2, 0.4), LINE, [50.0] * 4)
    rings = regions_of(fix)[0].rings
    assert sorted([Path(ring).contains_point((north, 0.4)) for north in (0.2, -0.2)] for ring in rings) == [
        [False, True],
        [True, False],
    ]
    page = Page(tmp_path, ("a", fix))
    assert (len(page.of("region")), "The light shading is the 95 % confidence region" in page.text) == (4, True)


def test_no_region_is_drawn_if_the_ellipse_is_adequate():
    """There are no regions for a fix inside the network, or for a model that measures no arrival times."""
    assert regions_of(located((0.2, 0.2), [*TRIANGLE, (0.5, 0.5)], [10.0, 30.0, 100.0, 300.0])) == []
    assert regions_of(result("a")) == []


def test_search_area_limits_the_size_of_confidence_regions():
    """A `within` circle shrinks a region that would otherwise extend for hundreds of kilometres."""
    at, reach_m = (0.2, -1.0), []
    for options in ({}, {"within": (*at, 60e3)}):
        fix = located(at, TRIANGLE, [1500.0] * 3, **options)
        (ring,) = regions_of(fix)[0].rings
        reach_m.append(max(Geodesic.WGS84.Inverse(*at, *place)["s12"] for place in ring))
    assert (reach_m[0] > 200e3, reach_m[1] < 120e3) == (True, True)
