"""Assess the receivers' geometry: dilution of precision, azimuthal gap, and ambiguous second solutions.

Functions that run for every fix use Python floats, which are faster than numpy for a handful of receivers.
"""

import math
from collections.abc import Sequence
from functools import lru_cache
from itertools import combinations, starmap
from operator import sub
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.ellipse import Covariance
from heimdall.numerics.geo.paths import SEMI_MAJOR_AXIS_M
from heimdall.numerics.geo.sites import UNKNOWNS
from heimdall.numerics.geo.wgs84 import degree_lengths_m, enu_to_wgs84, geodesic_distance_m, wgs84_to_enu

Floats = NDArray[np.float64]
Pairs = Sequence[Sequence[float]] | Floats

HARMFUL_SIGMAS: Final = 1.5
"""Size of a systematic error, in sigmas, above which an ellipse no longer allows for it.

With a bias of this size, a 95 % ellipse contains the true position in 77 % of cases.
"""
_SINGULAR: Final = 1e-9
"""Relative size below which a value is treated as rounding error."""
_TURN_DEG: Final = 360.0
_UNLIKELY: Final = -2 * np.log(0.05)
"""The χ² at which a position is 1/20 as likely as the fix. This is also the boundary of the 95 % ellipse."""


def directions(latitude_deg: float, longitude_deg: float, places_deg: Pairs) -> Floats:
    """Return the east-north unit vectors from a fix to the given positions, as an array of shape (n, 2)."""
    return np.array(unit_vectors(latitude_deg, longitude_deg, places_deg)).reshape(-1, 2)


def unit_vectors(latitude_deg: float, longitude_deg: float, places_deg: Pairs) -> list[tuple[float, float]]:
    """Return the east-north unit vectors from a fix to positions given as (latitude, longitude).

    Computed in the tangent plane at the fix, which is within a degree of the true azimuth up to 300 km.
    """
    north_m, east_m = degree_lengths_m(latitude_deg)
    aspect = east_m / north_m
    units = []
    for latitude, longitude in places_deg:
        east, north = ((longitude - longitude_deg + 180.0) % 360.0 - 180.0) * aspect, latitude - latitude_deg
        length = math.hypot(east, north) or 1.0
        units.append((east / length, north / length))
    return units


def longest_baseline_m(places_deg: Sequence[tuple[float, float]]) -> float:
    """Return the largest distance between any two (latitude, longitude) positions, accurate to 0.5 %."""
    chord = max(starmap(math.dist, combinations(starmap(_on_unit_sphere, places_deg), 2)), default=0.0)
    return 2 * SEMI_MAJOR_AXIS_M * math.asin(min(chord / 2, 1.0))


@lru_cache(maxsize=4096)
def _on_unit_sphere(latitude_deg: float, longitude_deg: float) -> tuple[float, float, float]:
    latitude, longitude = math.radians(latitude_deg), math.radians(longitude_deg)
    return math.cos(latitude) * math.cos(longitude), math.cos(latitude) * math.sin(longitude), math.sin(latitude)


def range_sigma_m(units: Pairs, covariance_m2: Covariance) -> float:
    """Return the sigma of one receiver's range that would explain a fix's covariance.

    It is taken from the ellipse's minor axis, because priors shorten the major axis where the geometry is poor.
    """
    (ee, en), (_, nn) = covariance_m2
    minor_m2 = max((ee + nn) / 2 - math.hypot((ee - nn) / 2, en), 0.0)
    if len(units) < UNKNOWNS:
        return math.sqrt(minor_m2)
    ee, en, nn = _information(units)
    return math.sqrt(minor_m2 * ((ee + nn) / 2 + math.hypot((ee - nn) / 2, en)))


def _information(units: Pairs) -> tuple[float, float, float]:
    """Return the elements ee, en and nn of UᵀU, where U holds the unit vectors less their mean."""
    mean_east, mean_north = [sum(axis) / len(units) for axis in zip(*units, strict=True)]
    ee = en = nn = 0.0
    for unit_east, unit_north in units:
        east, north = unit_east - mean_east, unit_north - mean_north
        ee, en, nn = ee + east * east, en + east * north, nn + north * north
    return ee, en, nn


def dilution(units: Pairs) -> float | None:
    """Return the TDOA dilution of precision, or None if the receivers cannot determine a position.

    This is the ratio of the position's sigma to one receiver's range sigma. With the n unit vectors to the receivers as
    the rows of U, it equals sqrt(tr((Uᵀ(I - 11ᵀ/n)U)⁻¹)).
    """
    if len(units) < UNKNOWNS:
        return None
    ee, en, nn = _information(units)
    # For a 2 x 2 matrix, the trace of the inverse is trace / determinant.
    trace, determinant = ee + nn, ee * nn - en * en
    return math.sqrt(trace / determinant) if determinant > _SINGULAR * trace * trace else None


def azimuthal_gap_deg(units: Pairs) -> float | None:
    """Return the largest angle between adjacent receivers as seen from the fix, or None if there are no receivers."""
    azimuths = sorted(starmap(math.atan2, units))
    if not azimuths:
        return None
    return min(math.degrees(max(map(sub, [*azimuths[1:], azimuths[0] + math.tau], azimuths, strict=True))), _TURN_DEG)


def second_position(
    latitude_deg: float, longitude_deg: float, covariance_m2: Covariance, places_deg: Floats
) -> tuple[float, float] | None:
    """Find another position that gives the same time differences of arrival as a fix.

    The hyperbolas of three receivers may intersect twice. If all receivers are on a line, every position has a mirror
    image.

    Args:
        covariance_m2: the east-north covariance of the fix.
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
    """Return the covariance that a fix would have at the position `other_deg`, or None if the geometry is singular."""
    units = directions(*other_deg, places_deg)
    dop = dilution(directions(latitude_deg, longitude_deg, places_deg))
    if dop is None or dilution(units) is None:
        return None
    centred = units - units.mean(axis=0)
    (ee, en), (_, nn) = (np.linalg.inv(centred.T @ centred) * np.trace(covariance_m2) / dop**2).tolist()
    return (ee, en), (en, nn)


def _other_intersection_m(units: Floats, distances_m: Floats) -> Floats | None:
    """Return the offset (east, north) from the fix to the hyperbolas' other intersection, or None.

    With more than three receivers, this is the point whose range differences best match the fix's.

    Take a unit sphere with the fix at its pole. A receiver at the angular distance d, in the direction of the
    horizontal unit vector u, lies at (u·sin d, cos d). The other intersection, (y, z), is farther from every receiver
    by the same angle s. Its dot product with the receiver's position is therefore cos(d + s). Dividing by cos d gives

        (y, sin s) · (u, 1)·tan d = cos s - z

    The right-hand side is the same for all receivers. Form a matrix with the row (u, 1)·tan d for each receiver, and
    subtract the mean row. Then (y, sin s) lies in its null space, and is a multiple of its last right singular vector.
    """
    rows = np.column_stack([units, np.ones(len(units))]) * np.tan(distances_m / SEMI_MAJOR_AXIS_M)[:, np.newaxis]
    centre = rows.mean(axis=0)
    vector = np.linalg.svd(rows - centre, full_matrices=False)[2][-1]
    across, product = np.hypot(*vector[:2]), centre @ vector
    bend = across**2 - vector[2] ** 2
    if bend < _SINGULAR:  # The other solution is on the far side of the Earth.
        return None
    return np.asarray(SEMI_MAJOR_AXIS_M * np.arctan2(2 * product * across, bend - product**2) * vector[:2] / across)
