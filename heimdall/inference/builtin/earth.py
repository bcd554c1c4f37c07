"""ONNX graph formulas for path lengths on the WGS84 ellipsoid: ground wave, line of sight and one-hop sky wave.

These implement the formula that `heimdall.numerics.geo.paths` describes. A position is represented by the ellipsoid's
unit normal (Gade's n-vector), so the poles and the antimeridian need no special handling.

Lengths are in kilometres. Tensors have four axes: batch item, candidate position, component and receiver.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np

from heimdall.inference.builtin.graph import Symbol, concat
from heimdall.numerics.geo.paths import (
    CLIMB_SHARE,
    ECCENTRICITY_SQUARED,
    LOWEST_AIR_M,
    SCALE_HEIGHT_M,
    SEA_LEVEL_REFRACTIVITY,
    SEMI_MAJOR_AXIS_M,
)

A_KM: Final = SEMI_MAJOR_AXIS_M / 1e3
MEAN_RADIUS_KM: Final = 6371.0
"""The Earth's mean radius. It only converts the solver's steps to angles, so it need not be exact."""
RADIAN: Final = np.pi / 180
_POLE_MARGIN_DEG: Final = 1e-4
"""Minimum distance of an output latitude from a pole, so that float32 rounding cannot take it past ±90°."""
_MIN_UNEXPLAINED: Final = 1e-10
"""Lower limit of 1 - r², where r is the correlation between the east and north errors.

The limit prevents rounding from making the covariance matrix singular.
"""
_MIN_CHORD_KM: Final = 1e-6
"""Minimum distance from a position to a receiver. At zero distance, the direction would be undefined."""
_TINY: Final = 1e-18


def column(*values: float) -> np.ndarray:
    """Return the values as a float64 column vector."""
    return np.array(values, np.float64)[:, np.newaxis]


def unit(vector: Symbol) -> Symbol:
    """Scale column vectors to length 1."""
    return vector / vector.dot(vector).at_least(_TINY**2).sqrt()


def normal_at(latitude: Symbol, longitude: Symbol) -> Symbol:
    """Return the ellipsoid's unit normal at a latitude and longitude given in radians."""
    return (latitude + column(np.pi / 2, np.pi / 2, 0)).op("Sin") * (
        longitude * column(1, 1, 0) + column(np.pi / 2, 0, np.pi / 2)
    ).op("Sin")


def surface(normal: Symbol) -> Symbol:
    """Return the Earth-centred coordinates of the point on the ellipsoid that has the given normal."""
    scale = (1.0 - normal.take([2]).squared() * ECCENTRICITY_SQUARED).sqrt()
    return normal * column(A_KM, A_KM, A_KM * (1 - ECCENTRICITY_SQUARED)) / scale


def horizontal(normal: Symbol) -> Symbol:
    """Return the local east and north unit vectors, as the rows of a matrix."""
    east = unit(normal.take([1, 0, 2]) * column(-1, 1, 0))
    north = unit(column(0, 0, 1) - normal * normal.take([2]))
    return concat(east, north).reshape(0, 0, 2, 3)


def moved(normal: Symbol, axes: Symbol, step_km: Symbol) -> Symbol:
    """Move a position, given as a unit normal, by `step_km` along the east and north `axes`."""
    return unit(normal + axes.transposed() @ step_km / MEAN_RADIUS_KM)


def to_degrees(normal: Symbol, covariance_km2: Symbol, origin_latitude: Symbol) -> tuple[Symbol, Symbol]:
    """Convert a position and its covariance to the model's output format, in degrees.

    Return the longitude and latitude relative to an origin on the prime meridian, and the covariance's Cholesky factor
    (l11, l21, l22).

    Args:
        covariance_km2: the east-north covariance, as (ee, en, nn).
        origin_latitude: the origin's latitude, in radians.
    """
    x, y, z = normal.split(1, 1, 1)
    cosine = (x.squared() + y.squared()).at_least(_TINY).sqrt()
    sine0, cosine0 = origin_latitude.op("Sin"), (origin_latitude + np.pi / 2).op("Sin")
    sines = concat(y / cosine, z * cosine0 - cosine * sine0)
    angles = _angle(sines, concat(x / cosine, cosine * cosine0 + z * sine0)) / RADIAN
    limit = column(np.inf, 90 - _POLE_MARGIN_DEG)
    start = origin_latitude * column(0, 1 / RADIAN)
    angles = angles.at_most(limit - start).at_least(-limit - start)

    # Kilometres per degree, from the radii of curvature across and along the meridian.
    rest = 1.0 - z.squared() * ECCENTRICITY_SQUARED
    prime_km = A_KM * RADIAN / rest.sqrt()
    north_km = prime_km * (1 - ECCENTRICITY_SQUARED) / rest
    ee, en, nn = covariance_km2.split(1, 1, 1)
    first = ee.sqrt()
    below = en / first
    last = (nn - below.squared()).at_least(nn * _MIN_UNEXPLAINED).sqrt()
    return angles, concat(first / (prime_km * cosine), concat(below, last) / north_km)


