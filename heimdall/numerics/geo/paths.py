"""Compute the length and travel time of a signal's path, and Earth-centred coordinates.

The solver's ONNX graph implements the same formula separately (see "Solver" in docs/methods.md). Let c be the chord
between two positions on the WGS84 ellipsoid, and 2φ the angle between their normals. A path of n straight legs between
the heights h₁ and h₂ has the length

    d² = rise² + (n·sin(φ/n) / sin φ)² · (c + 2·h₁·sin φ) · (c + 2·h₂·sin φ)

| propagation   | n          | h₁               | h₂             | rise    |
|---------------|------------|------------------|----------------|---------|
| ground        | ∞          | transmitter's, h | receiver's h_r | h - h_r |
| line of sight | 1          | transmitter's, h | receiver's h_r | h - h_r |
| sky           | 2 each hop | reflection's, h  | 0              | n·h     |

On a sphere that is exact. On the ellipsoid, a line of sight of 300 km is right to 3 cm, and a ground path of 2,000 km
to 3 m. All arguments broadcast against each other. The module needs only numpy.
"""

from collections.abc import Iterable
from statistics import median
from typing import Final

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Propagation

Place = tuple[ArrayLike, ArrayLike, ArrayLike]
"""Latitude and longitude in degrees, and height above the ellipsoid in metres."""

SPEED_OF_LIGHT_M_S: Final = 299_792_458.0
"""The speed of light in vacuum, which is exact by the definition of the metre."""
SEA_LEVEL_REFRACTIVITY: Final = 315e-6
"""Refractive index of air at sea level, minus 1: the reference atmosphere of Recommendation ITU-R P.453."""
SCALE_HEIGHT_M: Final = 7350.0
"""Height over which refractivity falls by a factor of e, in the reference atmosphere of ITU-R P.453."""
LOWEST_AIR_M: Final = -1000.0
"""Lowest height at which refractivity is evaluated, so that a wrong altitude cannot cause an overflow."""
CLIMB_SHARE: Final = 0.2
"""Sets the height at which a path's refractive index is evaluated: 0 is its lower end, and 1 its upper end.

The value is below 0.5 because the Earth's curvature keeps most of a long path low. For signals from airliners, ray
tracing through the reference atmosphere suggests about 0.33. The value 0.2 was instead fitted to real timestamps from
the LocaRDS data set. It adds 3 to 6 m per 100 km compared with ray tracing. `python -m bench.accuracy.aircraft`
measures the resulting errors.
"""
SPEED_IN_AIR_M_S: Final = SPEED_OF_LIGHT_M_S / (1 + SEA_LEVEL_REFRACTIVITY)
"""The speed of radio waves in air at sea level."""
METRES_PER_NS: Final = SPEED_IN_AIR_M_S / 1e9
"""The same speed, for converting a time of arrival into a range."""

SEMI_MAJOR_AXIS_M: Final = 6_378_137.0
"""The equatorial radius of the WGS84 ellipsoid (EPSG:7030)."""
FLATTENING: Final = 1 / 298.257223563
ECCENTRICITY_SQUARED: Final = FLATTENING * (2 - FLATTENING)
MEAN_RADIUS_M: Final = SEMI_MAJOR_AXIS_M * (1 - FLATTENING / 3)
"""The mean of the ellipsoid's three semi-axes."""


def clock_sigma_m(receivers: Iterable[Receiver], default_ns: float | None = None) -> float:
    """Return the receivers' typical clock sigma as a distance. It stands in for a range's sigma if there is no fix."""
    sigmas_ns = [receiver.time_sigma_ns or default_ns or 0.0 for receiver in receivers]
    return median(sigmas_ns or [0.0]) * METRES_PER_NS


def refractive_index(height_m: ArrayLike, other_height_m: ArrayLike) -> NDArray[np.float64]:
    """Return the effective refractive index of air for a path between two heights."""
    one_m, other_m = np.asarray(height_m), np.asarray(other_height_m)
    typical_m = np.minimum(one_m, other_m) + CLIMB_SHARE * np.abs(one_m - other_m)
    return np.asarray(1 + SEA_LEVEL_REFRACTIVITY * np.exp(-np.maximum(typical_m, LOWEST_AIR_M) / SCALE_HEIGHT_M))


