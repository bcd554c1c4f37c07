"""Decide whether a figure of one receiver has departed from its own past, while transmitters come, go and move.

Most figures depend on where the transmitter is. Shadowing and multipath repeat at one place, and stay alike for
hundreds of metres, so the readings of one moving transmitter are far from independent. Readings are taken a block of
jobs at a time, and compared with the past in each of three ways that the traffic allows:

- *Across regions*, if the block's transmitters are spread over the network. The scatter between regions sets the limit.
- *In place*, if they are where they were before, and the other receivers' figures have stayed as they were.
- *Over several blocks*, for any traffic. Only a large change counts, and only for figures that have such a limit. One
  place cannot tell an obstacle from a fault, so the change must show between several stops, or at one that is known.

A share that is the same anywhere is simply compared with its past, whatever the other receivers do.

A fault ends only when one of these comparisons shows that it has. Until then, the receiver's past is not extended.
"""

import math
from collections import Counter, defaultdict, deque
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean, median
from typing import Final, NamedTuple

from scipy.special import stdtrit

MIN_READINGS: Final = 15
"""Number of readings that a block needs. A receiver that takes part rarely collects them over several blocks."""
FIRST_BLOCKS: Final = 10
PAST_BLOCKS: Final = 24
PAST_INTERVAL_S: Final = 3600.0
"""The past consists of the first ordinary blocks, and later of one block per hour.

It thus spans a day, so that a slow drift shows too. A block from a new stop is added at once if there are too few.
"""
LASTING_BLOCKS: Final = 7
"""Number of blocks whose median must show a lasting change. A walker leaves a receiver's vicinity sooner."""
STOPS: Final = 3
"""Number of stops, on each side of the comparison, that must show a lasting change. Two may lie behind one wall.

A *stop* is a set of blocks whose transmitters are mostly at the same places. The fixes of a transmitter at rest scatter
over several places, so counting those would not do.
"""
_MIN_PAST_STOPS: Final = 2
"""A past with fewer than `STOPS` will do if all its stops show the change. A slow walker leaves no more at first."""
_SAME_STOP: Final = 0.5
"""Share of their readings that two blocks of one stop have at the same places. A block that spans a move joins one."""
_CONFIRMING: Final = 2 / 3
"""Share of the limit that each of those stops must show. Shadowing hides a part of a real loss at some of them."""
_MIN_PAST_BLOCKS: Final = 3
_MIN_PAST_BLOCKS_ANYWHERE: Final = 2
"""Readings that do not vary with the place need a shorter past. A receiver may drop out soon after a restart."""
_MIN_PAST_REGIONS: Final = 12
"""Number of regions from which the scatter between regions can be estimated."""
_MIN_REGIONS: Final = 10
"""Number of regions that a block needs for a comparison across them. One moving transmitter's fixes reach fewer."""
_FALSE_ALARMS: Final = 1 / 150_000
"""Share of the blocks in which Gaussian scatter alone passes for a change across regions. It is 4.5 standard errors."""
_MEDIAN_EFFICIENCY: Final = 2 / math.pi
_MAD_EFFICIENCY: Final = 0.37
"""A median, and a median absolute deviation, are as precise as a mean and a standard deviation of this share of the
Gaussian values."""
_SAME_PLACES: Final = 0.5
"""Share of a block's places that must be in `_MIN_PAST_BLOCKS` past blocks for a comparison place by place.

Fading scatters a fixed transmitter's fixes, so some of them always fall on places that are new.
"""
_STANDS_OUT: Final = 5.0
_STANDS_OUT_LEVEL: Final = 0.999
"""At the same places, a change must exceed the others' scatter five times, or by Student's t if they are few."""
_UNCHANGED: Final = 0.5
"""The others have stayed as they were if their changes scatter by less than this share of a change that matters."""
_ROBUST_PEERS: Final = 5
_MAD_TO_SIGMA: Final = 1.4826
_RECOVERY: Final = 0.5
"""A fault ends when the change falls below this fraction of a limit, so that it does not flap."""
_REGAINED: Final = 0.75
"""Share of a loss that a quiet receiver's power must regain. On real walks, a deaf one's varies by more than half."""
_ECHO: Final = 0.6
"""One faulty receiver shifts the fix, and so the others' figures. Changes below this share of the largest are that."""
_SOURCE_SHARE: Final = 0.25
"""Share of a block's readings that must depend on a faulty receiver for it to shift their median much."""


