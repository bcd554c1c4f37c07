"""Estimate the error that results from putting receivers without an altitude at 0 m."""

import math
from collections.abc import Sequence
from statistics import median
from typing import Final

from heimdall.geo.wgs84 import flat_distance_m
from heimdall.model.propagation import has_altitude
from heimdall.wire.geo import Receiver

_HIGH_GROUND_M: Final = 500.0
"""Altitude that is plausible for receivers about which nothing is known. Many inland towns lie this high."""
_ROOM_HEIGHT_M: Final = 10.0
"""Beside receivers that are no higher than this, a stated altitude of 0 m is the floor, and not a placeholder."""


def missing_altitude_error_m(receivers: Sequence[Receiver], transmitter: tuple[float, float, float]) -> float:
    """Return the norm of the range errors, less their mean, if the receivers without an altitude are not at 0 m.

    They are taken to be as high as the other receivers. If none has an altitude, they are taken to be as high as the
    transmitter, but not above high ground.

    Args:
        transmitter: its latitude and longitude in degrees, and its height in metres.
    """
    latitude, longitude, height_m = transmitter
    known_m = [receiver.geolocation.altitude_m for receiver in receivers if has_altitude(receiver)]
    likely_m = median(known_m) if known_m else min(height_m, _HIGH_GROUND_M)
    if len(known_m) == len(receivers) or not likely_m:
        return 0.0
    are_all_stated = all(receiver.geolocation.coordinates[2:] for receiver in receivers)
    if known_m and are_all_stated and abs(likely_m) <= _ROOM_HEIGHT_M:
        return 0.0
    errors_m = []
    for receiver in receivers:
        place = receiver.geolocation
        level_m = flat_distance_m(latitude, longitude, place.latitude, place.longitude)
        error_m = math.hypot(level_m, height_m) - math.hypot(level_m, height_m - likely_m)
        errors_m.append(0.0 if has_altitude(receiver) else error_m)
    mean_m = sum(errors_m) / len(errors_m)
    return math.hypot(*(error_m - mean_m for error_m in errors_m))
