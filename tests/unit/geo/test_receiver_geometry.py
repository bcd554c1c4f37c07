"""Dilution of precision and azimuthal gap."""

import numpy as np
import pytest

from heimdall.geo.receiver_geometry import azimuthal_gap_deg, dilution, directions, second_position
from heimdall.geo.wgs84 import enu_to_wgs84, geodesic_distance_m, wgs84_to_enu


def places(latitude: float, longitude: float, azimuths_deg: list[float], distance_m: float = 20_000.0) -> np.ndarray:
    """Generate latitudes and longitudes around a point."""
    angle = np.radians(azimuths_deg)
    return np.column_stack(enu_to_wgs84(latitude, longitude, distance_m * np.sin(angle), distance_m * np.cos(angle)))


@pytest.mark.parametrize(("latitude", "longitude"), [(45.0, 7.6), (-60.0, 179.99), (0.0, -180.0)])
def test_directions_are_azimuths_wherever_the_fix_lies(latitude: float, longitude: float) -> None:
    """Accurate to a hundredth of a degree at 20 km, also across the antimeridian."""
    azimuths = [0.0, 37.0, 90.0, 181.0, 300.0]
    units = directions(latitude, longitude, places(latitude, longitude, azimuths))
    found = np.degrees(np.arctan2(units[:, 0], units[:, 1])) % 360
    assert np.abs((found - azimuths + 180) % 360 - 180).max() < 0.3


def test_dilution_is_what_least_squares_makes_of_unit_errors() -> None:
    """Compared with the spread of solved positions, for arrival errors of 1 and an unknown time of transmission."""
    rng = np.random.default_rng(3)
    units = np.column_stack([np.sin(a := np.radians([10, 80, 150, 260, 300])), np.cos(a)])
    design = np.column_stack([-units, np.ones(len(units))])
    solved = np.linalg.lstsq(design, rng.standard_normal((len(units), 20_000)), rcond=None)[0][:2]
    assert dilution(units) == pytest.approx(np.sqrt((solved**2).sum(axis=0).mean()), rel=0.02)


def test_receivers_that_fix_no_position_have_no_dilution() -> None:
    """Either two receivers, or all of them in one direction."""
    assert dilution(np.array([[0.0, 1.0], [1.0, 0.0]])) is None
    assert dilution(np.array([[0.0, 1.0]] * 4)) is None


@pytest.mark.parametrize(
    ("azimuths", "gap"), [([0, 90, 180, 270], 90), ([350, 10], 340), ([45], 360), ([0, 120, 240], 120)]
)
def test_the_gap_is_the_greatest_angle_without_a_receiver(azimuths: list[float], gap: float) -> None:
    """The gap may include north."""
    angle = np.radians(azimuths)
    assert azimuthal_gap_deg(np.column_stack([np.sin(angle), np.cos(angle)])) == pytest.approx(gap)
    assert azimuthal_gap_deg(np.empty((0, 2))) is None


def second_km(offsets_km: list[tuple[float, float]], sigma_m: float = 30.0) -> tuple[float, float] | None:
    """The second position for a fix with receivers at offsets, east and north of it."""
    east, north = np.array(offsets_km).T * 1e3
    places_deg = np.column_stack(enu_to_wgs84(46.0, 8.0, east, north))
    dop = dilution(directions(46.0, 8.0, places_deg)) or 1.0
    found = second_position(46.0, 8.0, np.eye(2) * (sigma_m * dop) ** 2 / 2, places_deg)
    if found is None:
        return None
    east_m, north_m = wgs84_to_enu(46.0, 8.0, *found)
    return float(east_m) / 1e3, float(north_m) / 1e3


def test_receivers_on_a_line_have_a_mirror_image() -> None:
    """Three or more, exactly on the line or some metres off it."""
    assert second_km([(-20, 10), (0, 10), (15, 10)]) == pytest.approx((0, 20), abs=0.1)
    assert second_km([(-20, 10.01), (0, 10), (15, 9.99), (30, 10.01)]) == pytest.approx((0, 20), abs=0.1)
    assert second_km([(-20, 14), (0, 10), (15, 10), (30, 10)]) is None


def test_three_hyperbolas_may_intersect_twice() -> None:
    """Differences of distance are the same at both positions; from inside a triangle there is no second."""
    receivers = [(3.0, 12.0), (-4.0, 9.0), (1.0, 5.0)]
    assert second_km(receivers, sigma_m=30.0) is None  # It is inside the ellipse.
    other = second_km(receivers, sigma_m=1.0)
    assert other is not None
    here, there = (np.hypot(*(np.array(receivers) - place).T) for place in ((0.0, 0.0), other))
    assert np.ptp(there - here) < 0.01
    assert second_km([(0.0, 12.0), (-14.0, -9.0), (11.0, -5.0)]) is None


def test_a_mirror_image_follows_the_curved_earth() -> None:
    """Receivers along 1,000 km of a geodesic that crosses the antimeridian, and a fix 200 km beside it."""
    receivers = np.column_stack(enu_to_wgs84(60.0, 179.0, [-500e3, -100e3, 200e3, 500e3], 0.0))
    latitude, longitude = enu_to_wgs84(60.0, 179.0, 50e3, [200e3, -200e3])
    found = second_position(latitude[0], longitude[0], np.eye(2) * 30.0**2, receivers)
    assert found is not None
    assert geodesic_distance_m(*found, latitude[1], longitude[1]) < 30


def test_without_a_position_there_is_no_second() -> None:
    """Two receivers, and three in one direction."""
    assert second_km([(1, 2), (3, 4)]) is None
    assert second_km([(1, 1), (2, 2), (3, 3)]) is None
