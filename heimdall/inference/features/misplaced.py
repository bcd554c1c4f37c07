"""Find a receiver whose latitude and longitude are swapped, or have a wrong sign."""

import math
from collections.abc import Sequence
from functools import partial
from typing import Final

from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.wire.geo import Receiver

_FAR: Final = 10.0
"""How many times farther from the middle than any other a receiver must be, and than it would be if corrected.

A correct receiver is rarely that far out. A mirror image of it then falls into the network once in 200 times or less.
"""


def misplaced_receivers(receivers: Sequence[Receiver]) -> dict[int, str]:
    """Return the channel of a receiver that is far from all others, but among them if corrected, with that reason.

    This runs for every job, so it first compares plain degrees.
    """
    if len(receivers) < FEWEST_RECEIVERS:
        return {}
    points = [receiver.geolocation.coordinates[:2] for receiver in receivers]
    longitudes, latitudes = map(sorted, zip(*points, strict=True))
    middle = longitudes[len(points) // 2], latitudes[len(points) // 2]
    from_middle = partial(math.dist, middle)
    distances = list(map(from_middle, points))
    *_, spread, farthest = sorted(distances)
    channel = distances.index(farthest)
    if farthest <= _FAR * spread:
        return {}
    # Degrees mislead across 180° and near a pole.
    metres_from_middle = partial(_distance_m, middle)
    away_m = metres_from_middle(points[channel])
    if away_m <= _FAR * max(metres_from_middle(point) for at, point in enumerate(points) if at != channel):
        return {}
    longitude, latitude = points[channel]
    corrections = {
        "seem to be swapped (in GeoJSON, longitude comes first)": (latitude, longitude),
        "seem to have a wrong sign": min([(-longitude, latitude), (longitude, -latitude)], key=from_middle),
    }
    for mistake, corrected in corrections.items():
        if farthest > _FAR * from_middle(corrected) and away_m > _FAR * metres_from_middle(corrected):
            where = f"its latitude {latitude:g} and longitude {longitude:g} {mistake}"
            return {channel: f"{where}, which puts it {away_m / 1e3:,.0f} km from the other receivers"}
    return {}


def _distance_m(first: Sequence[float], second: Sequence[float]) -> float:
    """Return the distance between two points in GeoJSON's order. A latitude beyond a pole counts as that pole."""
    return distance_m(first[1], first[0], max(min(second[1], 90), -90), second[0])
