"""Recognise transmitters from one recording to the next, by band and place. Pure."""

import math
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Self

import numpy as np

from heimdall.band.emission import SAME, shared
from heimdall.band.merge import GATE, NEAR_M, Estimate
from heimdall.band.transmitters import LocatedTransmitter
from heimdall.geo.receiver_geometry import longest_baseline_m

_MOST_KNOWN: Final = 2000
"""Bounds memory and time. The transmitter that has been silent for longest is forgotten first."""
_NEAR_SHARE: Final = 0.02
"""Of the network's size: in a small one, echoes are less late, and neighbours nearer, than `NEAR_M` allows for."""
_ROAD_M_S, _AIR_M_S = 50.0, 300.0
"""The speed of a fast car and of an airliner, which a transmitter may have whose motion is not known."""
_AIRBORNE_M: Final = 1000.0
_STARTING_M_S, _RESTED_S = 15.0, 60.0
"""A transmitter that has stayed for so long reaches no more than this mean speed before it is heard again."""
_FASTER: Final = 1.5
"""By this factor, a transmitter may be faster than it last was."""
_UNSEEN_S, _UNSEEN_MOVING_S = 60.0, 300.0
"""A longer silence does not widen the search any further, or every station on a channel would be within reach."""
_OVERLAP_S: Final = 0.05
"""By so much, the detected spans of one transmitter may overlap."""
_OVERLAP: Final = 0.25
"""Least share of the narrower band. Neighbouring channels overlap by less."""
_BANDS: Final = 8
"""A transmitter's band spans those of so many sightings: one may hold few of its hops, or a part that has not faded."""
_VAGUE_SHARE: Final = 0.04
"""Of the network's size. A place with a larger sigma replaces no better one, and counts only if the bands are alike."""
_FORMER_PLACES: Final = 4
"""So many places that a transmitter has left are remembered, which tells apart five stations that take turns."""
_BAND_WEIGHT: Final = 10.0
"""Cost of bands that have nothing in common. A fix at the edge of its gate costs 18."""


class _Sighting(NamedTuple):
    """A transmitter of one recording, in radio frequencies and Unix time; `places` includes a second position."""

    found: LocatedTransmitter
    band_hz: tuple[float, float]
    span_s: tuple[float, float]
    places: tuple[Estimate, ...]
    near_m: float
    is_vague: bool

    @classmethod
    def of(cls, found: LocatedTransmitter, start_s: float) -> Self:
        centre_hz, sites = found.center_frequency_hz or 0.0, [one.geolocation for one in found.receivers_used]
        first_s, last_s = (start_s + one for one in found.span_s())
        places = tuple(
            Estimate(one.position.latitude, one.position.longitude, np.array(one.covariance_m2))
            for one in (found, found.second_position)
            if one
        )
        size_m = longest_baseline_m(tuple((one.latitude, one.longitude) for one in sites if one))
        band_hz = centre_hz + found.band_hz[0], centre_hz + found.band_hz[1]
        is_vague = bool(np.trace(places[0].covariance_m2) > (_VAGUE_SHARE * size_m) ** 2)
        return cls(found, band_hz, (first_s, last_s), places, min(NEAR_M, _NEAR_SHARE * size_m), is_vague)

    @property
    def time_s(self) -> float:
        return (self.span_s[0] + self.span_s[1]) / 2


@dataclass(eq=False, slots=True)
class _Known:
    """A transmitter as it was last heard.

    Attributes:
        name: empty for a place at which a second station is suspected, until that is heard there.
        spans_s: its times in the present recording.
        is_fixed: whether it was found as such a second station. It is then not looked for elsewhere.
        former: the places that it has left, the latest last.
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
    former: list["_Known"] = field(default_factory=list)

    def cost(self, new: _Sighting) -> float:
        """Twice the negative log-likelihood, but for a constant, that a sighting is of it; infinite if it is not."""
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
        """Whether a sighting lies at its place, or within this distance of it."""
        return self._distance(new, reach_m)[0] < GATE

    def leave_for(self, new: _Sighting) -> list["_Known"]:
        """Note a leap to another place. If it is back at a former one, return those at which it was meanwhile.

        What moves seldom comes back to the very same place, but fixed stations that take turns always seem to.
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
        """Take a sighting as one of its own."""
        self.recordings += not self.spans_s
        self.spans_s.append(new.span_s)
        self.bands_hz.append(new.band_hz)
        if new.span_s[0] < self.first_heard[0]:
            self.first_heard = new.span_s[0], new.found.first_heard
        if new.time_s < self.time_s or (new.is_vague and not self.is_vague):
            return
        self.speed_m_s = 0.0
        if self._distance(new, 0.0)[0] > GATE and new.time_s > self.time_s:
            moved_m = min(math.hypot(*old.offset_m(one)) for old in self.places for one in new.places)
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
        """The squared Mahalanobis distance of the nearest places, and the logarithm of their covariance's size."""
        widened = (old._replace(covariance_m2=old.covariance_m2 + np.eye(2) * reach_m**2 / GATE) for old in self.places)
        return min(
            (old.distance(one), float(np.linalg.slogdet(old.covariance_m2 + one.covariance_m2)[1]))
            for old in widened
            for one in new.places
        )


class Roster:
    """The transmitters that have been heard. `names` gives one that has never been used, whenever it is asked.

    Attributes:
        returned: the names that leapt back to a former place in the last recording, and so may have been shared.
    """

    def __init__(self, names: Iterator[str]) -> None:
        self._names = names
        self.returned: set[str] = set()
        self._known: dict[_Known, None] = {}
        """The one that was last heard comes last."""

    def __len__(self) -> int:
        return len(self._known)

    def recognised(self, found: Sequence[LocatedTransmitter], start_s: float) -> list[LocatedTransmitter]:
        """The transmitters of the recording that begins at a Unix time, in the order of time, under lasting names.

        Two that are on at the same time never share a name. Two in a row may: a moving transmitter appears so.
        """
        sightings = sorted((_Sighting.of(one, start_s) for one in found), key=lambda one: one.span_s[0])
        costs = {(index, one): one.cost(new) for index, new in enumerate(sightings) for one in self._known}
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
                update={"transmitter": one.name, "first_heard": one.first_heard[1], "recordings": one.recordings}
            )
            for new, one in ((sightings[index], named[index]) for index in sorted(named))
        ]

    def _new(self, first: _Sighting) -> _Known:
        return _Known(
            next(self._names), (math.inf, None), deque(maxlen=_BANDS), first.places, first.time_s, first.time_s
        )
