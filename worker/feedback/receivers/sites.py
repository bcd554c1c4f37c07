"""Tell apart receivers of different networks that have the same name, without losing track of one that moves."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from worker.feedback.receivers.readings import Point, Reading

_SAME_SITE: Final = 1 / 8
"""A receiver has not moved if it is within this fraction of its network's radius. Places have the same size."""
MAX_NAMESAKES: Final = 4
"""Number of sites for one name. Beyond it, the nearest is taken, so that moving networks cannot fill the memory."""
TURNS_S: Final = 3600.0
"""Networks with the same names take turns if each comes back within this time. Moving one to and fro takes longer."""
RETURNS: Final = 20
"""Number of such returns that show networks sending side by side. A few old jobs among the live ones cause fewer.

It is less than the 30 jobs that a first alert needs, so that the alert has the position.
"""


@dataclass(slots=True, eq=False)
class Site:
    """One receiver.

    Attributes:
        position_m: where it was last seen.
        first_position_deg: where it was first seen, as latitude and longitude.
        last_peers: the sites of its last job.
        returns: how often in a row it has come back after a namesake's job, each time within `TURNS_S`.
        first_return_at, last_return_at: the monotonic times of those returns.
    """

    name: str
    position_m: Point
    first_position_deg: tuple[float, float]
    last_peers: frozenset[Site] = frozenset()
    returns: int = 0
    first_return_at: float = -math.inf
    last_return_at: float = -math.inf

    def note_return(self, now: float) -> None:
        """Record that its network is back where it was."""
        if now > self.last_return_at + TURNS_S:
            self.returns, self.first_return_at = 0, now
        self.returns, self.last_return_at = self.returns + 1, now

    def takes_turns(self, now: float) -> bool:
        """Return whether it sends beside a namesake. That ends after a pause as long as the turns have lasted."""
        if self.returns < RETURNS:
            return False
        return now <= self.last_return_at + min(TURNS_S, self.last_return_at - self.first_return_at)


class Sites:
    """The known receivers. A reading belongs to a namesake at the same position, or with the same peers."""

    def __init__(self) -> None:
        self._by_name: dict[str, list[Site]] = {}
        """The sites of each name, in the order in which they were added."""
        self._last_seen: dict[str, Site] = {}

    def of(self, readings: Sequence[Reading], now: float) -> list[Site]:
        """Return the receiver behind each reading of one job. Unknown ones are new, and must be added to be kept."""
        tolerance_m = _SAME_SITE * _radius_m([reading.position_m for reading in readings])
        nearest = [self._nearest(reading) for reading in readings]
        unmoved = {
            site
            for site, reading in zip(nearest, readings, strict=True)
            if site is not None and math.dist(site.position_m, reading.position_m) <= tolerance_m
        }
        sites = [
            site if site is not None and site in unmoved else self._elsewhere(reading, unmoved)
            for site, reading in zip(nearest, readings, strict=True)
        ]
        peers = frozenset(sites)
        for site, reading in zip(sites, readings, strict=True):
            site.position_m, site.last_peers = reading.position_m, peers
            if site in self._by_name.get(site.name, ()) and site is not self._last_seen[site.name]:
                self._last_seen[site.name] = site
                if unmoved:
                    site.note_return(now)
        return sites

    def add(self, site: Site) -> None:
        """Remember a new receiver."""
        self._by_name.setdefault(site.name, []).append(site)
        self._last_seen[site.name] = site

    def remove(self, site: Site) -> None:
        """Forget a receiver."""
        site.last_peers = frozenset()
        self._by_name[site.name].remove(site)
        if not self._by_name[site.name]:
            del self._by_name[site.name], self._last_seen[site.name]

    def labels(self, name: str, now: float) -> dict[Site, str]:
        """Return the labels of the receivers of this name. They include the positions if several take turns.

        A site that its network has left gets an empty label, so that a portable network keeps its names.
        """
        labels = dict.fromkeys(self._by_name.get(name, ()), "")
        in_use = [site for site in labels if site is self._last_seen[name] or site.takes_turns(now)]
        if len(in_use) == 1:
            return labels | {in_use[0]: name}
        for number, site in enumerate(in_use, start=1):
            label = "{}@{:.5f},{:.5f}".format(name, *site.first_position_deg)
            labels[site] = f"{label}#{number}" if label in labels.values() else label
        return labels

    def _nearest(self, reading: Reading) -> Site | None:
        namesakes = self._by_name.get(reading.name, ())
        return min(namesakes, key=lambda site: math.dist(site.position_m, reading.position_m), default=None)

    def _elsewhere(self, reading: Reading, unmoved: set[Site]) -> Site:
        """Return the receiver behind a reading from an unknown position: one that has moved, or a new one."""
        namesakes = self._by_name.get(reading.name, ())
        moved = next((site for site in namesakes if not site.last_peers.isdisjoint(unmoved)), None)
        if moved is None and len(namesakes) >= MAX_NAMESAKES:
            moved = self._nearest(reading)
        return moved or Site(reading.name, reading.position_m, reading.position_deg)


def _radius_m(positions_m: Sequence[Point]) -> float:
    centre_m = [fmean(axis) for axis in zip(*positions_m, strict=True)]
    return fmean(math.dist(position_m, centre_m) for position_m in positions_m)
