"""How well receivers determine a position: dilution of precision, azimuthal gap, a second position. Pure."""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.geo.ellipse import Covariance
from heimdall.geo.wgs84 import SEMI_MAJOR_AXIS_M, enu_to_wgs84, geodesic_distance_m, metres_per_degree, wgs84_to_enu

Floats = NDArray[np.float64]

_UNKNOWNS: Final = 3
_SINGULAR: Final = 1e-9
_TURN_DEG: Final = 360.0
_UNLIKELY: Final = -2 * np.log(0.05)
"""Sum of squares, in sigmas, at which a position is a twentieth as likely as the fix; also the limit of its 95 %
ellipse."""


def directions(latitude_deg: float, longitude_deg: float, places_deg: Floats) -> Floats:
    """Unit vectors (n, 2), east and north, from a fix to places (n, 2) given as latitude and longitude.

    Computed in the tangent plane at the fix, which is within a degree of the true azimuth up to 300 km.
    """
    north_m, east_m = metres_per_degree(latitude_deg)
    north = (places_deg[:, 0] - latitude_deg) * north_m
    east = ((places_deg[:, 1] - longitude_deg + 180.0) % 360.0 - 180.0) * east_m
    vectors = np.column_stack([east, north])
    lengths = np.maximum(np.hypot(east, north), _SINGULAR)
    return np.asarray(vectors / lengths[:, np.newaxis])


def longest_baseline_m(places_deg: Sequence[tuple[float, float]]) -> float:
    """Greatest distance between two places, given as latitude and longitude; on a sphere, so good to 0.5 %."""
    latitude, longitude = np.radians(places_deg).T
    points = np.stack([np.cos(latitude) * np.cos(longitude), np.cos(latitude) * np.sin(longitude), np.sin(latitude)])
    chord = float(np.linalg.norm(points[:, :, np.newaxis] - points[:, np.newaxis], axis=0).max())
    return 2 * SEMI_MAJOR_AXIS_M * math.asin(min(chord / 2, 1.0))


def dilution(units: Floats) -> float | None:
    """Dilution of precision for differences of arrival: sqrt(tr((Uᵀ(I - 11ᵀ/n)U)⁻¹)), with unit vectors U (n, 2).

    Returns:
        Ratio of the position's sigma to the sigma of one arrival's distance; None if the receivers determine no
        position.
    """
    if len(units) < _UNKNOWNS:
        return None
    centred = units - units.mean(axis=0)
    normal = centred.T @ centred
    determinant = normal[0, 0] * normal[1, 1] - normal[0, 1] ** 2
    trace = normal[0, 0] + normal[1, 1]
    # For a 2 x 2 matrix, the trace of the inverse is trace / determinant.
    return float(np.sqrt(trace / determinant)) if determinant > _SINGULAR * trace**2 else None


def azimuthal_gap_deg(units: Floats) -> float | None:
    """Greatest angle without a receiver, seen from the fix (seismology's azimuthal gap); None without receivers."""
    if not len(units):
        return None
    azimuth = np.sort(np.degrees(np.arctan2(units[:, 0], units[:, 1])))
    return min(float(np.diff(azimuth, append=azimuth[0] + _TURN_DEG).max()), _TURN_DEG)


def second_position(
    latitude_deg: float, longitude_deg: float, covariance_m2: Covariance, places_deg: Floats
) -> tuple[float, float] | None:
    """Find another position that differences of arrival cannot tell from a fix.

    The hyperbolas of three receivers may intersect twice. If all receivers are on a line, every position has a mirror
    image.

    Args:
        latitude_deg: of the fix.
        longitude_deg: of the fix.
        covariance_m2: of the fix (2, 2), east and north.
        places_deg: latitude and longitude of the receivers (n, 2).

    Returns:
        Latitude and longitude; None if there is no such position outside the fix's 95 % ellipse, or if the receivers
        determine none at all.
    """
    vectors_m = np.column_stack(wgs84_to_enu(latitude_deg, longitude_deg, *places_deg.T))
    distances_m = np.hypot(*vectors_m.T)
    units = vectors_m / np.maximum(distances_m, _SINGULAR)[:, np.newaxis]
    dop = dilution(units)
    if dop is None or (offset_m := _other_intersection_m(units, distances_m)) is None:
        return None
    latitude, longitude = enu_to_wgs84(latitude_deg, longitude_deg, *offset_m)
    longer_m = geodesic_distance_m(latitude, longitude, *places_deg.T) - distances_m
    fits = len(places_deg) * longer_m.var() < _UNLIKELY * np.trace(covariance_m2) / dop**2
    if not fits or offset_m @ np.linalg.pinv(covariance_m2) @ offset_m < _UNLIKELY:
        return None
    return float(latitude), float(longitude)


def covariance_at(
    other_deg: tuple[float, float],
    latitude_deg: float,
    longitude_deg: float,
    covariance_m2: Covariance,
    places_deg: Floats,
) -> Covariance | None:
    """The covariance that a fix's arrivals would give at another position; None if they determine none there."""
    units = directions(*other_deg, places_deg)
    dop = dilution(directions(latitude_deg, longitude_deg, places_deg))
    if dop is None or dilution(units) is None:
        return None
    centred = units - units.mean(axis=0)
    (ee, en), (_, nn) = (np.linalg.inv(centred.T @ centred) * np.trace(covariance_m2) / dop**2).tolist()
    return (ee, en), (en, nn)


def _other_intersection_m(units: Floats, distances_m: Floats) -> Floats | None:
    """East and north of the point where all distances differ from those at the fix by most nearly the same amount.

    On a unit sphere with the fix at its pole, a receiver in direction u at distance d is at (u·sin d, cos d). The point
    (y, z) is farther from it by s if y·u·tan d + sin s·tan d = cos s - z. So (y, sin s) is a multiple of the vector
    whose product with (u, 1)·tan d is the same for all receivers: the last singular vector of these rows, centred.
    """
    rows = np.column_stack([units, np.ones(len(units))]) * np.tan(distances_m / SEMI_MAJOR_AXIS_M)[:, np.newaxis]
    centre = rows.mean(axis=0)
    vector = np.linalg.svd(rows - centre, full_matrices=False)[2][-1]
    across, product = np.hypot(*vector[:2]), centre @ vector
    bend = across**2 - vector[2] ** 2
    if bend < _SINGULAR:  # The other solution is on the far side of the Earth.
        return None
    return np.asarray(SEMI_MAJOR_AXIS_M * np.arctan2(2 * product * across, bend - product**2) * vector[:2] / across)
