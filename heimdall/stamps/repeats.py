"""Tell apart the transmissions of a source that share a name, as sequence numbers do once they wrap. Pure.

Rows that belong together are close in their stamps, in their `time`, or in the file. Which of these holds depends on
the clocks and on the order of the rows. So each is tried, and the one that explains the rows best is taken.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from heimdall.stamps.receptions import APART_NS

_LOGGED_WITHIN_NS: Final = 1e9
"""Rows whose `time` differs by more are of different transmissions, unless their stamps say otherwise."""


class Heard(NamedTuple):
    """A row with a stamp.

    Attributes:
        receiver: its name, or those of a pair.
        stamp_ns: without the known errors of its clock.
        elapsed_ns: since its receiver's first stamp, which is what clocks of any offset have in common.
        time_ns: its `time`, if it has one.
    """

    line: int
    receiver: Hashable
    stamp_ns: float
    elapsed_ns: float
    time_ns: int | None


Group = Sequence[Heard]
_Measure = Callable[[Heard], float]
_LINE, _STAMP, _ELAPSED, _TIME = map(attrgetter, ("line", "stamp_ns", "elapsed_ns", "time_ns"))


@dataclass(frozen=True, slots=True)
class Repeats:
    """Judges rows by what their stamps can tell.

    Attributes:
        fewest: rows that give a fix.
        stamps_run: whether they neither wrap nor start anew.
        is_synchronised: whether the clocks agree, so that running stamps of one transmission are close.
    """

    fewest: int
    stamps_run: bool
    is_synchronised: bool

    def split(self, heard: Group) -> Sequence[Group]:
        """The transmissions among the rows of one source and name."""
        is_timed = all(one.time_ns is not None for one in heard)
        if is_timed and not self.stamps_run:
            return _cut(heard, _TIME, min(self._gap(heard, _TIME), _LOGGED_WITHIN_NS))
        ways = []
        if self._stamps_agree:
            ways.append(_cut(heard, _STAMP, APART_NS))
            if min(map(len, ways[0])) >= self.fewest:
                return ways[0]
        measures = [_TIME] * is_timed + [_LINE] + [_STAMP, _ELAPSED] * self.stamps_run
        ways += [_cut(heard, measure, self._gap(heard, measure)) for measure in measures]
        return min([*ways, [heard]], key=self._misfit)

    def are_one(self, heard: Group) -> bool:
        """Whether the stamps alone show that rows are one transmission."""
        are_distinct = len({one.receiver for one in heard}) == len(heard)
        return self._stamps_agree and are_distinct and len(_cut(heard, _STAMP, APART_NS)) == 1

    def is_late(self, heard: Group, answered: Group) -> bool:
        """Whether rows are the rest of an answered transmission. They are not if only they can give its fix."""
        is_close = self._stamps_agree and any(abs(heard[0].stamp_ns - one.stamp_ns) < APART_NS for one in answered)
        is_new = {one.receiver for one in heard}.isdisjoint(one.receiver for one in answered)
        if len(heard) < self.fewest:
            return is_close or is_new
        return is_close and is_new and len(answered) >= self.fewest

    @property
    def _stamps_agree(self) -> bool:
        return self.stamps_run and self.is_synchronised

    def _misfit(self, groups: Sequence[Group]) -> tuple[int, int, int]:
        """Best is the most stamps that agree, then the fewest transmissions and repeats, then the fewest lone rows.

        One receiver may be listed twice by mistake, so it costs as much as a further transmission; several cost more.
        """
        agreeing = [
            max(len({one.receiver for one in close}) for close in _cut(group, _STAMP, APART_NS))
            for group in (groups if self._stamps_agree else ())
        ]
        return (
            -sum(count for count in agreeing if count >= self.fewest),
            sum(1 + len(list(self._recurrences(group, _LINE))) ** 2 for group in groups),
            sum(len(group) == 1 for group in groups),
        )

    def _gap(self, heard: Group, measure: _Measure) -> float:
        """Half the distance at which the name recurs. The lower quartile holds despite lost and doubled rows."""
        distances = sorted(filter(None, self._recurrences(heard, measure)))
        return distances[len(distances) // 4] / 2 if distances else float("inf")

    def _recurrences(self, heard: Group, measure: _Measure) -> Iterator[float]:
        """How far each row is from its receiver's previous one, unless it is an echo of that."""
        last: dict[Hashable, Heard] = {}
        for one in sorted(heard, key=measure):
            before, last[one.receiver] = last.get(one.receiver), one
            if before and not (self.stamps_run and abs(one.stamp_ns - before.stamp_ns) < APART_NS):
                yield measure(one) - measure(before)


def _cut(heard: Group, measure: _Measure, gap: float) -> list[Group]:
    ordered = sorted(heard, key=measure)
    cuts = [index for index, (one, later) in enumerate(pairwise(map(measure, ordered)), 1) if later - one > gap]
    return [ordered[start:end] for start, end in pairwise([0, *cuts, len(ordered)])]