def earth_centred_m(
    latitude_deg: ArrayLike, longitude_deg: ArrayLike, height_m: ArrayLike = 0.0
) -> NDArray[np.float64]:
    """Convert WGS84 positions to Earth-centred, Earth-fixed coordinates, with x, y and z on a new last axis."""
    normal = _normal(latitude_deg, longitude_deg)
    return np.asarray(_surface_m(normal) + np.asarray(height_m)[..., np.newaxis] * normal)


def path_length_m(
    transmitter: Place, receiver: Place, propagation: Propagation = "ground", hops: ArrayLike = 1
) -> NDArray[np.float64]:
    """Return the geometric length of a signal's path, using the formula in the module docstring.

    Args:
        transmitter: the transmitter's position. For a sky wave, give the reflection height as its height.
        receiver: the receiver's position. For a sky wave, its height is ignored.
        propagation: ground wave, line of sight, or sky wave.
        hops: the number of ionospheric reflections of a sky wave.
    """
    start, end = _normal(*transmitter[:2]), _normal(*receiver[:2])
    chord_m = np.linalg.norm(_surface_m(start) - _surface_m(end), axis=-1)
    sine = np.minimum(np.linalg.norm(start - end, axis=-1) / 2, 1.0)
    half_turns = np.arcsin(sine) / np.pi
    start_m, end_m = _heights_m(transmitter, receiver, propagation)
    legs = 2 * np.asarray(hops) if propagation == "sky" else {"ground": np.inf, "line_of_sight": 1}[propagation]
    rise_m = (start_m - end_m) * (legs if propagation == "sky" else 1)
    bent = np.sinc(half_turns / legs) / np.sinc(half_turns)
    level_m2 = bent**2 * (chord_m + 2 * start_m * sine) * (chord_m + 2 * end_m * sine)
    return np.asarray(np.sqrt(rise_m**2 + level_m2))


def travel_time_s(
    transmitter: Place, receiver: Place, propagation: Propagation = "ground", hops: ArrayLike = 1
) -> NDArray[np.float64]:
    """Return a signal's travel time through air. See `path_length_m` for the arguments."""
    index = refractive_index(*_heights_m(transmitter, receiver, propagation))
    return np.asarray(path_length_m(transmitter, receiver, propagation, hops) * index / SPEED_OF_LIGHT_M_S)


def _heights_m(transmitter: Place, receiver: Place, propagation: Propagation) -> tuple[NDArray[np.float64], ...]:
    """Return the heights of the two ends of a path. For a sky wave, these are the reflection height and 0."""
    return tuple(
        np.asarray(height, np.float64) for height in (transmitter[2], 0.0 if propagation == "sky" else receiver[2])
    )


def _normal(latitude_deg: ArrayLike, longitude_deg: ArrayLike) -> NDArray[np.float64]:
    latitude, longitude = np.radians(np.asarray(np.broadcast_arrays(latitude_deg, longitude_deg), np.float64))
    return np.stack([np.cos(latitude) * np.cos(longitude), np.cos(latitude) * np.sin(longitude), np.sin(latitude)], -1)


def _surface_m(normal: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the Earth-centred coordinates of the point on the ellipsoid that has the given normal."""
    prime_vertical_m = SEMI_MAJOR_AXIS_M / np.sqrt(1 - ECCENTRICITY_SQUARED * normal[..., 2:] ** 2)
    return np.asarray(prime_vertical_m * normal * [1, 1, 1 - ECCENTRICITY_SQUARED])


def radio_horizon_m(height_m: ArrayLike) -> NDArray[np.float64]:
    """Return the distance to the horizon from a height. Refraction makes the Earth seem a third larger."""
    return np.asarray(np.sqrt(2 * 4 / 3 * MEAN_RADIUS_M * np.maximum(height_m, 0)))
