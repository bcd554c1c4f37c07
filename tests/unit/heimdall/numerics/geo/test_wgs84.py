import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.numerics.geo.wgs84 import (
    NEAR_LATITUDE_DEG,
    NEAR_M,
    destination,
    enu_to_wgs84,
    enu_to_wgs84_near,
    geodesic_distance_m,
    metres_per_degree,
    normalise_longitude,
    plane_to_wgs84,
    wgs84_to_enu,
)


@pytest.mark.parametrize(
    ("longitude", "normal"),
    [(7.27, 7.27), (180, -180), (-180, -180), (190, -170), (-190, 170), (540, -180), (-180.00000000000003, -180)],
)
def test_longitudes_are_normalised_to_a_half_open_range(longitude, normal):
    """Longitudes are normalised to [-180, 180), and values already in that range are unchanged."""
    assert float(normalise_longitude(longitude)) == normal


@given(st.floats(-1e6, 1e6))
def test_normalised_longitude_is_the_same_meridian(longitude):
    """Normalising changes a longitude by whole turns only."""
    normal = float(normalise_longitude(longitude))
    assert -180 <= normal < 180
    assert math.remainder(normal - longitude, 360) == pytest.approx(0, abs=1e-9)


@given(
    latitude=st.floats(-NEAR_LATITUDE_DEG, NEAR_LATITUDE_DEG),
    longitude=st.floats(-180, 179.9),
    distance=st.floats(0, NEAR_M),
    azimuth=st.floats(0, 2 * math.pi),
)
def test_series_approximation_matches_the_exact_geodesic(latitude, longitude, distance, azimuth):
    """The short-range series is accurate to 3 mm over its whole range, and to 0.1 mm within 20 km."""
    offsets = np.array([[distance * math.sin(azimuth)], [distance * math.cos(azimuth)]])
    near = enu_to_wgs84_near(np.array([latitude]), np.array([longitude]), *offsets)
    off = float(geodesic_distance_m(*near, *enu_to_wgs84(latitude, longitude, *offsets))[0])
    assert off <= (1e-4 if distance <= 20_000 else 3e-3)
    assert -180 <= float(near[1][0]) < 180


def test_quarter_meridian_reaches_the_pole():
    """Moving north from the equator by the WGS84 quarter meridian, 10,001,965.729 m, reaches the North Pole."""
    latitude, _ = enu_to_wgs84(0.0, 7.0, 0.0, 10_001_965.729)
    assert float(latitude) == pytest.approx(90, abs=1e-7)


def test_one_degree_along_the_equator_has_the_expected_length():
    """One degree along the equator is a·π/180 metres, where a is the semi-major axis."""
    latitude, longitude = enu_to_wgs84(0.0, 10.0, 6_378_137 * math.pi / 180, 0.0)
    assert (float(latitude), float(longitude)) == pytest.approx((0, 11), abs=1e-9)


def test_moving_east_across_the_antimeridian_wraps_the_longitude():
    """Moving 1 km east from longitude 179.999° gives a negative longitude."""
    latitude, longitude = enu_to_wgs84([0.0], [179.999], [1000.0], [0.0])
    assert latitude[0] == pytest.approx(0, abs=1e-9)
    assert longitude[0] == pytest.approx(-180 + (1000 / 111_319.49 - 0.001), abs=1e-7)


def test_moving_north_past_the_pole_continues_on_the_opposite_meridian():
    """Moving north past the pole continues on the opposite meridian."""
    latitude, longitude = enu_to_wgs84(89.99, 30.0, 0.0, 2 * 1116.94)
    assert float(latitude) == pytest.approx(89.99, abs=1e-5)
    assert float(longitude) == pytest.approx(-150)


@given(
    st.floats(-90, 90), st.floats(-180, 180), st.floats(-200e3, 200e3), st.floats(-200e3, 200e3)
)  # fmt: skip
def test_east_north_round_trip(latitude, longitude, east, north):
    """Converting an offset to WGS84 and back is accurate to a micrometre, even at the poles."""
    moved = enu_to_wgs84(latitude, longitude, east, north)
    assert -180 <= moved[1] < 180
    back_east, back_north = wgs84_to_enu(latitude, longitude, *moved)
    assert math.hypot(back_east - east, back_north - north) < 1e-6


@given(st.floats(-90, 90), st.floats(-180, 180), st.floats(-200e3, 200e3), st.floats(-200e3, 200e3))
def test_offset_length_is_geodesic_distance(latitude, longitude, east, north):
    """The distance to the moved point is the length of the offset."""
    distance = geodesic_distance_m(latitude, longitude, *enu_to_wgs84(latitude, longitude, east, north))
    assert float(distance) == pytest.approx(math.hypot(east, north), abs=1e-6)


def test_one_origin_is_broadcast_against_an_array_of_offsets():
    """One origin and many offsets give many points of the broadcast shape."""
    latitude, longitude = enu_to_wgs84(45.0, 7.0, np.zeros((3, 1)), np.arange(4.0))
    assert latitude.shape == longitude.shape == (3, 4)


@pytest.mark.parametrize(
    ("latitude", "per_latitude", "per_longitude"),
    [(0, 110_574.28, 111_319.49), (45, 111_131.78, 78_846.81), (-60, 111_412.24, 55_800.00), (90, 111_693.98, 0)],
)
def test_degree_lengths_match_published_values(latitude, per_latitude, per_longitude):
    """The length of a degree on WGS84 matches published tables to a decimetre."""
    assert metres_per_degree(latitude) == pytest.approx((per_latitude, per_longitude), abs=0.1)


@given(st.floats(-89, 89), st.floats(-180, 180))
def test_degree_lengths_agree_with_geodesics(latitude, longitude):
    """A small step in latitude or longitude is as long as the geodesic between its ends."""
    step = 1e-4
    per_latitude, per_longitude = metres_per_degree(latitude)
    northwards = geodesic_distance_m(latitude - step / 2, longitude, latitude + step / 2, longitude)
    eastwards = geodesic_distance_m(latitude, longitude, latitude, longitude + step)
    assert float(northwards) == pytest.approx(per_latitude * step, rel=1e-6)
    assert float(eastwards) == pytest.approx(per_longitude * step, rel=1e-6)


def test_flat_plane_conversion_uses_the_given_metres_per_degree():
    """`plane_to_wgs84` uses the scale factors passed to it and wraps longitudes at ±180°."""
    assert plane_to_wgs84(45.0, 7.0, 78_000.0, -55_500.0, (111e3, 78e3)) == (44.5, 8.0)
    assert plane_to_wgs84(0.0, 179.9, 15_600.0, 0.0, (111e3, 78e3)) == pytest.approx((0.0, -179.9))


@given(st.floats(-90, 90), st.floats(-180, 180), st.floats(-1e7, 1e7), st.floats(-1e7, 1e7))
def test_scalar_and_array_conversions_agree(latitude, longitude, east, north):
    """`destination` and `enu_to_wgs84` agree to a micrometre, with the longitude in [-180, 180)."""
    single = destination(latitude, longitude, east, north)
    assert geodesic_distance_m(*single, *enu_to_wgs84(latitude, longitude, east, north)) < 1e-6
    assert -180 <= single[1] < 180
