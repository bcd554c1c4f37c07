"""Describe a position by its nearest town, and by whether it is on land or at sea."""

import math
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

import numpy as np
import orjson
from numpy.typing import NDArray

from heimdall.numerics.geo.maidenhead import locator
from heimdall.numerics.geo.paths import MEAN_RADIUS_M
from heimdall.wire.result import Fix

Array = NDArray[np.float64]
Position = tuple[float, float]
"""Latitude and longitude, degrees."""

BASEMAP: Final = Path(__file__).with_name("basemap")
"""The folder of coasts, borders and towns. The live map draws the same files."""

_TOWN_ERROR_M: Final = 1500.0
"""Distance within which a position is described as in a town. Town coordinates are rounded to 0.01°."""
_COAST_ERROR_M: Final = 6000.0
"""Distance from a coastline within which a position cannot be reliably classified as land or sea.

The value is twice the error of the simplified coastline data.
"""
_COMPASS: Final = ("N", "NE", "E", "SE", "S", "SW", "W", "NW")


class Towns(NamedTuple):
    """The names, country codes, positions and Earth-centred unit vectors of towns, largest town first."""

    names: list[str]
    countries: list[str]
    positions: Array
    units: Array


class Lines(NamedTuple):
    """Several polylines stored as one array of positions, with the index at which each line starts."""

    positions: Array
    starts: NDArray[np.intp]


def whereabouts(fix: Fix) -> str:
    """Return a fix's nearest town and Maidenhead locator, or an empty string if it uses local coordinates."""
    at = fix.position.latitude, fix.position.longitude
    return "" if fix.local_position else f"{nearest_town(at)} ({locator(*at)})"


def nearest_town(at: Position) -> str:
    """Describe a position relative to the nearest town, such as `9 km NW of Aschaffenburg, DE`."""
    known = towns()
    latitude, longitude = map(math.radians, at)
    unit = (math.cos(latitude) * math.cos(longitude), math.cos(latitude) * math.sin(longitude), math.sin(latitude))
    cosines = known.units @ unit
    index = int(cosines.argmax())
    town = f"{known.names[index]}, {known.countries[index]}"
    distance_m = MEAN_RADIUS_M * math.acos(min(1.0, cosines[index]))
    if distance_m < _TOWN_ERROR_M:
        return f"in {town}"
    from_latitude, from_longitude = map(math.radians, known.positions[index].tolist())
    east = math.cos(latitude) * math.sin(longitude - from_longitude)
    north = math.cos(from_latitude) * math.sin(latitude)
    north -= math.sin(from_latitude) * math.cos(latitude) * math.cos(longitude - from_longitude)
    direction = _COMPASS[round(math.atan2(east, north) / math.tau * len(_COMPASS)) % len(_COMPASS)]
    return f"{distance_m / 1000:,.0f} km {direction} of {town}"


@lru_cache(maxsize=256)
def surface(at: Position) -> Literal["land", "sea", "coast"]:
    """Return whether a position is on land or at sea, or "coast" where the data are too coarse to tell."""
    positions, starts = world()["land"]
    # In a plane around the position: east is the real part and north the imaginary one, in degrees of latitude.
    points = (positions[:, 1] - at[1]) * math.cos(math.radians(at[0])) + 1j * (positions[:, 0] - at[0])
    is_edge = np.diff(points) != 0
    is_edge[starts[1:] - 1] = False
    first, step = points[:-1][is_edge], np.diff(points)[is_edge]
    nearest = first + np.clip(-(first / step).real, 0, 1) * step
    if MEAN_RADIUS_M * math.radians(np.abs(nearest).min()) < _COAST_ERROR_M:
        return "coast"
    # A ray towards the east crosses an odd number of edges if it begins on land.
    crosses = (first.imag > 0) != ((first + step).imag > 0)
    first, step = first[crosses], step[crosses]
    return "land" if np.count_nonzero(first.real > first.imag * step.real / step.imag) % 2 else "sea"


@cache
def towns() -> Towns:
    """Load the towns with 30,000 or more inhabitants."""
    names, countries, latitudes, longitudes, _ = zip(*_basemap("places.json")["places"], strict=True)
    north, east = np.radians(latitudes), np.radians(longitudes)
    units = np.array([np.cos(north) * np.cos(east), np.cos(north) * np.sin(east), np.sin(north)]).T
    return Towns(list(names), list(countries), np.array([latitudes, longitudes]).T, units)


@cache
def world() -> dict[str, Lines]:
    """Load the world's land outlines and national borders, under the keys `land` and `border`."""
    layers = {}
    for feature in _basemap("world.geojson")["features"]:
        kind, parts = feature["properties"]["kind"], feature["geometry"]["coordinates"]
        lines = [ring for polygon in parts for ring in polygon] if kind == "land" else parts
        positions = np.array([point for line in lines for point in line])[:, ::-1]
        layers[kind] = Lines(positions, np.cumsum([0, *map(len, lines[:-1])]))
    return layers


def _basemap(name: str) -> Any:
    return orjson.loads((BASEMAP / name).read_bytes())