class Figure(NamedTuple):
    """A kind of reading.

    Attributes:
        sign: 1 if only a rise is a fault, -1 if only a fall is, and 0 if both are.
        has_outliers: whether to use medians instead of means.
        lasting: the fall and the rise that count for any traffic if they last, in smallest changes that matter.
        largest_echo: the most by which another receiver's fault can change it, in the same unit.
        has_floor: whether noise can hide a loss. Its form in place is then the power above the receivers' mean.
    """

    sign: int
    has_outliers: bool = False
    lasting: tuple[float, float] = (math.inf, math.inf)
    largest_echo: float = math.inf
    has_floor: bool = False


class Where(NamedTuple):
    """Where a transmitter is. Readings at one place repeat, and those of different regions are independent.

    Attributes:
        sources: the receivers on which the reading depends, because it is measured against them or their fix.
    """

    place: Hashable
    region: Hashable
    sources: frozenset[Hashable] = frozenset()


class _Reading(NamedTuple):
    where: Where
    value: float
    least: float
    in_place: float


class _Block(NamedTuple):
    """The averages of a block's readings, or of several blocks: per place, per region, and of all.

    Attributes:
        visits: the number of readings at each place, or of blocks.
    """

    places: dict[Hashable, float]
    regions: dict[Hashable, float]
    overall: float
    visits: Counter[Hashable]

    def is_apart_from(self, other: _Block) -> bool:
        """Return whether the blocks are from different stops."""
        shared = (self.visits & other.visits).total()
        return shared < _SAME_STOP * min(self.visits.total(), other.visits.total())


class _Comparison(NamedTuple):
    """A receiver's change by one way of measuring, and the largest change that is no fault."""

    amount: float
    limit: float


