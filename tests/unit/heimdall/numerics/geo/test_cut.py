import numpy as np
import pytest
import shapely

from heimdall.numerics.geo.cut import bounding_box, cut_at_antimeridian, enclosing_box
from tests.support.rfc7946 import assert_exterior_ring

SQUARE = np.array([[179.0, -1.0], [-179.0, -1.0], [-179.0, 1.0], [179.0, 1.0], [179.0, -1.0]])
NORTH_CAP = np.array([[-90.0, 80.0], [0.0, 80.0], [90.0, 80.0], [180.0, 80.0], [-90.0, 80.0]])


def test_square_across_the_antimeridian_is_split_into_two_halves():
    """A square across ±180° becomes its eastern and its western half."""
    geometry = cut_at_antimeridian(SQUARE, 0, 6)
    assert geometry["type"] == "MultiPolygon"
    halves = sorted(shapely.Polygon(polygon[0]).bounds for polygon in geometry["coordinates"])
    assert halves == [(-180, -1, -179, 1), (179, -1, 180, 1)]
    for polygon in geometry["coordinates"]:
        assert_exterior_ring(polygon[0])


@pytest.mark.parametrize("size_deg", [1e-11, 1e-9, 1e-7, 1e-5, 1e-3])
def test_splitting_preserves_the_area_of_rings_of_any_size(size_deg):
    """Splitting at the antimeridian preserves the area, even for a ring only micrometres across."""
    t = np.linspace(0, 2 * np.pi, 65)
    longitude = 180 + size_deg * np.cos(t)
    ring = np.column_stack((np.where(longitude > 180, longitude - 360, longitude), 40 + size_deg * np.sin(t)))
    ring[-1] = ring[0]
    geometry = cut_at_antimeridian(ring, 0, 13)
    areas = [shapely.Polygon(np.array(polygon[0]) - polygon[0][0]).area for polygon in geometry["coordinates"]]
    assert areas == pytest.approx([np.pi / 2 * size_deg**2] * 2, rel=0.05)


@pytest.mark.parametrize(("sign", "winding"), [(1, 1), (-1, -1)])
def test_ring_around_a_pole_becomes_a_polar_cap_polygon(sign, winding):
    """A ring around a pole becomes one polygon that spans all longitudes and extends to the pole."""
    cap = NORTH_CAP[::sign] * [1, sign]
    geometry = cut_at_antimeridian(cap, winding, 6)
    assert geometry["type"] == "Polygon"
    assert_exterior_ring(geometry["coordinates"][0])
    polygon = shapely.Polygon(geometry["coordinates"][0])
    assert polygon.bounds == (-180, min(80 * sign, 90 * sign), 180, max(80 * sign, 90 * sign))
    assert polygon.area == pytest.approx(3600)


def test_zero_area_sliver_is_dropped_when_splitting_at_the_antimeridian():
    """A sliver thinner than the coordinate precision is dropped, leaving a single Polygon."""
    ring = np.array([[179.0, 0.0], [-179.9999999, 0.4], [-179.9999999, 0.6], [179.0, 1.0], [179.0, 0.0]])
    geometry = cut_at_antimeridian(ring, 0, 6)
    assert geometry["type"] == "Polygon"
    assert shapely.Polygon(geometry["coordinates"][0]).bounds == (179, 0, 180, 1)


def test_bbox_across_the_antimeridian_has_west_greater_than_east():
    """RFC 7946, section 5.2: the box runs eastwards from 179 to -179, wherever the ring starts."""
    assert bounding_box(SQUARE, 0) == [179, -1, -179, 1]
    rolled = np.concatenate((SQUARE[1:], SQUARE[1:2]))
    assert bounding_box(rolled, 0) == [179, -1, -179, 1]


def test_bbox_of_a_polar_cap_extends_to_the_pole():
    """RFC 7946, section 5.3: the box of a ring about a pole spans all longitudes up to the pole."""
    assert bounding_box(NORTH_CAP, 1) == [-180, 80, 180, 90]
    assert bounding_box(NORTH_CAP[::-1] * [1, -1], -1) == [-180, -90, 180, -80]


def test_bbox_of_a_ring_that_only_touches_the_antimeridian_does_not_cross_it():
    """A vertex at exactly +180° or -180° does not make the bounding box cross the antimeridian."""
    east_side = np.array([[179.0, 0.0], [-180.0, 0.5], [179.0, 1.0], [179.0, 0.0]])
    assert bounding_box(east_side, 0) == [179, 0, 180, 1]
    assert bounding_box(east_side * [-1, 1], 0) == [-180, 0, -179, 1]


@pytest.mark.parametrize(
    ("boxes", "longitude", "expected"),
    [
        ([[1, 2, 5, 6], [0, 3, 4, 7]], 3, [0, 2, 5, 7]),
        ([[179, 0, -179, 1], [178, 0, 179.9, 2]], 179.5, [178, 0, -179, 2]),
        ([[179, 0, -179, 1], [-180, -2, -178, 1]], -179.5, [179, -2, -178, 1]),
        ([[-180, 80, 180, 90], [170, 81, -170, 89]], 180, [-180, 80, 180, 90]),
    ],
)
def test_enclosing_box_contains_all_boxes(boxes, longitude, expected):
    """The result is the narrowest enclosing box, even for boxes across the antimeridian or around a pole."""
    assert enclosing_box(boxes, longitude) == expected
