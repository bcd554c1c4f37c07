"""Compare a result with the true position of the transmitter: latitude and longitude, degrees."""

import numpy as np

from heimdall.geo.ellipse import chi_square_scale
from heimdall.geo.wgs84 import geodesic_distance_m, wgs84_to_enu
from heimdall.wire.result import LocalizationResult


def error_m(result: LocalizationResult, truth: tuple[float, float]) -> float:
    """Distance of the fix from the true position, metres."""
    return float(geodesic_distance_m(result.position.latitude, result.position.longitude, *truth))


def covers(result: LocalizationResult, truth: tuple[float, float], confidence: float) -> bool:
    """Whether the ellipse of that confidence contains the true position."""
    offset_m = np.array(wgs84_to_enu(result.position.latitude, result.position.longitude, *truth)).reshape(2)
    squared = offset_m @ np.linalg.solve(np.array(result.covariance_m2), offset_m)
    return bool(squared <= chi_square_scale(confidence) ** 2)