@dataclass(slots=True, eq=False)
class History:
    """One figure of one receiver.

    Attributes:
        receiver: whose figure it is, as named in `Where.sources`.
        departure: by how much the figure has departed from the past, or None if there is no fault.
        least: the smallest change that matters, as of the last block.
        is_same_anywhere: set by the caller while this is a share whose fall no movement of a transmitter explains.
        sources: for each receiver, the share of the last block's readings that depend on it.
    """

    figure: Figure
    receiver: Hashable = None
    departure: float | None = None
    least: float = 0.0
    is_same_anywhere: bool = False
    sources: dict[Hashable, float] = field(default_factory=dict)
    _readings: list[_Reading] = field(default_factory=list)
    _recent: deque[_Block] = field(default_factory=lambda: deque(maxlen=LASTING_BLOCKS))
    _blocks: deque[_Block] = field(default_factory=lambda: deque(maxlen=PAST_BLOCKS))
    _stops: deque[_Block] = field(default_factory=lambda: deque(maxlen=STOPS))
    """The last block of each of the last stops, however long ago that was."""
    _arrival: list[_Block] = field(default_factory=list)
    """The first blocks at the present stop, which the past may lack."""
    _past: _Block | None = None
    _familiar: set[Hashable] = field(default_factory=set)
    _extended_at: float = 0.0
    _power: float = 0.0
    _lowest_power: float = 0.0
    """The last block's average in place, and the lowest one since the fault began."""

    def add(self, where: Where, value: float, least: float, in_place: float | None = None) -> None:
        """Add a reading, with the smallest change of it that would matter.

        Args:
            in_place: a form of the value that depends on the place but not on the fix, which a fault may shift.
        """
        self._readings.append(_Reading(where, value, least, value if in_place is None else in_place))

    @property
    def is_complete(self) -> bool:
        """Whether there are enough new readings for a block."""
        return len(self._readings) >= MIN_READINGS

    def close_block(self) -> None:
        """Turn the new readings into a block."""
        readings, self._readings = self._readings, []
        self.least = median(each.least for each in readings)
        places = self._averages((each.where.place, each.in_place) for each in readings)
        regions = self._averages((each.where.region, each.value) for each in readings)
        visits = Counter(each.where.place for each in readings)
        block = _Block(places, regions, self._average([each.value for each in readings]), visits)
        self._recent.append(block)
        self._stops = deque([*filter(block.is_apart_from, self._stops), block], maxlen=STOPS)
        stays = not any(map(block.is_apart_from, self._arrival))
        self._arrival = [*self._arrival, block][:_MIN_PAST_BLOCKS] if stays else [block]
        self.sources = defaultdict(float)
        for sources, count in Counter(each.where.sources for each in readings).items():
            for source in sources:
                self.sources[source] += count / len(readings)
        self._power = fmean(each.in_place for each in readings)
        self._lowest_power = self._power if self.departure is None else min(self._lowest_power, self._power)

    def depends_on(self, other: History) -> bool:
        """Return whether a fault of the other receiver could have shifted the last block."""
        return self.sources.get(other.receiver, 0.0) >= _SOURCE_SHARE

    def is_beside(self, other: History) -> bool:
        """Return whether the last blocks of both are from the same network."""
        return not self.sources.keys().isdisjoint(other.sources)

    @property
    def may_hide_loss(self) -> bool:
        """Whether a receiver that has lost level may still hear only its own noise.

        Its level then looks normal whenever the transmitter is far away. Only a repair raises its power as well.
        """
        if not self.figure.has_floor or self.departure is None or self.departure > 0:
            return False
        return self._power < min(0.0, self._lowest_power + _REGAINED * abs(self.departure))

    def in_place(self) -> float | None:
        """Return the last block's change at the same places, or None if the transmitters have moved."""
        if self._past is None:
            return None
        block, past = self._recent[-1].places, self._past.places
        changes = [value - past[place] for place, value in block.items() if place in self._familiar]
        return self._average(changes) if len(changes) >= _SAME_PLACES * len(block) else None

    def across_regions(self) -> _Comparison | None:
        """Compare the last block with the past by Student's t-test, if both are spread over the network."""
        if self._past is None:
            return None
        block, past = list(self._recent[-1].regions.values()), list(self._past.regions.values())
        if len(block) < _MIN_REGIONS or len(past) < _MIN_PAST_REGIONS:
            return None
        robust = self.figure.has_outliers
        of_centre, of_scatter = (_MEDIAN_EFFICIENCY, _MAD_EFFICIENCY) if robust else (1.0, 1.0)
        # A region's past averages the noise of many visits, so a block can scatter more than the past does.
        past_scatter = _scatter(past, robust=robust)
        block_scatter = max(past_scatter, _scatter(block, robust=robust))
        variance = (block_scatter**2 / len(block) + past_scatter**2 / len(past)) / of_centre
        chance = math.sqrt(variance) * float(stdtrit(of_scatter * (len(past) - 1), 1 - _FALSE_ALARMS / 2))
        return _Comparison(self._average(block) - self._average(past), max(chance, self.least))

    def over_blocks(self) -> _Comparison | None:
        """Compare the recent blocks with the past before them, if there are enough of both."""
        earlier = self._before_recent()
        if len(self._recent) < LASTING_BLOCKS or len(earlier) < _MIN_PAST_BLOCKS:
            return None
        change = median(block.overall for block in self._recent) - median(block.overall for block in earlier)
        limit, direction = self.figure.lasting[change > 0] * self.least, math.copysign(1.0, change)
        if self.departure is None and abs(change) > limit:
            at_same_stop = max(self._at_known_stops(known, direction) for known in (earlier, self._arrival))
            confirmed = max(at_same_stop, self._between_stops(earlier, direction))
            return _Comparison(change, limit) if confirmed > _CONFIRMING * limit else None
        return _Comparison(change, limit)

    def begin_fault(self, amount: float) -> None:
        """Record a fault. The recent blocks that already showed it leave the past."""
        self.departure = amount
        if len(earlier := self._before_recent()) >= _MIN_PAST_BLOCKS:
            self._set_past(earlier)
        self._forget_recent()

    def end_fault(self) -> None:
        """Record that the fault has ended."""
        self.departure = None
        self._forget_recent()

    def remember_block(self, now: float) -> None:
        """Add the last block to the past, if it is ordinary and due."""
        if self.is_same_anywhere and self._recent[-1].overall <= self.least:
            return  # No fall could show against such a past, even after the receiver has come back.
        is_due = len(self._blocks) < FIRST_BLOCKS or now >= self._extended_at + PAST_INTERVAL_S
        if self.departure is None and (is_due or self._is_lacking_stop()):
            self._extended_at = now
            self._set_past([*self._blocks, self._recent[-1]])

    def _is_lacking_stop(self) -> bool:
        """Return whether the last block is from a new stop, of which the past has too few."""
        return all(map(self._recent[-1].is_apart_from, self._blocks)) and len(_one_per_stop(self._blocks)) < STOPS

    def _at_known_stops(self, earlier: Sequence[_Block], direction: float) -> float:
        """Return the change in this direction that most recent blocks show against past ones with the same places."""
        changes = []
        for block in self._recent:
            same = [past.overall for past in earlier if not block.is_apart_from(past)]
            changes.append(direction * (block.overall - median(same)) if len(same) >= _MIN_PAST_BLOCKS else 0.0)
        return median(changes)

    def _between_stops(self, earlier: Sequence[_Block], direction: float) -> float:
        """Return the change in this direction that separates `STOPS` recent stops from as many past ones."""
        recent = sorted(direction * block.overall for block in _one_per_stop([*self._stops, *self._recent]))
        past = sorted(direction * block.overall for block in _one_per_stop(earlier))
        if len(recent) < STOPS or len(past) < _MIN_PAST_STOPS:
            return 0.0
        return recent[-STOPS] - max(past[:STOPS])

    def _forget_recent(self) -> None:
        """Keep the blocks from before a change out of the next comparison over blocks."""
        self._recent = deque([self._recent[-1]], maxlen=LASTING_BLOCKS)
        self._stops, self._arrival = deque(self._recent, maxlen=STOPS), list(self._recent)

    def _before_recent(self) -> list[_Block]:
        return [block for block in self._blocks if not any(block is recent for recent in self._recent)]

    def _set_past(self, blocks: Sequence[_Block]) -> None:
        self._blocks = deque(blocks, maxlen=PAST_BLOCKS)
        needed = _MIN_PAST_BLOCKS_ANYWHERE if self.is_same_anywhere else _MIN_PAST_BLOCKS
        if len(blocks) < needed:
            return
        places = self._averages(entry for block in self._blocks for entry in block.places.items())
        regions = self._averages(entry for block in self._blocks for entry in block.regions.items())
        visits = Counter(place for block in self._blocks for place in block.places)
        self._past = _Block(places, regions, math.nan, visits)
        self._familiar = {place for place, count in visits.items() if count >= needed}

    def _averages(self, readings: Iterable[tuple[Hashable, float]]) -> dict[Hashable, float]:
        groups = defaultdict(list)
        for key, value in readings:
            groups[key].append(value)
        return {key: values[0] if len(values) == 1 else self._average(values) for key, values in groups.items()}

    def _average(self, values: Sequence[float]) -> float:
        return median(values) if self.figure.has_outliers else fmean(values)


