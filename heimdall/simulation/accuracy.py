"""Compare a result with the transmitter's true position, given as (latitude, longitude) in degrees."""

import numpy as np

from heimdall.numerics.geo.ellipse import chi_square_scale
from heimdall.numerics.geo.wgs84 import geodesic_distance_m, wgs84_to_enu
from heimdall.wire.result import LocalizationResult


def error_m(result: LocalizationResult, truth: tuple[float, float]) -> float:
    """Return the distance from the fix to the true position, in metres."""
    return float(geodesic_distance_m(result.position.latitude, result.position.longitude, *truth))


def covers(result: LocalizationResult, truth: tuple[float, float], confidence: float, times: float = 1.0) -> bool:
    """Return whether the error ellipse at the given confidence level, enlarged `times`, contains the true position."""
    offset_m = np.array(wgs84_to_enu(result.position.latitude, result.position.longitude, *truth)).reshape(2)
    squared = offset_m @ np.linalg.solve(np.array(result.covariance_m2), offset_m)
    return bool(squared <= (times * chi_square_scale(confidence)) ** 2)
