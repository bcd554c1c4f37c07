"""Recognise transmitters from one recording to the next by their frequency band and position."""

import math
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.client.band.emission import SAME, shared
from heimdall.client.band.merge import GATE, NEAR_M, Estimate
from heimdall.client.band.transmitters import LocatedTransmitter
from heimdall.numerics.geo.receiver_geometry import longest_baseline_m

_MOST_KNOWN: Final = 2000
"""Maximum number of transmitters to remember. The one that has been silent longest is forgotten first."""
_NEAR_SHARE: Final = 0.02
"""Position tolerance for multipath, as a fraction of the largest distance between receivers.

The smaller of this tolerance and the fixed distance `NEAR_M` is used. Small receiver networks need a tighter tolerance,
because reflections are less delayed and transmitters are closer together.
"""
_ROAD_M_S, _AIR_M_S = 50.0, 300.0
"""Maximum speeds assumed for a transmitter whose motion is unknown: a fast car's and an airliner's."""
_AIRBORNE_M: Final = 1000.0
_STARTING_M_S, _RESTED_S = 15.0, 60.0
"""Maximum speed assumed for a transmitter that has been stationary, and the time needed to count as such.

After `_RESTED_S` seconds without moving, a transmitter is assumed to move off at no more than `_STARTING_M_S`.
"""
_FASTER: Final = 1.5
"""Factor by which a transmitter may exceed its last measured speed."""
_UNSEEN_S, _UNSEEN_MOVING_S = 60.0, 300.0
"""Limits on the time for which a silent transmitter is assumed to keep moving, in seconds.

A new detection can match a known transmitter within a radius of its speed times the duration of its silence. That
duration is capped at `_UNSEEN_S` for an assumed speed, and at `_UNSEEN_MOVING_S` for a measured speed. Otherwise the
radius would eventually include every transmitter on the channel.
"""
_OVERLAP_S: Final = 0.05
"""Longest overlap in time that two detections may have and still belong to one transmitter."""
_OVERLAP: Final = 0.25
"""Minimum overlap for two bands to match, as a fraction of the narrower band. Adjacent channels overlap less."""
_BANDS: Final = 8
"""Number of recent detections that are combined to estimate a transmitter's frequency band.

A single detection may cover only a few frequency hops, or only the part of the signal that has not faded.
"""
_VAGUE_SHARE: Final = 0.04
"""Position sigma above which a fix counts as imprecise, as a fraction of the longest baseline.

An imprecise fix never replaces a precise one, and matches a transmitter only if their bands are similar.
"""
_FORMER_PLACES: Final = 4
"""Number of previous positions remembered per transmitter.

What looks like one jumping transmitter may be several that share a channel. Four previous positions plus the current
one are enough to tell five of them apart.
"""
_BAND_WEIGHT: Final = 10.0
"""Cost of matching a detection to a known transmitter if their frequency bands differ completely.

It is added to the squared Mahalanobis distance between their positions, which is at most 18 for a match.
"""


class _Sighting(NamedTuple):
    """A transmitter as found in one recording, with absolute frequencies and Unix times.

    `places` holds its position, and the alternative position if the fix is ambiguous.
    """

    found: LocatedTransmitter
    band_hz: tuple[float, float]
    span_s: tuple[float, float]
    places: tuple[Estimate, ...]
    near_m: float
    is_vague: bool

    @classmethod
    def of(cls, found: LocatedTransmitter, start_s: float) -> Self:
        centre_hz, sites = found.center_frequency_hz or 0.0, [receiver.geolocation for receiver in found.receivers_used]
        first_s, last_s = (start_s + offset_s for offset_s in found.span_s())
        places = tuple(
            Estimate(fix.position.latitude, fix.position.longitude, np.array(fix.covariance_m2))
            for fix in (found, found.second_position)
            if fix
        )
        size_m = longest_baseline_m(tuple((site.latitude, site.longitude) for site in sites if site))
        band_hz = centre_hz + found.band_hz[0], centre_hz + found.band_hz[1]
        is_vague = bool(np.trace(places[0].covariance_m2) > (_VAGUE_SHARE * size_m) ** 2)
        return cls(found, band_hz, (first_s, last_s), places, min(NEAR_M, _NEAR_SHARE * size_m), is_vague)

    @property
    def time_s(self) -> float:
        return (self.span_s[0] + self.span_s[1]) / 2