def _one_per_stop(blocks: Sequence[_Block]) -> list[_Block]:
    """Return the last block of each stop."""
    chosen: list[_Block] = []
    for block in reversed(blocks):
        if all(map(block.is_apart_from, chosen)):
            chosen.append(block)
    return chosen


def judge_block(histories: Iterable[History], now: float) -> None:
    """Close a block of one figure for all receivers that have enough readings, and update their `departure`."""
    everyone = list(histories)
    complete = [history for history in everyone if history.is_complete]
    for history in complete:
        history.close_block()
    in_place = {history: change for history in complete if (change := history.in_place()) is not None}
    found = {}
    for history in complete:
        comparisons = list(_comparisons(history, in_place))
        if history.departure is None:
            if (amount := _departure(comparisons, history.figure)) is not None:
                found[history] = amount
        elif _has_recovered(comparisons, history.departure) and not history.may_hide_loss:
            history.end_fault()
    faults = found | {history: history.departure for history in everyone if history.departure is not None}
    for history in complete:
        if history not in found:
            history.remember_block(now)
            continue
        largest = max((abs(amount) for other, amount in faults.items() if history.depends_on(other)), default=0.0)
        if abs(found[history]) >= _echo(history, largest):
            history.begin_fault(found[history])


def _echo(history: History, largest: float) -> float:
    """Return the change that the largest fault among its sources may cause at a healthy receiver."""
    most = history.figure.largest_echo
    return _ECHO * largest if math.isinf(most) else min(_ECHO * largest, most * history.least)


def _departure(comparisons: Sequence[_Comparison], figure: Figure) -> float | None:
    return next((amount for amount, limit in comparisons if abs(amount) > limit and amount * figure.sign >= 0), None)


def _has_recovered(comparisons: Sequence[_Comparison], departure: float) -> bool:
    """Return whether a comparison that is fine enough to show the fault shows none."""
    direction = math.copysign(1.0, departure)
    return any(amount * direction < _RECOVERY * min(limit, abs(departure)) for amount, limit in comparisons)


def _comparisons(history: History, in_place: Mapping[History, float]) -> Iterator[_Comparison]:
    """Yield each comparison that the traffic allows."""
    if across := history.across_regions():
        yield across
    peers = [amount for other, amount in in_place.items() if other is not history and other.is_beside(history)]
    if history in in_place and history.is_same_anywhere:
        yield _Comparison(in_place[history], history.least)
    elif history in in_place and len(peers) > 1:
        scatter = _scatter(peers, robust=len(peers) >= _ROBUST_PEERS)
        if scatter <= _UNCHANGED * history.least:
            factor = max(_STANDS_OUT, float(stdtrit(len(peers) - 1, _STANDS_OUT_LEVEL)))
            yield _Comparison(in_place[history] - median(peers), max(factor * scatter, history.least))
    if lasting := history.over_blocks():
        yield lasting


def _scatter(values: Sequence[float], *, robust: bool) -> float:
    """Estimate the standard deviation, from the median absolute deviation if `robust`."""
    if robust:
        centre = median(values)
        return _MAD_TO_SIGMA * median(abs(value - centre) for value in values)
    centre = fmean(values)
    return math.sqrt(sum((value - centre) ** 2 for value in values) / max(len(values) - 1, 1))
