"""Positions on the WGS84 ellipsoid.

East and north of an origin are geodesic polar coordinates: the point lies on the geodesic that starts at the origin
with azimuth atan2(east, north), at distance hypot(east, north). To second order, this equals the tangent plane. Unlike
the plane, it has no singularity at ±180° or at the poles, and preserves distance and direction from the origin exactly.
Returned longitudes lie in [-180, 180). Geodesics use Karney's method (J. Geod. 87, 2013), accurate to 15 nm, through
PROJ.
"""

import math
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.numerics.geo.paths import ECCENTRICITY_SQUARED, FLATTENING, SEMI_MAJOR_AXIS_M

if TYPE_CHECKING:
    from pyproj import Geod

POLE_DEG = 90.0
NEAR_M = 50_000.0
NEAR_LATITUDE_DEG = 70.0


@cache
def _geod() -> Geod:
    from pyproj import Geod  # noqa: PLC0415 - slow to import, and most commands use only the closed formulas here

    return Geod(a=SEMI_MAJOR_AXIS_M, f=FLATTENING)


def normalise_longitude(longitude_deg: ArrayLike) -> NDArray[np.float64]:
    """Normalise longitudes to [-180, 180). Those already in the range are not changed.

    Returns:
        float64 of the same shape, which may be the argument itself; NaN for non-finite values.
    """
    longitude = np.asarray(longitude_deg, dtype=np.float64)
    inside = (longitude >= -180) & (longitude < 180)  # noqa: PLR2004 - half a turn
    if inside.all():
        return longitude
    with np.errstate(invalid="ignore"):
        wrapped = np.mod(longitude + 180, 360) - 180
    # The modulus of a tiny negative number is rounded to 360.
    return np.where(inside, longitude, np.where(wrapped >= 180, -180.0, wrapped))  # noqa: PLR2004 - half a turn


def wrap_longitude(longitude_deg: float) -> float:
    """Normalise a single longitude to [-180, 180)."""
    inside = -180 <= longitude_deg < 180  # noqa: PLR2004 - half a turn
    return longitude_deg if inside else float(normalise_longitude(longitude_deg))


class Geodesic(NamedTuple):
    """The shortest path from an origin to a position that lies `east_m` and `north_m` from it.

    `turn_deg` is the azimuth at its end less that at its start: a direction that is carried along turns by this much.
    """

    latitude_deg: float
    longitude_deg: float
    east_m: float
    north_m: float
    turn_deg: float


def geodesic_from(latitude_deg: float, longitude_deg: float, east_m: float, north_m: float) -> Geodesic:
    """Return the geodesic from an origin to the position at the given offsets."""
    azimuth_deg, length_m = math.degrees(math.atan2(east_m, north_m)), math.hypot(east_m, north_m)
    longitude, latitude, last_deg = _geod().fwd(
        longitude_deg, latitude_deg, azimuth_deg, length_m, return_back_azimuth=False
    )
    return Geodesic(latitude, wrap_longitude(longitude), east_m, north_m, last_deg - azimuth_deg)


def geodesic_between(
    origin_latitude_deg: float, origin_longitude_deg: float, latitude_deg: float, longitude_deg: float
) -> Geodesic:
    """Return the geodesic from an origin to a position."""
    first_deg, last_deg, length_m = _geod().inv(
        origin_longitude_deg, origin_latitude_deg, longitude_deg, latitude_deg, return_back_azimuth=False
    )
    east_m, north_m = length_m * math.sin(math.radians(first_deg)), length_m * math.cos(math.radians(first_deg))
    return Geodesic(latitude_deg, longitude_deg, east_m, north_m, last_deg - first_deg)


def destination(latitude_deg: float, longitude_deg: float, east_m: float, north_m: float) -> tuple[float, float]:
    """Move one point by east and north offsets, like `enu_to_wgs84`, and return its new latitude and longitude."""
    return geodesic_from(latitude_deg, longitude_deg, east_m, north_m)[:2]


