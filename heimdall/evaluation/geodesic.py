"""Compute east and north offsets between points on the WGS84 ellipsoid."""

import numpy as np
from geographiclib.geodesic import Geodesic
from numpy.typing import ArrayLike, NDArray

Array = NDArray[np.float64]


def offset_m(
    latitude1_deg: ArrayLike, longitude1_deg: ArrayLike, latitude2_deg: ArrayLike, longitude2_deg: ArrayLike
) -> tuple[Array, Array]:
    """Compute the east and north offsets from point 1 to point 2, with the convention of the worker's `enu_m`.

    All four arguments broadcast against each other.

    The second point lies on the geodesic that leaves the first at azimuth atan2(east, north), at distance
    hypot(east, north).

    Returns:
        East and north in metres, float64 of the broadcast shape.
    """
    points = np.broadcast_arrays(latitude1_deg, longitude1_deg, latitude2_deg, longitude2_deg)
    mask = Geodesic.DISTANCE | Geodesic.AZIMUTH
    inverse = [Geodesic.WGS84.Inverse(*map(float, point), mask) for point in zip(*map(np.ravel, points), strict=True)]
    shape = points[0].shape
    distance_m = np.array([found["s12"] for found in inverse]).reshape(shape)
    azimuth = np.radians([found["azi1"] for found in inverse]).reshape(shape)
    return distance_m * np.sin(azimuth), distance_m * np.cos(azimuth)
