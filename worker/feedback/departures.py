"""Decide whether a figure of one receiver has departed from its own past, while transmitters come, go and move.

Every figure depends on where the transmitter is, and a transmitter that stands still repeats the same shadowing and the
same echoes. Readings are therefore averaged per place, a block of jobs at a time. A change counts in two cases:

- It shows across so many places that the figure's scatter from place to place cannot explain it.
- It shows at the same places as before, while the other receivers' figures have stayed as they were.
"""

import math
from collections import Counter, defaultdict, deque
from collections.abc import Hashable, Iterable, Mapping, Sequence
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

It thus spans a day, so that a slow drift shows too. A lasting change becomes normal within that day.
"""
_MIN_PAST_BLOCKS: Final = 3
_MIN_PAST_PLACES: Final = 16
"""Number of places from which the scatter between places can be estimated."""
_MIN_PLACES: Final = 8
"""Number of places that a block needs for a comparison across places. A single place can be far from all others."""
_FALSE_ALARMS: Final = 1 / 150_000
"""Share of the blocks in which Gaussian scatter alone passes for a change across places. It is 4.5 standard errors."""
_MEDIAN_EFFICIENCY: Final = 2 / math.pi
_MAD_EFFICIENCY: Final = 0.37
"""A median, and a median absolute deviation, are as precise as a mean and a standard deviation of this share of the
Gaussian values."""
_SAME_PLACES: Final = 0.8
"""Share of a block's places that must be in `_MIN_PAST_BLOCKS` past blocks for a comparison place by place."""
_STANDS_OUT: Final = 5.0
_STANDS_OUT_LEVEL: Final = 0.999
"""At the same places, a change must exceed the others' scatter five times, or by Student's t if they are few."""
_UNCHANGED: Final = 0.5
"""The others have stayed as they were if their changes scatter by less than this share of a change that matters."""
_ROBUST_PEERS: Final = 5
_MAD_TO_SIGMA: Final = 1.4826
_RECOVERY: Final = 0.5
"""A finding ends when the change falls below this fraction of its limit, so that it does not flap."""
_ECHO: Final = 0.6
"""One faulty receiver shifts the fix, and so the others' figures. Changes below this share of the largest are that."""


class Figure(NamedTuple):
    """A kind of reading.

    Attributes:
        sign: 1 if only a rise is a fault, -1 if only a fall is, and 0 if both are.
        has_outliers: whether to use medians instead of means.
    """

    sign: int
    has_outliers: bool = False


class Change(NamedTuple):
    """How a block differs from the past.

    Attributes:
        least: the smallest change that matters.
        overall: the change across all places.
        chance: the largest such change that the choice of places could cause.
        in_place: the change at the same places, or None if the transmitters have moved.
    """

    least: float
    overall: float
    chance: float
    in_place: float | None


