"""Name the assumptions about altitudes and heights that can move a fix beyond its ellipse.

Each function compares the path lengths under the assumption with those under its plausible alternative. Correct input
can cause all of these warnings, so none of them raises a flag.
"""

import math
from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from heimdall.inference.features.propagation import has_altitude
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.numerics.geo.wgs84 import flat_distance_m
from heimdall.wire.geo import Receiver

HIGH_GROUND_M: Final = 500.0
"""Altitude that is plausible for receivers about which nothing is known. Many inland towns lie this high."""
_MAST_M: Final = 50.0
"""Height above the ground at which the lowest receiver of a network may well be mounted."""


class Place(NamedTuple):
    """A transmitter's position, and its height above the ellipsoid."""

    latitude_deg: float
    longitude_deg: float
    height_m: float


def missing_altitudes(receivers: Sequence[Receiver], transmitter: Place, sigma_m: float) -> str | None:
    """Return a warning if putting the receivers without an altitude at 0 m can spoil a line-of-sight fix.

    Args:
        sigma_m: the standard deviation of a range.
    """
    if missing_altitudes_error_m(receivers, transmitter) <= HARMFUL_SIGMAS * sigma_m:
        return None
    names = ", ".join(receiver.id for receiver in receivers if not receiver.geolocation.is_3d)
    return (
        f"no altitude is given for {names}, so 0 m was assumed, while the transmitter is at "
        f"{transmitter.height_m:,.0f} m. If that is wrong, it biases the result: give every receiver's altitude (in a "
        "table, as the column altitude_m)"
    )


def missing_altitudes_error_m(receivers: Sequence[Receiver], transmitter: Place) -> float:
    """Return the `path_error_m` of putting the receivers without an altitude at 0 m.

    They may be as high as the other receivers. If none has an altitude, they may be as high as the transmitter, but not
    above high ground.
    """
    given_m = [receiver.geolocation.altitude_m for receiver in receivers if receiver.geolocation.is_3d]
    if len(given_m) == len(receivers):
        return 0.0
    likely_m = median(given_m) if given_m else min(transmitter.height_m, HIGH_GROUND_M)
    assumed_m = [transmitter.height_m - receiver.geolocation.altitude_m for receiver in receivers]
    possible_m = [
        rise_m if receiver.geolocation.is_3d else rise_m - likely_m
        for receiver, rise_m in zip(receivers, assumed_m, strict=True)
    ]
    return path_error_m(receivers, transmitter, assumed_m, possible_m)


def zero_altitudes(receivers: Sequence[Receiver], transmitter: Place, sigma_m: float) -> str | None:
    """Return a warning if it would spoil a line-of-sight fix that all receivers' altitudes of 0 are placeholders."""
    assumed_m = [transmitter.height_m] * len(receivers)
    possible_m = [max(transmitter.height_m - HIGH_GROUND_M, 0.0)] * len(receivers)
    if not is_harmful(receivers, transmitter, assumed_m, possible_m, sigma_m):
        return None
    return (
        f"all receivers are at exactly 0 m, which often means unknown, while the transmitter is at "
        f"{transmitter.height_m:,.0f} m. If 0 is wrong, it biases the result: give the real altitudes. If it is right, "
        "write 0.1"
    )


def ground_altitudes(receivers: Sequence[Receiver], transmitter: Place, sigma_m: float) -> str | None:
    """Return a warning if the altitudes that the solver assumes for a ground wave can spoil the fix."""
    return _raised_altitudes(receivers, transmitter, sigma_m) or _blank_altitudes(receivers, transmitter, sigma_m)


