"""Tests for dilution of precision, azimuthal gap and ambiguous second positions."""

import numpy as np
import pytest

from heimdall.numerics.geo.receiver_geometry import azimuthal_gap_deg, dilution, directions, second_position
from heimdall.numerics.geo.wgs84 import enu_to_wgs84, geodesic_distance_m, wgs84_to_enu


def places(latitude: float, longitude: float, azimuths_deg: list[float], distance_m: float = 20_000.0) -> np.ndarray:
    """Generate latitudes and longitudes around a point."""
    angle = np.radians(azimuths_deg)
    return np.column_stack(enu_to_wgs84(latitude, longitude, distance_m * np.sin(angle), distance_m * np.cos(angle)))


@pytest.mark.parametrize(("latitude", "longitude"), [(45.0, 7.6), (-60.0, 179.99), (0.0, -180.0)])
def test_directions_to_receivers_match_their_azimuths(latitude: float, longitude: float) -> None:
    """Directions to receivers 20 km away are accurate to 0.3°, including across the antimeridian."""
    azimuths = [0.0, 37.0, 90.0, 181.0, 300.0]
    units = directions(latitude, longitude, places(latitude, longitude, azimuths))
    found = np.degrees(np.arctan2(units[:, 0], units[:, 1])) % 360
    assert np.abs((found - azimuths + 180) % 360 - 180).max() < 0.3


def test_dilution_of_precision_matches_a_monte_carlo_simulation() -> None:
    """The DOP equals the RMS error of least-squares fixes with unit range errors and an unknown transmit time."""
    rng = np.random.default_rng(3)
    units = np.column_stack([np.sin(a := np.radians([10, 80, 150, 260, 300])), np.cos(a)])
    design = np.column_stack([-units, np.ones(len(units))])
    solved = np.linalg.lstsq(design, rng.standard_normal((len(units), 20_000)), rcond=None)[0][:2]
    assert dilution(units) == pytest.approx(np.sqrt((solved**2).sum(axis=0).mean()), rel=0.02)


def test_dilution_of_precision_is_none_for_degenerate_geometry() -> None:
    """The DOP is undefined with only two receivers, or if all receivers lie in the same direction."""
    assert dilution(np.array([[0.0, 1.0], [1.0, 0.0]])) is None
    assert dilution(np.array([[0.0, 1.0]] * 4)) is None


@pytest.mark.parametrize(
    ("azimuths", "gap"), [([0, 90, 180, 270], 90), ([350, 10], 340), ([45], 360), ([0, 120, 240], 120)]
)
def test_azimuthal_gap_is_the_largest_angle_between_adjacent_receivers(azimuths: list[float], gap: float) -> None:
    """The azimuthal gap is computed correctly where azimuths wrap around at north."""
    angle = np.radians(azimuths)
    assert azimuthal_gap_deg(np.column_stack([np.sin(angle), np.cos(angle)])) == pytest.approx(gap)
    assert azimuthal_gap_deg(np.empty((0, 2))) is None


def second_km(offsets_km: list[tuple[float, float]], sigma_m: float = 30.0) -> tuple[float, float] | None:
    """Return the ambiguous second position, if any. All offsets are in km east and north of the fix."""
    east, north = np.array(offsets_km).T * 1e3
    places_deg = np.column_stack(enu_to_wgs84(46.0, 8.0, east, north))
    dop = dilution(directions(46.0, 8.0, places_deg)) or 1.0
    found = second_position(46.0, 8.0, np.eye(2) * (sigma_m * dop) ** 2 / 2, places_deg)
    if found is None:
        return None
    east_m, north_m = wgs84_to_enu(46.0, 8.0, *found)
    return float(east_m) / 1e3, float(north_m) / 1e3


def test_collinear_receivers_give_a_mirrored_second_position() -> None:
    """Receivers within metres of a straight line give a mirror solution, but one receiver off the line removes it."""
    assert second_km([(-20, 10), (0, 10), (15, 10)]) == pytest.approx((0, 20), abs=0.1)
    assert second_km([(-20, 10.01), (0, 10), (15, 9.99), (30, 10.01)]) == pytest.approx((0, 20), abs=0.1)
    assert second_km([(-20, 14), (0, 10), (15, 10), (30, 10)]) is None


def test_three_receivers_can_give_two_solutions() -> None:
    """With three receivers, two different positions can have the same range differences.

    A fix inside the triangle of receivers is unique.
    """
    receivers = [(3.0, 12.0), (-4.0, 9.0), (1.0, 5.0)]
    assert second_km(receivers, sigma_m=30.0) is None  # The second solution is inside the ellipse.
    other = second_km(receivers, sigma_m=1.0)
    assert other is not None
    here, there = (np.hypot(*(np.array(receivers) - place).T) for place in ((0.0, 0.0), other))
    assert np.ptp(there - here) < 0.01
    assert second_km([(0.0, 12.0), (-14.0, -9.0), (11.0, -5.0)]) is None


def test_mirrored_position_accounts_for_earth_curvature() -> None:
    """The mirror solution is accurate to 30 m for receivers along a 1,000 km geodesic across the antimeridian."""
    receivers = np.column_stack(enu_to_wgs84(60.0, 179.0, [-500e3, -100e3, 200e3, 500e3], 0.0))
    latitude, longitude = enu_to_wgs84(60.0, 179.0, 50e3, [200e3, -200e3])
    found = second_position(latitude[0], longitude[0], np.eye(2) * 30.0**2, receivers)
    assert found is not None
    assert geodesic_distance_m(*found, latitude[1], longitude[1]) < 30


def test_degenerate_geometry_has_no_second_position() -> None:
    """There is no second position with only two receivers, or with three in the same direction."""
    assert second_km([(1, 2), (3, 4)]) is None
    assert second_km([(1, 1), (2, 2), (3, 3)]) is None