def _angle(sine: Symbol, cosine: Symbol) -> Symbol:
    """Return the angle in radians that has the given sine and cosine.

    ONNX Runtime has the arctangent only in single precision, and its last bit depends on the rest of the batch. The
    angle is therefore refined by one step in double precision.
    """
    rough = (sine / (cosine + 1.0).at_least(_TINY)).single("Atan") * 2.0
    return rough + sine * (rough + np.pi / 2).op("Sin") - cosine * rough.op("Sin")


def refractive_index(height: Symbol, other_height: Symbol) -> Symbol:
    """Return the effective refractive index of air for a path between two heights."""
    typical = height.at_most(other_height) + (height - other_height).op("Abs") * CLIMB_SHARE
    return (typical.at_least(LOWEST_AIR_M / 1e3) / (-SCALE_HEIGHT_M / 1e3)).op("Exp") * SEA_LEVEL_REFRACTIVITY + 1.0


@dataclass(frozen=True, slots=True)
class Paths:
    """The paths from a transmitter to the receivers.

    Attributes:
        sites: the receivers' points on the ellipsoid.
        altitude: the receivers' altitudes, or 0 for a sky wave.
        rises: how many times a path traverses the height: twice for a sky wave, otherwise once.
        sky: 1 for a sky wave, else 0.
        ground: 1 for a ground wave, else 0.
        index: the refractive index of each path.
    """

    normals: Symbol
    sites: Symbol
    altitude: Symbol
    rises: Symbol
    sky: Symbol
    ground: Symbol
    index: Symbol

    @classmethod
    def to(cls, normals: Symbol, altitude: Symbol, height: Symbol, straight: Symbol, sky: Symbol) -> Paths:
        """Create the paths to the receivers.

        `straight` (line of sight) and `sky` are flags with the value 1 or 0. Both are 0 for a ground wave.

        The refractive index is computed once, for the expected `height`. A height error of 1 km changes the result by
        less than 1 cm per kilometre of path.
        """
        altitude = altitude * (1.0 - sky)
        ground, index = 1.0 - straight - sky, refractive_index(height, altitude)
        return cls(normals, surface(normals), altitude, sky + 1.0, sky, ground, index)

    def rise(self, height: Symbol) -> Symbol:
        """Return the vertical component of each path."""
        return height * self.rises - self.altitude

    def lengths(self, normal: Symbol, point: Symbol, axes: Symbol, height: Symbol) -> tuple[Symbol, Symbol]:
        """Return the optical path length from a position to each receiver, and its east, north and up derivatives.

        Args:
            point: the position's Earth-centred coordinates, from `surface`.
            axes: its east and north unit vectors, from `horizontal`.
            height: the transmitter's height, or a sky wave's reflection height.
        """
        away = point - self.sites
        chord2 = away.norm2().at_least(_MIN_CHORD_KM**2)
        chord = chord2.sqrt()
        versine = (1.0 - normal.transposed() @ self.normals).at_least(_TINY)
        twice_sine = (versine * 2.0).sqrt()  # 2·sin φ
        half = 0.5 - (0.25 - versine * 0.125).at_least(0.0).sqrt()  # sin²(φ/2)
        # `bent` is (n·sin(φ/n) / sin φ)²: 1 for one leg, and 1/(1 - half) for two. ONNX Runtime has no arc sine in
        # double precision, so the arc is two legs times the series of (arcsin(s)/s)² in s² = half.
        series = ((half * (4 / 35) + 8 / 45) * half + 1 / 3) * half
        bent = (series * self.ground + 1.0) / (1.0 - half * (self.ground + self.sky))
        far = bent * (chord + twice_sine * self.altitude)
        level2 = far * (chord + twice_sine * height)
        rise = self.rise(height)
        length = (rise.squared() + level2).sqrt()
        # The horizontal derivatives are 1 % short at 2,000 km. They only steer; the lengths decide the fix.
        slopes = concat(axes @ away * (level2 / chord2), rise * self.rises + far * twice_sine * 0.5)
        return length * self.index, slopes / length