def enu_to_wgs84(
    latitude_deg: ArrayLike, longitude_deg: ArrayLike, east_m: ArrayLike, north_m: ArrayLike
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the positions at the given east and north offsets from origins (the direct geodesic problem).

    Args:
        east_m: metres east; all four broadcast against each other.
        north_m: metres north. At a pole, the origin's longitude defines the direction "north".

    Returns:
        Latitude and longitude in degrees, float64 of the broadcast shape; longitude in [-180, 180).
    """
    east, north = np.asarray(east_m), np.asarray(north_m)
    latitude, longitude, azimuth_deg, length_m = np.broadcast_arrays(
        latitude_deg, longitude_deg, np.degrees(np.arctan2(east, north)), np.hypot(east, north)
    )
    moved_longitude, moved_latitude, _ = _geod().fwd(
        longitude, latitude, azimuth_deg, length_m, return_back_azimuth=False
    )
    return np.asarray(moved_latitude, dtype=np.float64), normalise_longitude(moved_longitude)


def enu_to_wgs84_near(
    latitude_deg: NDArray[np.float64],
    longitude_deg: NDArray[np.float64],
    east_m: NDArray[np.float64],
    north_m: NDArray[np.float64],
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Approximate `enu_to_wgs84` for short distances, using Legendre's series to the fourth order.

    This is several times faster for many points. Within `NEAR_M` of an origin below `NEAR_LATITUDE_DEG`, both agree to
    3 mm (0.1 mm within 20 km). Source of the series: R. H. Rapp, Geometric Geodesy, Part II (Ohio State University,
    1993), section 1.4.

    Args:
        latitude_deg: origins, degrees north, not a pole.
        longitude_deg: origins, degrees east; all four broadcast against each other.

    Returns:
        Latitude and longitude in degrees, float64 of the broadcast shape; longitude in [-180, 180).
    """
    phi = np.radians(latitude_deg)
    sine, cosine = np.sin(phi), np.cos(phi)
    radius_m = SEMI_MAJOR_AXIS_M / np.sqrt(1 - ECCENTRICITY_SQUARED * sine**2)
    t, eta2 = sine / cosine, ECCENTRICITY_SQUARED / (1 - ECCENTRICITY_SQUARED) * cosine**2
    t2 = t**2
    u, v = north_m / radius_m, east_m / radius_m
    uu, vv = u * u, v * v
    mixed = 1 + 3 * t2 + eta2
    bent = mixed - 9 * eta2 * t2
    to_degrees = 180 / np.pi
    latitude = (to_degrees * (1 + eta2)) * (
        u
        - vv * (t / 2 + u * (bent / 6) - vv * (t * bent / 24))
        - uu * (1.5 * eta2 * t + u * (eta2 * (1 - t2) / 2) + vv * (t * (4 + 6 * t2 - 13 * eta2 - 9 * eta2 * t2) / 12))
    )
    longitude = v * (1 + t * u + uu * (mixed / 3 + u * (t * (mixed + 1) / 3)) - vv * (t2 / 3 + u * (t * mixed / 3)))
    return latitude_deg + latitude, normalise_longitude(longitude_deg + longitude * (to_degrees / cosine))


def wgs84_to_enu(
    origin_latitude_deg: ArrayLike, origin_longitude_deg: ArrayLike, latitude_deg: ArrayLike, longitude_deg: ArrayLike
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the east and north offsets of points from origins. This is the inverse of `enu_to_wgs84`.

    All four arguments broadcast against each other.

    Returns:
        East and north in metres, float64 of the broadcast shape.
    """
    lat1, lon1, lat2, lon2 = np.broadcast_arrays(origin_latitude_deg, origin_longitude_deg, latitude_deg, longitude_deg)
    azimuth_deg, _, length_m = _geod().inv(lon1, lat1, lon2, lat2)
    azimuth = np.radians(azimuth_deg)
    return np.asarray(length_m * np.sin(azimuth)), np.asarray(length_m * np.cos(azimuth))


def geodesic_distance_m(
    latitude1_deg: ArrayLike, longitude1_deg: ArrayLike, latitude2_deg: ArrayLike, longitude2_deg: ArrayLike
) -> NDArray[np.float64]:
    """Return the length of the shortest path between points on the ellipsoid (the inverse geodesic problem).

    All four arguments broadcast against each other.

    Returns:
        Metres, float64 of the broadcast shape.
    """
    lat1, lon1, lat2, lon2 = np.broadcast_arrays(latitude1_deg, longitude1_deg, latitude2_deg, longitude2_deg)
    return np.asarray(_geod().inv(lon1, lat1, lon2, lat2)[2], dtype=np.float64)


def distance_m(latitude1_deg: float, longitude1_deg: float, latitude2_deg: float, longitude2_deg: float) -> float:
    """Return the geodesic distance between two points, in metres."""
    return float(_geod().inv(longitude1_deg, latitude1_deg, longitude2_deg, latitude2_deg)[2])


def metres_per_degree(latitude_deg: ArrayLike) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the lengths of one degree of latitude and of longitude: M·π/180 and N·cos φ·π/180.

    M = a(1 - e²)/(1 - e² sin² φ)^1.5 and N = a/√(1 - e² sin² φ) are the WGS84 radii of curvature in the meridian and in
    the prime vertical. Use them to convert a small sigma from degrees to metres.

    Returns:
        Metres per degree of latitude and metres per degree of longitude, float64 of the same shape.
    """
    latitude = np.radians(np.asarray(latitude_deg, dtype=np.float64))
    w_squared = 1 - ECCENTRICITY_SQUARED * np.sin(latitude) ** 2
    prime_vertical_m = SEMI_MAJOR_AXIS_M / np.sqrt(w_squared)
    meridian_m = prime_vertical_m * (1 - ECCENTRICITY_SQUARED) / w_squared
    return np.radians(meridian_m), np.radians(prime_vertical_m * np.cos(latitude))


def degree_lengths_m(latitude_deg: float) -> tuple[float, float]:
    """Return the lengths of one degree of latitude and of longitude, at a single latitude."""
    latitude = math.radians(latitude_deg)
    w_squared = 1 - ECCENTRICITY_SQUARED * math.sin(latitude) ** 2
    prime_vertical_m = SEMI_MAJOR_AXIS_M / math.sqrt(w_squared)
    meridian_m = prime_vertical_m * (1 - ECCENTRICITY_SQUARED) / w_squared
    return math.radians(meridian_m), math.radians(prime_vertical_m * math.cos(latitude))


def flat_distance_m(latitude1_deg: float, longitude1_deg: float, latitude2_deg: float, longitude2_deg: float) -> float:
    """Return the distance between two nearby points in the plane of the first, in metres. It needs no pyproj."""
    north_m, east_m = degree_lengths_m(latitude1_deg)
    east_deg = wrap_longitude(longitude2_deg - longitude1_deg)
    return math.hypot(east_deg * east_m, (latitude2_deg - latitude1_deg) * north_m)


def plane_to_wgs84(
    latitude_deg: float,
    longitude_deg: float,
    east_m: float,
    north_m: float,
    metres_per_degree_lat_lon: tuple[float, float],
) -> tuple[float, float]:
    """Convert east and north offsets from an origin to latitude and longitude, assuming a flat Earth.

    The length of a degree is constant. This is for models that were trained with the same approximation.

    Args:
        metres_per_degree_lat_lon: length of a degree of latitude and of longitude on that plane.

    Returns:
        Latitude (not limited to ±90) and longitude in [-180, 180), degrees.
    """
    per_latitude_m, per_longitude_m = metres_per_degree_lat_lon
    return latitude_deg + north_m / per_latitude_m, wrap_longitude(longitude_deg + east_m / per_longitude_m)