@dataclass(slots=True)
class History:
    """One figure of one receiver.

    Attributes:
        departure: by how much the last block departed from the past, or None if it was ordinary.
    """

    figure: Figure
    departure: float | None = None
    _readings: list[tuple[Hashable, float, float]] = field(default_factory=list)
    _block: dict[Hashable, float] = field(default_factory=dict)
    _blocks: deque[dict[Hashable, float]] = field(default_factory=lambda: deque(maxlen=PAST_BLOCKS))
    _past: dict[Hashable, float] = field(default_factory=dict)
    _familiar: set[Hashable] = field(default_factory=set)
    _centre: float = 0.0
    _scatter: float = 0.0
    _extended_at: float = 0.0

    def add(self, place: Hashable, value: float, least: float) -> None:
        """Add a reading, with the smallest change of it that would matter."""
        self._readings.append((place, value, least))

    @property
    def is_complete(self) -> bool:
        """Whether there are enough new readings for a block."""
        return len(self._readings) >= MIN_READINGS

    def close_block(self) -> Change | None:
        """Turn the new readings into a block. Return how it differs from the past, or None if there is no past yet."""
        least = median(least for _, _, least in self._readings)
        self._block = self._per_place((place, value) for place, value, _ in self._readings)
        self._readings = []
        if len(self._blocks) < _MIN_PAST_BLOCKS:
            return None
        block, past = self._block, self._past
        changes = [value - past[place] for place, value in block.items() if place in self._familiar]
        is_spread = len(past) >= _MIN_PAST_PLACES and len(block) >= _MIN_PLACES
        return Change(
            least=least,
            overall=self._average(list(block.values())) - self._centre,
            chance=self._chance() if is_spread else math.inf,
            in_place=self._average(changes) if len(changes) >= _SAME_PLACES * len(block) else None,
        )

    def remember_block(self, now: float) -> None:
        """Add the last block to the past, if it is due."""
        is_learning = len(self._blocks) < FIRST_BLOCKS and self.departure is None
        if not is_learning and now < self._extended_at + PAST_INTERVAL_S:
            return
        self._blocks.append(self._block)
        self._extended_at = now
        self._past = self._per_place(entry for block in self._blocks for entry in block.items())
        visits = Counter(place for block in self._blocks for place in block)
        self._familiar = {place for place, count in visits.items() if count >= _MIN_PAST_BLOCKS}
        values = list(self._past.values())
        self._centre, self._scatter = self._average(values), _scatter(values, robust=self.figure.has_outliers)

    def _chance(self) -> float:
        """Return the limit of Student's t-test between the block and the past, whose scatter is only an estimate."""
        of_centre, of_scatter = (_MEDIAN_EFFICIENCY, _MAD_EFFICIENCY) if self.figure.has_outliers else (1.0, 1.0)
        # A place's past averages the noise of many visits, so a block can scatter more than the past does.
        block_scatter = max(self._scatter, _scatter(list(self._block.values()), robust=self.figure.has_outliers))
        variance = (block_scatter**2 / len(self._block) + self._scatter**2 / len(self._past)) / of_centre
        return math.sqrt(variance) * float(stdtrit(of_scatter * (len(self._past) - 1), 1 - _FALSE_ALARMS / 2))

    def _per_place(self, readings: Iterable[tuple[Hashable, float]]) -> dict[Hashable, float]:
        by_place = defaultdict(list)
        for place, value in readings:
            by_place[place].append(value)
        return {place: values[0] if len(values) == 1 else self._average(values) for place, values in by_place.items()}

    def _average(self, values: Sequence[float]) -> float:
        return median(values) if self.figure.has_outliers else fmean(values)


def judge_block(histories: Mapping[str, History], now: float) -> None:
    """Close a block of one figure for all receivers that have enough readings, and update their `departure`."""
    complete = {name: history for name, history in histories.items() if history.is_complete}
    changes = {name: change for name, history in complete.items() if (change := history.close_block())}
    in_place = {name: change.in_place for name, change in changes.items() if change.in_place is not None}
    departures = {}
    for name, change in changes.items():
        history = complete[name]
        leniency = 1.0 if history.departure is None else _RECOVERY
        for amount, limit in _tests(change, name, in_place):
            if abs(amount) > leniency * max(limit, change.least) and amount * history.figure.sign >= 0:
                departures[name] = amount
                break
    largest = max(map(abs, departures.values()), default=0.0)
    for name, history in complete.items():
        departure = departures.get(name)
        history.departure = departure if departure is not None and abs(departure) >= _ECHO * largest else None
        history.remember_block(now)


def _tests(change: Change, name: str, in_place: Mapping[str, float]) -> Iterable[tuple[float, float]]:
    """Yield each way to measure a receiver's change, with the largest amount that is no fault."""
    yield change.overall, change.chance
    if change.in_place is None or abs(change.in_place) < _RECOVERY * change.least:
        return
    peers = [amount for other, amount in in_place.items() if other != name]
    if len(peers) <= 1:
        return
    scatter = _scatter(peers, robust=len(peers) >= _ROBUST_PEERS)
    if scatter <= _UNCHANGED * change.least:
        factor = max(_STANDS_OUT, float(stdtrit(len(peers) - 1, _STANDS_OUT_LEVEL)))
        yield change.in_place - median(peers), factor * scatter


def _scatter(values: Sequence[float], *, robust: bool) -> float:
    """Estimate the standard deviation, from the median absolute deviation if `robust`."""
    if robust:
        centre = median(values)
        return _MAD_TO_SIGMA * median(abs(value - centre) for value in values)
    centre = fmean(values)
    return math.sqrt(sum((value - centre) ** 2 for value in values) / max(len(values) - 1, 1))
