"""Find a receiver whose latitude and longitude are swapped."""

import math
from collections.abc import Sequence
from typing import Final

from heimdall.geo.sites import UNAMBIGUOUS_RECEIVERS
from heimdall.geo.wgs84 import distance_m
from heimdall.wire.geo import Receiver

_FAR: Final = 10.0
"""How many times farther from the middle than any other a receiver must be, and than it would be if swapped.

A correct receiver is rarely that far out. Its mirror image then falls into the network less than once in 600 times.
"""


def swapped_receivers(receivers: Sequence[Receiver]) -> dict[int, str]:
    """Return the channel of a receiver that is far from all others, but among them if swapped, with that reason.

    This runs for every job, so it compares plain degrees.
    """
    if len(receivers) < UNAMBIGUOUS_RECEIVERS:
        return {}
    points = [receiver.geolocation.coordinates[:2] for receiver in receivers]
    longitudes, latitudes = map(sorted, zip(*points, strict=True))
    middle = longitudes[len(points) // 2], latitudes[len(points) // 2]
    distances = [math.dist(point, middle) for point in points]
    *_, spread, farthest = sorted(distances)
    channel = distances.index(farthest)
    if farthest <= _FAR * max(spread, math.dist(points[channel][::-1], middle)):
        return {}
    longitude, latitude = points[channel]
    away_km = distance_m(latitude, longitude, *middle[::-1]) / 1e3
    return {
        channel: f"its latitude {latitude:g} and longitude {longitude:g} seem to be swapped, which puts it "
        f"{away_km:,.0f} km from the other receivers (in GeoJSON, longitude comes first)"
    }
