"""Tests that compare propagation path lengths and travel times with PROJ and elementary geometry."""

import numpy as np
import pytest
from pyproj import Transformer

from heimdall.numerics.geo import paths
from heimdall.numerics.geo.wgs84 import enu_to_wgs84

ORIGINS = [(48.0, 11.0), (-33.0, 179.9), (89.9, 0.0), (0.0, -70.0)]
AZIMUTHS = np.linspace(0, 2 * np.pi, 12)


def _around(origin, distance_m):
    return enu_to_wgs84(*origin, distance_m * np.sin(AZIMUTHS), distance_m * np.cos(AZIMUTHS))


@pytest.mark.parametrize("origin", ORIGINS)
@pytest.mark.parametrize(("distance_m", "tolerance_m"), [(0, 1e-6), (10, 1e-6), (100e3, 1e-3), (2000e3, 3)])
def test_ground_path_is_the_geodesic(origin, distance_m, tolerance_m):
    """On the ellipsoid, a ground wave's path is as long as Karney's geodesic."""
    length_m = paths.path_length_m((*origin, 0), (*_around(origin, distance_m), 0))
    assert length_m == pytest.approx(distance_m, abs=tolerance_m)


@pytest.mark.parametrize("origin", ORIGINS)
def test_line_of_sight_is_straight(origin):
    """Earth-centred coordinates match PROJ, and a line-of-sight path is the straight line between them."""
    proj = Transformer.from_crs("EPSG:4979", "EPSG:4978")
    aircraft, receivers = (*origin, 11e3), (*_around(origin, 300e3), np.full(12, 500.0))
    expected_m = np.transpose(proj.transform(*receivers))
    assert paths.earth_centred_m(*receivers) == pytest.approx(expected_m, abs=1e-6)
    distance_m = np.linalg.norm(expected_m - proj.transform(*aircraft), axis=-1)
    assert paths.path_length_m(aircraft, receivers, "line_of_sight") == pytest.approx(distance_m, abs=0.03)


@pytest.mark.parametrize("hops", [1, 2])
def test_sky_wave_follows_the_law_of_cosines(hops):
    """On the equator, each leg of a sky wave matches the triangle formed by its endpoints and the Earth's centre."""
    ground_m, top_m = paths.SEMI_MAJOR_AXIS_M, paths.SEMI_MAJOR_AXIS_M + 300e3
    leg_m = np.sqrt(ground_m**2 + top_m**2 - 2 * ground_m * top_m * np.cos(np.radians(20 / (2 * hops))))
    assert paths.path_length_m((0, 0, 300e3), (0, 20, 700), "sky", hops) == pytest.approx(2 * hops * leg_m)


@pytest.mark.parametrize(("heights_m", "within_m"), [((0, 0), 1.5), ((1500, 1500), 1.5), ((11e3, 200), 7.5)])
def test_atmospheric_delay_matches_the_reference_atmosphere(heights_m, within_m):
    """The extra delay over 110 km (18 to 36 m of path) matches ray integration with a 4/3 Earth radius."""
    transmitter, receivers = (0, 0, heights_m[0]), (0, np.array([0.2, 1.2]), heights_m[1])
    length_m = paths.path_length_m(transmitter, receivers, "line_of_sight")
    along_m = np.linspace(0, length_m, 1000)
    ray_m = np.linspace(*heights_m, 1000)[:, np.newaxis] - along_m * (length_m - along_m) / (2 * 4 / 3 * 6371e3)
    expected_m = length_m * np.mean(315e-6 * np.exp(-ray_m / 7350), axis=0)
    delay_m = paths.travel_time_s(transmitter, receivers, "line_of_sight") * 299_792_458 - length_m
    assert np.diff(delay_m) == pytest.approx(np.diff(expected_m), abs=within_m)
