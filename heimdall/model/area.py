"""The area in which a model is valid, and distances to it. Pure."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import shapely
from numpy.typing import NDArray
from shapely.affinity import translate
from shapely.geometry import box, shape
from shapely.geometry.base import BaseGeometry

from heimdall.geo.wgs84 import distance_m
from heimdall.wire.geo import Point

Stated = tuple[float, float, float, float] | dict[str, Any] | None


class Area:
    """The contract's area; the whole Earth if it has none.

    Args:
        stated: [west, south, east, north], or a GeoJSON Polygon.

    Raises:
        ValueError, shapely.errors.ShapelyError: it is not a polygon.
    """

    def __init__(self, stated: Stated) -> None:
        self._shape = _geometry(stated)
        self._corners: list[list[float]] = shapely.get_coordinates(self._shape)[:1].tolist()

    def outside(self, latitude_deg: NDArray[np.float64], longitude_deg: NDArray[np.float64]) -> NDArray[np.bool_]:
        """Whether each position lies outside, (B,)."""
        if self._shape is None:
            return np.zeros(len(latitude_deg), dtype=bool)
        return np.asarray(~shapely.intersects_xy(self._shape, longitude_deg, latitude_deg))

    def within(self, latitude: float, longitude: float, limit_m: float) -> bool:
        """Whether a position is at most this far from the area."""
        # The distance to one corner takes a fraction of the time, and usually decides it.
        near = any(distance_m(latitude, longitude, north, east) <= limit_m for east, north in self._corners)
        return near or self.metres_to(latitude, longitude) <= limit_m

    def metres_to(self, latitude: float, longitude: float) -> float:
        """Distance of a position from the area, metres; 0 inside."""
        if self._shape is None or shapely.intersects_xy(self._shape, longitude, latitude):
            return 0.0
        nearest = shapely.shortest_line(shapely.Point(longitude, latitude), self._shape).coords[1]
        return distance_m(latitude, longitude, nearest[1], nearest[0])


def centroid(places: Sequence[Point]) -> tuple[float, float]:
    """Mean latitude and longitude, degrees. Longitudes are taken relative to the first, to be correct near ±180°."""
    first = places[0].longitude
    offsets = [(place.longitude - first + 180.0) % 360.0 - 180.0 for place in places]
    longitude = (first + float(np.mean(offsets)) + 180.0) % 360.0 - 180.0
    return float(np.mean([place.latitude for place in places])), longitude


def _geometry(stated: Stated) -> BaseGeometry | None:
    match stated:
        case None:
            return None
        case dict() as polygon:
            area = _polygon(polygon)
        case west, south, east, north:
            parts = [(west, east)] if west <= east else [(west, 180.0), (-180.0, east)]  # RFC 7946, section 5.2
            area = shapely.union_all([box(left, south, right, north) for left, right in parts])
    # Repeated on either side, so that distances are right near ±180°, whatever the sign of a longitude.
    around = [translate(area, turn) for turn in (-360.0, 0.0, 360.0)]
    area = shapely.multipolygons(shapely.get_parts(around))
    shapely.prepare(area)
    return area


def _polygon(area: dict[str, Any]) -> BaseGeometry:
    """Read a GeoJSON Polygon; raise ValueError for any invalid coordinates."""
    try:
        return shape(area)
    except (TypeError, LookupError, AttributeError) as error:
        raise ValueError(f"its coordinates are not rings of [longitude, latitude]: {error}") from error