def _blank_altitudes(receivers: Sequence[Receiver], transmitter: Place, sigma_m: float) -> str | None:
    """Receivers without an altitude are put as high as the lowest other one. They may be as high as the highest."""
    known_m = {each.id: each.geolocation.altitude_m - transmitter.height_m for each in filter(has_altitude, receivers)}
    blank = [receiver.id for receiver in receivers if not receiver.geolocation.is_3d]
    highest_m = known_m | dict.fromkeys(blank, max(known_m.values(), default=0.0))
    assumed_m, possible_m = ([rises_m.get(each.id, 0.0) for each in receivers] for rises_m in (known_m, highest_m))
    if not is_harmful(receivers, transmitter, assumed_m, possible_m, sigma_m):
        return None
    return (
        f"no altitude is given for {', '.join(blank)}, so the lowest other altitude ({transmitter.height_m:,.0f} m) "
        "was assumed. If that is wrong, it biases the result: give every receiver's altitude"
    )


def _raised_altitudes(receivers: Sequence[Receiver], transmitter: Place, sigma_m: float) -> str | None:
    """Return a warning if a ground wave's receivers at 0 m were put as high as the others, and that matters.

    Many programs write 0 for an unknown altitude. Beside higher receivers, the solver therefore puts such a receiver,
    and the transmitter, as high as the lowest of them.
    """
    raised = [receiver.id for receiver in receivers if receiver.geolocation.is_3d and not has_altitude(receiver)]
    if not raised:
        return None
    altitudes_m = [receiver.geolocation.altitude_m for receiver in receivers]
    assumed_m = [transmitter.height_m - altitude_m if altitude_m else 0.0 for altitude_m in altitudes_m]
    if not is_harmful(receivers, transmitter, assumed_m, altitudes_m, sigma_m):
        return None
    return (
        f"the altitude of {', '.join(raised)} is exactly 0, which often means unknown, so the lowest other altitude "
        f"({transmitter.height_m:,.0f} m) was used instead. If 0 is right, give the transmitter's height, or write 0.1"
    )


def height_below_receivers(receivers: Sequence[Receiver], transmitter: Place, sigma_m: float) -> str | None:
    """Return a warning if a stated height looks like one above the ground, and not above the ellipsoid."""
    altitudes_m = [receiver.geolocation.altitude_m for receiver in receivers]
    lowest_m = min(altitudes_m)
    assumed_m = [transmitter.height_m - altitude_m for altitude_m in altitudes_m]
    if not is_harmful(receivers, transmitter, assumed_m, [rise_m + lowest_m for rise_m in assumed_m], sigma_m):
        return None
    return (
        f"the transmitter's height of {transmitter.height_m:,.0f} m is far below the lowest receiver's altitude of "
        f"{lowest_m:,.0f} m. If it is meant above the ground, that biases the fix: give it above the ellipsoid"
    )


def seems_above_ground(receivers: Sequence[Receiver], height_m: float) -> bool:
    """Return whether a height is nearer to 0 than to the lowest receiver, and no mast explains that."""
    return height_m >= 0 and all(
        receiver.geolocation.altitude_m > max(2 * height_m, height_m + _MAST_M) for receiver in receivers
    )


def is_harmful(
    receivers: Sequence[Receiver],
    transmitter: Place,
    assumed_m: Sequence[float],
    possible_m: Sequence[float],
    sigma_m: float,
) -> bool:
    """Return whether it matters if the paths rise by `possible_m` instead of `assumed_m`."""
    return path_error_m(receivers, transmitter, assumed_m, possible_m) > HARMFUL_SIGMAS * sigma_m


def path_error_m(
    receivers: Sequence[Receiver], transmitter: Place, assumed_m: Sequence[float], possible_m: Sequence[float]
) -> float:
    """Return the norm of the paths' errors if they rise by `possible_m` instead of `assumed_m`.

    An error that all paths share does not move a fix, so the mean is subtracted.
    """
    errors_m = []
    for receiver, assumed, possible in zip(receivers, assumed_m, possible_m, strict=True):
        place = receiver.geolocation
        level_m = flat_distance_m(*transmitter[:2], place.latitude, place.longitude)
        errors_m.append(math.hypot(level_m, assumed) - math.hypot(level_m, possible))
    mean_m = sum(errors_m) / len(errors_m)
    return math.hypot(*(error_m - mean_m for error_m in errors_m))