@dataclass(eq=False, slots=True)
class _Known:
    """The state of a known transmitter as of its latest detection.

    Attributes:
        name: the transmitter's name. It is empty for a suspected second station until a detection confirms it.
        spans_s: the time spans in which it is active in the current recording.
        is_fixed: whether it began as a suspected second station, in which case it is assumed not to move.
        former: its previous positions, oldest first.
    """

    name: str
    first_heard: tuple[float, str | None]
    bands_hz: deque[tuple[float, float]]
    places: tuple[Estimate, ...]
    time_s: float
    resting_since_s: float
    is_vague: bool = True
    is_fixed: bool = False
    speed_m_s: float = 0.0
    recordings: int = 0
    spans_s: list[tuple[float, float]] = field(default_factory=list)
    former: list[_Known] = field(default_factory=list)

    def cost(self, new: _Sighting) -> float:
        """Return the cost of matching a new detection to this known transmitter, or infinity if they cannot match.

        The cost is twice the negative log-likelihood, up to a constant.
        """
        low, high = min(low for low, _ in self.bands_hz), max(high for _, high in self.bands_hz)
        if shared((low, high), new.band_hz) < _OVERLAP or any(
            min(end_s, new.span_s[1]) - max(start_s, new.span_s[0]) > min(_OVERLAP_S, (end_s - start_s) / 2)
            for start_s, end_s in self.spans_s
        ):
            return math.inf
        distance, spread = self._distance(new, new.near_m + self._reach_m(new) if self.name else 0.0)
        new_low, new_high = new.band_hz
        common = (min(high, new_high) - max(low, new_low)) / (max(high, new_high) - min(low, new_low))
        if common < SAME and (self.is_vague or new.is_vague):
            return math.inf
        # Of two names for one place, such as a station and a fragment of it, the one that is heard more often wins.
        prior = 2 * math.log(max(self.recordings, 1))
        return distance + spread + _BAND_WEIGHT * (1 - common) - prior if distance < GATE else math.inf

    def is_at(self, new: _Sighting, reach_m: float) -> bool:
        """Return whether a new detection lies within `reach_m` of this transmitter, allowing for position errors."""
        return self._distance(new, reach_m)[0] < GATE

    def leave_for(self, new: _Sighting) -> list[_Known]:
        """Record that this transmitter has jumped to a new position, and return any other transmitters this reveals.

        If it seems to go from A to B and back to A, then B is probably a second transmitter on the same channel. A
        moving transmitter seldom returns to exactly the same spot.
        """
        if new.time_s <= self.time_s or new.is_vague or self.is_vague or self.is_at(new, new.near_m):
            return []
        left = _Known(
            "",
            (math.inf, None),
            self.bands_hz.copy(),
            self.places,
            self.time_s,
            self.time_s,
            is_vague=False,
            is_fixed=True,
        )
        places = [*self.former, left]
        back = next((index for index, place in enumerate(places) if place.is_at(new, 0.0)), len(places))
        self.former = places[:back][-_FORMER_PLACES:]
        return places[back + 1 :]

    def hear(self, new: _Sighting) -> None:
        """Update this known transmitter's state from a new detection of it."""
        self.recordings += not self.spans_s
        self.spans_s.append(new.span_s)
        self.bands_hz.append(new.band_hz)
        if new.span_s[0] < self.first_heard[0]:
            self.first_heard = new.span_s[0], new.found.first_heard
        if new.time_s < self.time_s or (new.is_vague and not self.is_vague):
            return
        self.speed_m_s = 0.0
        if self._distance(new, 0.0)[0] > GATE and new.time_s > self.time_s:
            moved_m = min(math.hypot(*old.offset_m(position)) for old in self.places for position in new.places)
            self.speed_m_s, self.resting_since_s = min(moved_m / (new.time_s - self.time_s), _AIR_M_S), new.time_s
        self.places, self.time_s, self.is_vague = new.places, new.time_s, new.is_vague

    def _reach_m(self, new: _Sighting) -> float:
        if self.is_fixed:
            return 0.0
        path = new.found.path
        if path and path.propagation == "line_of_sight" and (path.height_m or 0.0) > _AIRBORNE_M:
            unknown_m_s = _AIR_M_S
        else:
            unknown_m_s = _STARTING_M_S if self.time_s - self.resting_since_s >= _RESTED_S else _ROAD_M_S
        gap_s = abs(new.time_s - self.time_s)
        return max(unknown_m_s * min(gap_s, _UNSEEN_S), _FASTER * self.speed_m_s * min(gap_s, _UNSEEN_MOVING_S))

    def _distance(self, new: _Sighting, reach_m: float) -> tuple[float, float]:
        """Return the squared Mahalanobis distance to a sighting, and the log-determinant of the combined covariance.

        If there are alternative positions, the closest pair is used.
        """
        widened = (old._replace(covariance_m2=old.covariance_m2 + np.eye(2) * reach_m**2 / GATE) for old in self.places)
        return min(
            (old.distance(position), float(np.linalg.slogdet(old.covariance_m2 + position.covariance_m2)[1]))
            for old in widened
            for position in new.places
        )


