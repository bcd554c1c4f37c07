"""Check the position that is given for a reference transmitter, before any clock is fitted."""

import math
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from statistics import median
from typing import Final, NamedTuple

import numpy as np

from heimdall.inference.features.propagation import SHORT_WAVE_HZ
from heimdall.inference.quality.altitudes import Place, missing_altitudes, missing_altitudes_error_m, path_error_m
from heimdall.numerics.geo.local_frame import is_local
from heimdall.numerics.geo.paths import path_length_m, radio_horizon_m
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.numerics.geo.rounding import COARSEST_DEG, STEPS_PER_SIGMA, in_metres, position_steps_m
from heimdall.numerics.geo.sites import coordinates_of, separations_m
from heimdall.numerics.geo.wgs84 import degree_lengths_m
from heimdall.wire.geo import Point, Receiver

_DOUBTFUL_BEYOND_M: Final = 130_000.0
"""Distance beyond the radio horizon from which a reference is out of reach.

It is the horizon of a mountain of 1,000 m, since the user may have omitted the height.
"""
_WIDE_NETWORK_BASELINES: Final = 3.0
"""Distance, in baselines, up to which a reference beyond the horizon is plausible if its frequency is unknown.

A network that wide has been built for long or short waves.
"""
_MAST_SHARE, _HIGHEST_MAST_M = 0.1, 1500.0
"""How far above the receivers a reference without a height may be: a share of the network's size, up to a summit."""
_NO_HEIGHT: Final = (
    "the reference has no height, so it was taken to be as high as the receivers. If it is far above or below them, "
    "that biases every later fix: give its height as the third value of --at, or in the column height_m"
)
_SIGMAS_95: Final = math.sqrt(-2 * math.log(0.05))
"""Sigmas that the 95 % ellipse spans. It is to hold the greatest plausible height just so."""
_NEGLIGIBLE_SIGMAS: Final = 0.25
"""Bias, in sigmas of a range, that lowers the coverage by less than a point."""


def out_of_reach(place: Point, receivers: Sequence[Receiver], frequency_hz: float | None) -> str | None:
    """Return the cause and the cure if a reference transmitter is far beyond every receiver's range.

    Frequencies below 30 MHz reach beyond the horizon, so there only swapped coordinates are doubted.
    """
    if not receivers:
        return None
    latitudes, longitudes, heights_m = coordinates_of(receiver.geolocation for receiver in receivers)
    distances_m = path_length_m((place.latitude, place.longitude, 0), (latitudes, longitudes, 0))
    beyond_m = float(np.min(distances_m - radio_horizon_m(place.altitude_m) - radio_horizon_m(heights_m)))
    if beyond_m < _DOUBTFUL_BEYOND_M:
        return None
    nearest_m, baseline_m = float(distances_m.min()), max(separations_m(tuple(receivers)), default=0.0)
    is_far = nearest_m > _WIDE_NETWORK_BASELINES * baseline_m

    def is_near(latitude: float, longitude: float) -> bool:
        away_m = path_length_m((latitude, longitude, 0), (latitudes, longitudes, 0)).min()
        return bool(away_m < max(baseline_m, _DOUBTFUL_BEYOND_M))

    where = (
        f"the reference at {place.latitude:g},{place.longitude:g} is {nearest_m / 1000:,.0f} km from the nearest "
        "receiver, far beyond the horizon"
    )
    if is_far and abs(place.longitude) <= 90 and is_near(place.longitude, place.latitude):  # noqa: PLR2004 - the pole
        advice = f"latitude comes first, so you probably mean {place.longitude:g},{place.latitude:g}"
        return f"{where}: {advice}"
    if frequency_hz < SHORT_WAVE_HZ[1] if frequency_hz else not is_far:
        return None
    on_short_wave = "" if frequency_hz else "; on long or short wave, give --freq"
    return (
        f"{where}: check the digits and signs, and that latitude comes first. "
        f"For an aircraft, give its height{on_short_wave}"
    )


class Bias(NamedTuple):
    """An error that all references share, and that every later fix inherits.

    Attributes:
        sigma_m: the standard deviation that each receiver's range needs, for an ellipse to cover it.
        warning: its cause and its cure, if it is large.
    """

    sigma_m: float
    warning: str | None


def biases(place: Point, step_m: float, receivers: Sequence[Receiver], sigma_m: float) -> list[Bias]:
    """Return the errors that the reference's position may have, unless they are negligible beside `sigma_m`.

    Args:
        step_m: the step to which its coordinates may be rounded.
    """
    found = [_rounding(step_m, len(receivers), sigma_m), _heights(place, receivers, sigma_m)]
    return [bias for bias in found if bias]


def typed_step_m(text: str, place: Point) -> float:
    """Return the step to which a typed position may be rounded. Zeros count as digits: 45.0400 is exact to 11 m."""
    if is_local(place.latitude, place.longitude):  # Local metres are often round by design.
        return 0.0
    try:
        digits_deg = [10.0 ** int(Decimal(part).as_tuple().exponent) for part in text.split(",")[:2]]
    except InvalidOperation:  # Minutes and seconds.
        return apparent_step_m(place)
    lengths_m = zip(digits_deg, degree_lengths_m(place.latitude), strict=True)
    return max(min(deg, COARSEST_DEG) * length_m for deg, length_m in lengths_m)


def apparent_step_m(place: Point) -> float:
    """Return the step to which a position may be rounded, judged by its value."""
    return position_steps_m(frozenset({place})).get(place, 0.0)


def _rounding(step_m: float, count: int, sigma_m: float) -> Bias | None:
    rounding_m = step_m / STEPS_PER_SIGMA
    if rounding_m <= _NEGLIGIBLE_SIGMAS * sigma_m:
        return None
    warning = (
        f"the reference's coordinates look rounded. If they are, that biases every later fix by about "
        f"{in_metres(rounding_m)} m. The table allows for that: to shrink the ellipses, give them with more digits, "
        "even if those are zeros"
    )
    # Every fix moves by the whole error, whereas n independent errors would move it by only √(2/n) of theirs.
    return Bias(rounding_m * math.sqrt(count / 2), warning if rounding_m > HARMFUL_SIGMAS * sigma_m else None)


def _heights(place: Point, receivers: Sequence[Receiver], sigma_m: float) -> Bias | None:
    """A reference without a height may be on a mast or a hill. With one, the receivers' altitudes matter."""
    if len(receivers) <= 1:
        return None
    if place.is_3d:
        reference = Place(place.latitude, place.longitude, place.altitude_m)
        error_m = missing_altitudes_error_m(receivers, reference)
        warning = missing_altitudes(receivers, reference, sigma_m)
    else:
        mast_m = min(_MAST_SHARE * max(separations_m(tuple(receivers))), _HIGHEST_MAST_M)
        height_m = median(receiver.geolocation.altitude_m for receiver in receivers) + mast_m
        rises_m = [height_m - receiver.geolocation.altitude_m for receiver in receivers]
        reference = Place(place.latitude, place.longitude, height_m)
        error_m, warning = path_error_m(receivers, reference, [0.0] * len(receivers), rises_m), _NO_HEIGHT
    return Bias(error_m / _SIGMAS_95, warning) if error_m > HARMFUL_SIGMAS * sigma_m else None
