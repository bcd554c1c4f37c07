"""Local coordinates in metres, as on a floor plan: x is east, y is north, and z is up.

Jobs and models support only geographic positions. The local frame is therefore placed at 0° N 0° E, where degrees are
proportional to metres, with z as the height above the ellipsoid. Within 10 km of the origin, horizontal lengths are
accurate to 1.3 ppm.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

from heimdall.numerics.geo.paths import ECCENTRICITY_SQUARED, SEMI_MAJOR_AXIS_M

_EAST_M_PER_DEG: Final = math.radians(SEMI_MAJOR_AXIS_M)
_NORTH_M_PER_DEG: Final = _EAST_M_PER_DEG * (1 - ECCENTRICITY_SQUARED)
_ORIGIN_DIGITS: Final = -4
"""The `ndigits` argument of `round` that rounds a local frame's origin to a multiple of 10 km.

For coordinates within a building, the origin is then 0. For a national grid, it lies near the receivers.
"""
_OPEN_SEA_DEG: Final = 3.0
"""Extent of the open sea on each side of 0° N 0° E, in degrees.

Local coordinates, such as those of a floor plan, are mapped to this area. It has no land, so any position in it is
taken to represent local coordinates.
"""


def is_local(latitude_deg: float, longitude_deg: float) -> bool:
    """Return whether a position represents local x/y coordinates, which are mapped to the sea around 0° N 0° E."""
    return max(abs(latitude_deg), abs(longitude_deg)) < _OPEN_SEA_DEG


@dataclass(frozen=True, slots=True)
class LocalFrame:
    """A frame whose point (`origin_x_m`, `origin_y_m`) lies at 0° N 0° E."""

    origin_x_m: float = 0.0
    origin_y_m: float = 0.0

    @classmethod
    def around(cls, x_m: Sequence[float], y_m: Sequence[float]) -> Self:
        """Return a frame whose origin is near the given points."""
        return cls(round(sum(x_m) / len(x_m), _ORIGIN_DIGITS), round(sum(y_m) / len(y_m), _ORIGIN_DIGITS))

    def degrees(self, x_m: float, y_m: float) -> tuple[float, float]:
        """Convert local x and y to latitude and longitude."""
        return (y_m - self.origin_y_m) / _NORTH_M_PER_DEG, (x_m - self.origin_x_m) / _EAST_M_PER_DEG

    def metres(self, latitude_deg: float, longitude_deg: float) -> tuple[float, float]:
        """Convert latitude and longitude to local x and y."""
        return self.origin_x_m + longitude_deg * _EAST_M_PER_DEG, self.origin_y_m + latitude_deg * _NORTH_M_PER_DEG

    def position_of(self, fix: Mapping[str, Any]) -> dict[str, float | None]:
        """Compute the `local_position` field from the other JSON fields of a fix."""
        x_m, y_m = self.metres(fix["position"]["latitude"], fix["position"]["longitude"])
        path = fix.get("path") or {}
        return {"x_m": x_m, "y_m": y_m, "z_m": path.get("height_m") if path.get("propagation") != "sky" else None}