class Roster:
    """Remembers the transmitters detected so far, so that they keep their names across recordings.

    Args:
        names: supplies an unused name for each new transmitter.

    Attributes:
        returned: names of the transmitters that jumped back to an earlier position in the last recording. Several
            stations may have shared such a name.
    """

    def __init__(self, names: Iterator[str]) -> None:
        self._names = names
        self.returned: set[str] = set()
        self._known: dict[_Known, None] = {}
        """The known transmitters as an ordered set, with the most recently detected last."""

    def __len__(self) -> int:
        return len(self._known)

    def recognised(self, found: Sequence[LocatedTransmitter], start_s: float) -> list[LocatedTransmitter]:
        """Return the transmitters of one recording under their persistent names, in chronological order.

        `start_s` is the Unix time at which the recording starts. Simultaneous transmitters never share a name.
        Consecutive ones may, because they can be a single moving transmitter.
        """
        sightings = sorted(
            (_Sighting.of(transmitter, start_s) for transmitter in found), key=lambda sighting: sighting.span_s[0]
        )
        costs = {(index, known): known.cost(new) for index, new in enumerate(sightings) for known in self._known}
        costs = {pair: cost for pair, cost in costs.items() if cost < math.inf}
        waiting, named = list(range(len(sightings))), dict[int, _Known]()
        self.returned = set()
        while waiting:
            index, known = (
                min(costs, key=costs.__getitem__) if costs else (waiting[0], self._new(sightings[waiting[0]]))
            )
            waiting.remove(index)
            known.name = known.name or next(self._names)
            if suspected := known.leave_for(sightings[index]):
                self.returned.add(known.name)
                self._known |= dict.fromkeys(suspected)
            known.hear(sightings[index])
            self._known[known] = self._known.pop(known, None)
            costs |= {
                (other, changed): changed.cost(sightings[other]) for other in waiting for changed in (known, *suspected)
            }
            costs = {pair: cost for pair, cost in costs.items() if pair[0] != index and cost < math.inf}
            named[index] = known
        for known in named.values():
            known.spans_s = []
        self._known = dict.fromkeys(list(self._known)[-_MOST_KNOWN:])
        return [
            new.found.model_copy(
                update={"transmitter": known.name, "first_heard": known.first_heard[1], "recordings": known.recordings}
            )
            for new, known in ((sightings[index], named[index]) for index in sorted(named))
        ]

    def _new(self, first: _Sighting) -> _Known:
        return _Known(
            next(self._names), (math.inf, None), deque(maxlen=_BANDS), first.places, first.time_s, first.time_s
        )
