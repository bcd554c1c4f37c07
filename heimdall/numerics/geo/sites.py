"""Compute the receivers' pairwise distances and their centroid, and find co-located receivers.

Most run for every job, on a handful of points, so they use Python's floats: each call of numpy would take longer.
"""

import math
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import combinations, starmap
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.paths import METRES_PER_NS, SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.time import NANOSECONDS

UNKNOWNS: Final = 3
"""Number of unknowns in a fix: east, north and the time of transmission."""
FEWEST_RECEIVERS: Final = UNKNOWNS
"""Minimum number of receivers for a fix. Each gives one time of arrival."""
_SITE_SHARE: Final = 1e-3
"""Distance below which two receivers count as co-located, as a fraction of the longest baseline.

Such a pair constrains the position a thousand times less than the other pairs do.
"""
_SITE_SIGMAS: Final = 1 / 3
"""Threshold for treating two receivers as co-located because their clocks cannot resolve their separation.

The signal's travel time between them must be below this fraction of their clock uncertainty (one sigma).
"""
LARGEST_SITE_M: Final = 30.0
"""Distance beyond which imprecise clocks are no reason to treat two receivers as one site.

The limit is about the size of a roof. For receivers further apart, clock errors simply enlarge the error ellipse.
"""


@lru_cache(maxsize=512)  # A job needs them before its run and after it.
def separations_m(receivers: tuple[Receiver, ...]) -> tuple[float, ...]:
    """Return the straight-line distance of each pair of receivers, in the order of `itertools.combinations`."""
    return tuple(
        starmap(math.dist, combinations([_point_m(receiver.geolocation.coordinates) for receiver in receivers], 2))
    )


def longest_baseline_ns(receivers: Iterable[Receiver]) -> float:
    """Return a signal's travel time between the two receivers that are furthest apart, or 0 without a pair."""
    return max(separations_m(tuple(receivers)), default=0.0) / SPEED_IN_AIR_M_S * NANOSECONDS


def coordinates_of(points: Iterable[Point]) -> NDArray[np.float64]:
    """Return the latitudes and longitudes in degrees, and the altitudes in metres, of N points, shape (3, N)."""
    return np.array([(point.latitude, point.longitude, point.altitude_m) for point in points]).reshape(-1, 3).T


@lru_cache(maxsize=512)
def shared_sites(receivers: tuple[Receiver, ...]) -> Sequence[Sequence[int]]:
    """Return the groups of two or more co-located receivers, as lists of indices."""
    apart_m = separations_m(receivers)
    near_m = _SITE_SHARE * max(apart_m, default=0.0)
    if min(apart_m, default=math.inf) > max(near_m, LARGEST_SITE_M):
        return []
    site = list(range(len(receivers)))
    for (a, b), gap_m in zip(combinations(range(len(receivers)), 2), apart_m, strict=True):
        sigma_ns = math.hypot(receivers[a].time_sigma_ns or 0.0, receivers[b].time_sigma_ns or 0.0)
        # Each joins the first receiver of a site only, so that a long row of close receivers is not one site.
        is_free = site[a] == a and site[b] == b
        if is_free and gap_m <= max(near_m, min(_SITE_SIGMAS * sigma_ns * METRES_PER_NS, LARGEST_SITE_M)):
            site[b] = a
    members = ([index for index, own in enumerate(site) if own == first] for first in dict.fromkeys(site))
    return [indices for indices in members if len(indices) > 1]


def centroid(places: Sequence[Point]) -> tuple[float, float]:
    """Return the mean latitude and longitude in degrees, correctly handling positions on both sides of ±180°."""
    first, east, north = places[0].longitude, 0.0, 0.0
    for place in places:
        east += (place.coordinates[0] - first + 180.0) % 360.0 - 180.0
        north += place.coordinates[1]
    return north / len(places), (first + east / len(places) + 180.0) % 360.0 - 180.0


def well_placed(places: Sequence[Point], arrivals_ns: Sequence[float], count: int) -> list[int]:
    """Choose `count` receivers that give a good geometry for one transmission, and return their indices in order.

    Half are those with the earliest arrivals, which surround the transmitter. Each further one is the receiver that is
    farthest from those chosen before (farthest-point sampling), which keeps the long baselines.
    """
    if len(places) <= count:
        return list(range(len(places)))
    points_m = earth_centred_m(*coordinates_of(places))
    earliest = sorted(range(len(places)), key=arrivals_ns.__getitem__)[: (count + 1) // 2]
    chosen: list[int] = []
    gaps_m = np.full(len(places), np.inf)
    for turn in range(count):
        chosen.append(earliest[turn] if turn < len(earliest) else int(gaps_m.argmax()))
        gaps_m = np.minimum(gaps_m, np.linalg.norm(points_m - points_m[chosen[-1]], axis=1))
        gaps_m[chosen[-1]] = -1.0
    return sorted(chosen)


def count_sites(count: int, shared: Sequence[Sequence[int]]) -> int:
    """Return the number of distinct sites among `count` receivers, given the co-located groups in `shared`."""
    return count - sum(len(site) - 1 for site in shared)


def describe_sites(receivers: Sequence[Receiver], shared: Sequence[Sequence[int]]) -> str:
    """Return a message that names each group of co-located receivers."""
    groups = (", ".join(receivers[index].id for index in site) for site in shared)
    return "; ".join(f"{names} are at the same site, so they count as one receiver" for names in groups)


def east_north_up_m(points: Iterable[tuple[float, ...]], origin: tuple[float, ...]) -> NDArray[np.float64]:
    """Convert GeoJSON coordinates to metres east, north and up from `origin`, in its tangent plane."""
    longitude, latitude = map(math.radians, origin[:2])
    east = -math.sin(longitude), math.cos(longitude), 0.0
    north = -math.sin(latitude) * math.cos(longitude), -math.sin(latitude) * math.sin(longitude), math.cos(latitude)
    up = math.cos(latitude) * math.cos(longitude), math.cos(latitude) * math.sin(longitude), math.sin(latitude)
    offsets_m = np.array(list(map(_point_m, points))) - _point_m(origin)
    return np.asarray(offsets_m @ np.array([east, north, up]).T)


@lru_cache(maxsize=4096)
def _point_m(coordinates: tuple[float, ...]) -> tuple[float, ...]:
    """Convert GeoJSON coordinates to Earth-centred metres."""
    longitude, latitude, *height = coordinates
    return tuple(earth_centred_m(latitude, longitude, *height).tolist())
