"""Outlines of error ellipses in longitude and latitude, rounded for GeoJSON.

Arrays hold R rings; positions are (longitude, latitude) in degrees. A ring is a closed polygon inscribed in the
ellipse, so it covers (n/2π)·sin(2π/n) of its area: 99.84 % for 64 points.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.paths import SEMI_MAJOR_AXIS_M
from heimdall.numerics.geo.wgs84 import NEAR_LATITUDE_DEG, NEAR_M, enu_to_wgs84, enu_to_wgs84_near

RING_POINTS = 64

# Limits of the drawn semi-axes. An outline larger than a quarter of the meridian may contain both poles, and is not a
# simple ring on a map. Below a micrometre, float64 degrees are not precise enough.
MAX_SEMI_AXIS_M = 1e7
MIN_SEMI_AXIS_M = 1e-6

# 1e-6 degrees is 0.11 m, finer than the position of any receiver (RFC 7946, section 11.2, warns of more decimals).
COORDINATE_DECIMALS = 6
# The rounding grid is at least this much finer than the semi-minor axis; otherwise rounding could fold the ring.
_GRID_STEPS_PER_SEMI_MINOR = 50.0
_METRES_PER_EQUATOR_DEGREE = math.radians(SEMI_MAJOR_AXIS_M)
_SMALL_M = _GRID_STEPS_PER_SEMI_MINOR * _METRES_PER_EQUATOR_DEGREE / 10**COORDINATE_DECIMALS

# The edges of a ring are straight in longitude and latitude, but the ellipse is not. At distance d from a pole, an edge
# of length 2πa/64 deviates by its sagitta, edge²/8d. An ellipse thinner than four times that would fold over itself.
_THINNEST = 4 * (2 * np.pi / RING_POINTS) ** 2 / 8
_NEAREST_POLE = 0.05

_PHASE = 2 * np.pi * np.arange(RING_POINTS) / RING_POINTS
_UNIT_CIRCLE = np.array([np.cos(_PHASE), np.sin(_PHASE)])


class Ring(NamedTuple):
    """An ellipse to draw.

    Attributes:
        latitude_deg, longitude_deg: its centre.
        semi_major_m, semi_minor_m: its semi-axes.
        azimuth_deg: direction of the major axis, clockwise from true north.
        decimals: decimals of a degree to round to; see `coordinate_decimals`.
        every: step between the drawn points, a divisor of 64. All points are drawn if the ring crosses ±180° or is not
            `ordinary`, because a coarser outline could then intersect itself.
    """

    latitude_deg: float
    longitude_deg: float
    semi_major_m: float
    semi_minor_m: float
    azimuth_deg: float
    decimals: int
    every: int = 1

    @property
    def ordinary(self) -> bool:
        """Whether the ellipse is small enough, and far enough from the poles, for fast approximate geodesy."""
        return self.semi_major_m <= NEAR_M and abs(self.latitude_deg) <= NEAR_LATITUDE_DEG

    @property
    def centre(self) -> tuple[float, float]:
        """The longitude and latitude of the centre, rounded to the same precision as the outline."""
        grid = 10.0**self.decimals
        return round(self.longitude_deg * grid) / grid, round(self.latitude_deg * grid) / grid


def coordinate_decimals(semi_minor_m: float) -> int:
    """Return the number of decimal places needed for the coordinates of an ellipse's outline.

    The usual number is 6. It rises, up to 13, if the semi-minor axis is shorter than 5.6 m.
    """
    if semi_minor_m >= _SMALL_M:
        return COORDINATE_DECIMALS
    return COORDINATE_DECIMALS + math.ceil(math.log10(_SMALL_M / max(semi_minor_m, MIN_SEMI_AXIS_M)))


def round_degrees(degrees: NDArray[np.float64], grid: NDArray[np.float64] | float) -> NDArray[np.float64]:
    """Round angles to the nearest multiple of 1/`grid` degrees.

    Args:
        degrees: any shape that broadcasts with `grid`.
        grid: 10 to the power of the decimals; at most 1e13, so that 180 degrees remain an exact integer of it.

    Returns:
        float64 of the broadcast shape.
    """
    # Adding 0 turns -0.0, which would appear in JSON, into 0.0.
    return np.asarray(np.rint(degrees * grid) / grid + 0.0)


def ellipse_rings(rings: Sequence[Ring]) -> NDArray[np.float64]:
    """Compute the outlines of error ellipses as closed, counter-clockwise rings.

    Each vertex lies at the geodesic azimuth and distance from the fix that it has in the tangent plane: a·cos t along
    the major axis, b·sin t to its left, t = 0 … 2π. All vertices are computed in one call. If all rings are ordinary,
    a series is used that is accurate to millimetres there.

    The semi-axes are limited to `MIN_SEMI_AXIS_M` … `MAX_SEMI_AXIS_M`. Very thin ellipses are widened to 0.005 a²/d,
    where d is the distance from the ring to the nearer pole (millimetres for 1 km at mid latitudes), and to a/10 around
    a pole.

    Returns:
        (R, 65, 2) longitude, latitude; the last position equals the first. Longitudes jump where a ring crosses ±180°.
    """
    figures = np.array([_figures(ring) for ring in rings])
    east_m, north_m = figures[:, 3:5] @ _UNIT_CIRCLE, figures[:, 5:] @ _UNIT_CIRCLE
    to_wgs84 = enu_to_wgs84_near if all(ring.ordinary for ring in rings) else enu_to_wgs84
    points = np.empty((len(rings), RING_POINTS + 1, 2))
    points[:, :-1, 1], points[:, :-1, 0] = to_wgs84(figures[:, :1], figures[:, 1:2], east_m, north_m)
    points[:, -1] = points[:, 0]
    return round_degrees(points, figures[:, 2, None, None])


def _figures(ring: Ring) -> tuple[float, ...]:
    """Return the parameters for drawing an ellipse, with its axes limited to drawable sizes.

    In order, they are the centre's latitude and longitude, the factor used to round coordinates, the east components of
    the two semi-axes, and the north components of the two semi-axes.
    """
    latitude_deg, longitude_deg, major_m, minor_m, azimuth_deg, decimals, _ = ring
    if not MIN_SEMI_AXIS_M <= minor_m <= major_m <= MAX_SEMI_AXIS_M:
        major_m, minor_m = (min(max(axis_m, MIN_SEMI_AXIS_M), MAX_SEMI_AXIS_M) for axis_m in (major_m, minor_m))
    if minor_m < _THINNEST / _NEAREST_POLE * major_m:  # Wider ones can be drawn anywhere.
        pole_m = (90 - abs(latitude_deg)) * _METRES_PER_EQUATOR_DEGREE - major_m
        minor_m = max(minor_m, _THINNEST * major_m**2 / max(pole_m, _NEAREST_POLE * major_m))
    azimuth = math.radians(azimuth_deg)
    sine, cosine = math.sin(azimuth), math.cos(azimuth)
    east_m, north_m = (major_m * sine, -minor_m * cosine), (major_m * cosine, minor_m * sine)
    return (latitude_deg, longitude_deg, 10.0**decimals, *east_m, *north_m)


def antimeridian_crossings(rings: NDArray[np.float64]) -> tuple[NDArray[np.bool_], NDArray[np.int64]]:
    """Determine which rings cross ±180°, and which contain a pole.

    An edge takes the shorter way around, so a step in longitude of more than half a turn is a crossing. A
    counter-clockwise ring that circles the world eastwards contains the north pole, and westwards the south pole.

    Args:
        rings: R closed rings of P points, with shape (R, P, 2).

    Returns:
        Crossing, bool (R,), and winding, int64 (R,): 1 for the north pole, -1 for the south pole, 0 for neither.
    """
    step = np.diff(rings[:, :, 0], axis=1)
    eastwards, westwards = step < -180, step > 180  # noqa: PLR2004 - half a turn
    winding = eastwards.sum(axis=1) - westwards.sum(axis=1)
    return np.asarray((eastwards | westwards).any(axis=1)), np.asarray(winding, dtype=np.int64)


def bounding_boxes(rings: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return (west, south, east, north) for rings that do not cross ±180° (RFC 7946, section 5).

    Args:
        rings: R rings of P points, with shape (R, P, 2).

    Returns:
        (R, 4) in degrees.
    """
    by_axis = rings.transpose(2, 0, 1).copy()  # Reductions along the last axis are fastest.
    return np.concatenate((by_axis.min(axis=2), by_axis.max(axis=2))).T
