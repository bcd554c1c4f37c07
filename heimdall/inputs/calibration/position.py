"""Check the position that is given for a reference transmitter, before any clock is fitted."""

from collections.abc import Sequence
from statistics import median
from typing import Final

import numpy as np

from heimdall.inference.features.propagation import SHORT_WAVE_HZ
from heimdall.inference.quality.altitudes import Place, is_harmful
from heimdall.numerics.geo.paths import path_length_m, radio_horizon_m
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.numerics.geo.rounding import STEPS_PER_SIGMA, in_metres, position_steps_m
from heimdall.numerics.geo.sites import coordinates_of, separations_m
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


def height_assumed(place: Point, receivers: Sequence[Receiver], sigma_m: float) -> str | None:
    """Return a warning if the reference has no height, and a mast or a hill would bias the clocks."""
    if place.is_3d or len(receivers) <= 1:
        return None
    mast_m = min(_MAST_SHARE * max(separations_m(tuple(receivers))), _HIGHEST_MAST_M)
    height_m = median(receiver.geolocation.altitude_m for receiver in receivers) + mast_m
    rises_m = [height_m - receiver.geolocation.altitude_m for receiver in receivers]
    reference = Place(place.latitude, place.longitude, height_m)
    if not is_harmful(receivers, reference, [0.0] * len(receivers), rises_m, sigma_m):
        return None
    return (
        "the reference has no height, so it was taken to be as high as the receivers. If it is far above or below "
        "them, that biases every later fix: give its height as the third value of --at, or in the column height_m"
    )


def position_rounded(place: Point, sigma_m: float) -> str | None:
    """Return a warning if the reference's coordinates look rounded by enough to bias the clocks."""
    rounding_m = position_steps_m(frozenset({place})).get(place, 0.0) / STEPS_PER_SIGMA
    if rounding_m <= HARMFUL_SIGMAS * sigma_m:
        return None
    return (
        f"the reference's coordinates look rounded. If they are, that biases every later fix by about "
        f"{in_metres(rounding_m)} m: give them with more digits"
    )
