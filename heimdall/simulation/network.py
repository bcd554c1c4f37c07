"""The demo's receiver networks, and the areas in which their transmitters are placed.

Positions are also available as metres east and north of a network's origin, as defined in `heimdall.numerics.geo.wgs84`
and used by a model contract's `enu_m`. Within 150 km, distances in this frame are accurate to 1 in 10,000.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import shapely
import shapely.geometry

from heimdall.numerics.geo.wgs84 import enu_to_wgs84, wgs84_to_enu

Array = npt.NDArray[np.float64]


@dataclass(frozen=True, slots=True)
class Site:
    """A receiver and its antenna's position, in WGS84 degrees and metres above the ellipsoid."""

    id: str
    latitude_deg: float
    longitude_deg: float
    altitude_m: float


@dataclass(frozen=True)
class Network:
    """Fixed receivers that record the same channel simultaneously.

    Attributes:
        name: key in `NETWORKS`, and name of the model's files.
        title: description for pictures and cards.
        sites: the receivers, in the order of the model's slots.
        frequency_hz: centre of the recorded channel.
        margin_m: transmitters appear within this distance of the receivers' convex hull.
        max_missing: maximum number of receivers missing in a scene.
        ground_m: mean altitude of transmitters.
    """

    name: str
    title: str
    sites: tuple[Site, ...]
    frequency_hz: float
    margin_m: float
    max_missing: int
    ground_m: float

    @cached_property
    def origin(self) -> tuple[float, float]:
        """The latitude and longitude of the local frame's origin: the receivers' mean, rounded to four decimals."""
        latitude = np.mean([site.latitude_deg for site in self.sites])
        longitude = np.mean([site.longitude_deg for site in self.sites])
        return round(float(latitude), 4), round(float(longitude), 4)

    @cached_property
    def site_positions_m(self) -> Array:
        """The east, north and altitude of each receiver in metres, with one row per receiver."""
        places = np.array([(site.longitude_deg, site.latitude_deg) for site in self.sites])
        altitudes_m = np.array([site.altitude_m for site in self.sites])
        return np.column_stack([self.to_enu_m(places), altitudes_m])

    @cached_property
    def area(self) -> shapely.Polygon:
        """The area in which transmitters are placed, in metres in the local frame."""
        hull = shapely.MultiPoint(self.site_positions_m[:, :2]).convex_hull
        return hull.buffer(self.margin_m, quad_segs=8)

    @cached_property
    def area_geojson(self) -> dict[str, Any]:
        """The area in which transmitters are placed, as a counter-clockwise GeoJSON Polygon (RFC 7946)."""
        ring = self.to_wgs84(np.asarray(self.area.exterior.coords)).round(5)
        polygon = shapely.geometry.polygon.orient(shapely.Polygon(ring), 1.0)
        return {"type": "Polygon", "coordinates": [[list(point) for point in polygon.exterior.coords]]}

    def to_wgs84(self, enu_m: Array) -> Array:
        """Convert rows of (east, north) in metres to rows of (longitude, latitude) in degrees."""
        latitude, longitude = enu_to_wgs84(*self.origin, enu_m[:, 0], enu_m[:, 1])
        return np.column_stack([longitude, latitude])

    def to_enu_m(self, lon_lat_deg: Array) -> Array:
        """Convert rows of (longitude, latitude) in degrees to rows of (east, north) in metres."""
        return np.column_stack(wgs84_to_enu(*self.origin, lon_lat_deg[:, 1], lon_lat_deg[:, 0]))


TORINO: Final = Network(
    name="torino",
    title="Sixteen illustrative receivers round Torino",
    # Real towns with rounded coordinates, about 9 km apart. There are no actual receivers.
    sites=(
        Site("Fiano", 45.212, 7.522, 430.0),
        Site("Caselle", 45.184, 7.642, 280.0),
        Site("Volpiano", 45.200, 7.776, 220.0),
        Site("Chivasso", 45.191, 7.890, 185.0),
        Site("Alpignano", 45.112, 7.506, 330.0),
        Site("Venaria", 45.122, 7.622, 260.0),
        Site("Settimo", 45.124, 7.752, 210.0),
        Site("Rivalba", 45.112, 7.884, 330.0),
        Site("Rivalta", 45.034, 7.520, 290.0),
        Site("Mirafiori", 45.026, 7.630, 250.0),
        Site("Superga", 45.044, 7.762, 560.0),
        Site("Andezeno", 45.036, 7.872, 300.0),
        Site("Volvera", 44.952, 7.512, 250.0),
        Site("La Loggia", 44.956, 7.648, 235.0),
        Site("Villastellone", 44.944, 7.756, 235.0),
        Site("Poirino", 44.930, 7.868, 250.0),
    ),
    frequency_hz=433.5e6,
    margin_m=6_000.0,
    max_missing=3,
    ground_m=240.0,
)

NORTHWEST: Final = Network(
    name="northwest",
    title="Seven receivers in north-west Italy",
    sites=(
        Site("Giaveno", 45.030, 7.270, 600.0),
        Site("Montanaro", 45.234, 7.857, 300.0),
        Site("Torino", 45.044, 7.672, 250.0),
        Site("Coazze", 45.048, 7.238, 700.0),
        Site("Passo dei Giovi", 44.561, 8.956, 480.0),
        Site("Genova", 44.395, 8.956, 100.0),
        Site("Milano-Baggio", 45.478, 9.123, 120.0),
    ),
    frequency_hz=145.5e6,
    margin_m=10_000.0,
    max_missing=2,
    ground_m=200.0,
)

NETWORKS: Final[dict[str, Network]] = {network.name: network for network in (TORINO, NORTHWEST)}
