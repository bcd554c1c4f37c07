"""Choose the rule that tells apart transmissions of one name, such as sequence numbers that wrap. Pure.

A receiver hears a transmission once. So where a name is reused, the right rule separates the rows of one receiver, and
keeps those of different receivers together. A column that has nothing to do with the transmissions separates both kinds
alike, and one that describes the receivers does the opposite. This holds at any rate of packet loss.
"""

import math
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, pairwise
from operator import attrgetter
from typing import Final, Literal, NamedTuple, TypeVar

from heimdall.stamps.receptions import APART_NS

Axis = Literal["stamp_ns", "time_ns", "line", "elapsed_ns"]
"""A field of `Heard` in which the rows of one transmission may be close."""

_USUAL_GAPS: Final[dict[Axis, float]] = {"stamp_ns": APART_NS, "time_ns": 1e9}
"""These are tried first. Loggers on network time agree to a second."""
_SIGNIFICANT_SIGMAS: Final = 5.0
"""Some twenty rules are tried, and an unrelated column must not pass by chance."""
_CUTS_PER_REPEAT, _GAIN_PER_REPEAT, _FIXES_KEPT = 2.0, 0.2, 0.25
"""The right rule keeps within these even if each of four receivers hears only 40 % of the packets."""
_LAST_RESORT: Final = 1.5
"""Elapsed time misleads if a receiver has missed the first packet, so it must be better by more than noise makes it."""
_MOST: Final = 0.8
"""A share that counts as typical of a table. Chosen to allow for lost and faulty rows."""
_FITTED: Final = 9
"""Names to which a position is fitted. Their majority decides, so a few with multipath do not."""
_SAME_RECEPTION: Final = 0.05
"""Two antennas of a receiver differ by less than this share of the crossing time; two transmitters seldom do."""


class Heard(NamedTuple):
    """A row with a timestamp.

    Attributes:
        receiver: the receiver's name, or the names of a pair.
        stamp_ns: the timestamp, without the known errors of its clock.
        elapsed_ns: the time since the receiver's first timestamp, which clocks of any offset have in common.
        time_ns: the value of the column `time`, if there is one.
    """

    line: int
    receiver: Hashable
    source: str
    stamp_ns: float
    elapsed_ns: float
    time_ns: int | None


Group = Sequence[Heard]
"""Rows in the order of their lines."""
AnyRow = TypeVar("AnyRow", Heard, tuple[int, list[str]])


@dataclass(frozen=True, slots=True)
class Rule:
    """How the rows of a name are split: by source or not, and then wherever they are over `gap` apart on an axis."""

    by_source: bool = False
    axis: Axis | None = None
    gap: float = math.inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Repeats:
    """Chooses and applies rules, knowing what a table's timestamps can tell.

    Attributes:
        fewest: the number of rows that give a fix.
        axes: those that the table has, the most reliable first.
        stamps_run: whether the timestamps neither wrap nor start anew.
        is_synchronised: whether the clocks agree, so that running timestamps of one transmission are close.
        crossing_ns: the time that a signal takes across the network.
        fits_one_position: tells whether one transmitter can have caused the timestamps of some rows.
    """

    fewest: int
    axes: Sequence[Axis]
    stamps_run: bool
    is_synchronised: bool
    crossing_ns: float
    fits_one_position: Callable[[Group], bool]

    def choose(self, names: Sequence[Group]) -> Rule:
        """The rule for a table, given the rows of some of its names."""
        names = self._without_doubles(names)
        of_sources = [part for rows in names for part in _by_source(rows)]
        best, best_sigmas = Rule(), 0.0
        for rule in self._candidates(names, of_sources):
            before = of_sources if rule.by_source else names
            after = [_cut(rows, rule) for rows in before]
            sigmas = _separation(names, list(chain.from_iterable(after))).sigmas
            if rule.axis == "elapsed_ns" and best.axis in {"time_ns", "line"}:
                sigmas /= _LAST_RESORT
            if sigmas > best_sigmas and self._is_plausible(rule, before, after) and self._is_supported(before, after):
                best, best_sigmas = rule, sigmas
        groups = [part for rows in names for part in _cut(rows, best)]
        return replace(best, by_source=self._are_sources_transmitters(groups, best))

    def split(self, rows: Group, rule: Rule) -> Sequence[Group]:
        """The transmissions among the rows of one name."""
        groups = _by_source(rows) if rule.by_source else [rows]
        if len(groups) > 1 and self._is_source_misspelt(rows):
            return [rows]
        return [part for group in groups for part in _cut(group, rule)]

    def is_mixed(self, rows: Group) -> bool:
        """Whether rows may be of several transmissions, because a receiver recurs or the sources differ."""
        return _count_repeats(self._without_doubles([rows])) > 0 or len(_by_source(rows)) > 1

    def is_late(self, rows: Group, answered: Group) -> bool:
        """Whether rows are the rest of an answered transmission. They are not if only they can give its fix."""
        is_close = self._stamps_agree and any(abs(rows[0].stamp_ns - row.stamp_ns) < APART_NS for row in answered)
        is_new = _receivers(rows).isdisjoint(_receivers(answered))
        if len(rows) < self.fewest:
            return is_close or is_new
        return is_close and is_new and len(answered) >= self.fewest

    @property
    def _stamps_agree(self) -> bool:
        return self.stamps_run and self.is_synchronised

    def _gives_fix(self, rows: Group) -> bool:
        return len(_receivers(rows)) >= self.fewest

    def _without_doubles(self, names: Sequence[Group]) -> Sequence[Group]:
        """Drop the rows that only repeat a reception, as a second antenna does.

        To drop just some, whose source and time happen to agree, would make these columns look useful.
        """
        doubles = [pair for rows in names for pair in self._doubles(rows)]
        alike = [(first, row) for first, row in doubles if (first.source, first.time_ns) == (row.source, row.time_ns)]
        if len(set(chain.from_iterable(alike))) == sum(map(len, names)):  # Every reception is doubled.
            doubles = alike
        elif not self.stamps_run and (firsts := _first_of_each_time(names)):
            return firsts
        elif len(alike) < _MOST * len(doubles):
            return names
        lines = {row.line for _, row in doubles}
        return [[row for row in rows if row.line not in lines] for rows in names]

    def _doubles(self, rows: Group) -> Iterator[tuple[Heard, Heard]]:
        """Rows of one receiver that follow each other at once."""
        last: dict[Hashable, Heard] = {}
        for row in sorted(rows, key=attrgetter("stamp_ns")) if self.stamps_run else rows:
            before, last[row.receiver] = last.get(row.receiver), row
            if before and (
                row.stamp_ns - before.stamp_ns < APART_NS if self.stamps_run else row.line - before.line == 1
            ):
                yield before, row

    def _is_source_misspelt(self, rows: Group) -> bool:
        """Whether the timestamps show one transmission, although a few rows name its source otherwise."""
        if not self._stamps_agree or sum(map(self._gives_fix, _by_source(rows))) > 1:
            return False
        return self._are_simultaneous(rows) or (_spread_ns(rows) < APART_NS and not _count_repeats([rows]))

    def _are_simultaneous(self, rows: Group) -> bool:
        """Twice the crossing time leaves room for noise; and a float rounds Unix time."""
        return self._stamps_agree and _spread_ns(rows) <= 2 * self.crossing_ns + math.ulp(rows[0].stamp_ns)

    def _candidates(self, names: Sequence[Group], of_sources: Sequence[Group]) -> Iterator[Rule]:
        for axis in self.axes:
            if len(of_sources) > len(names):
                yield from (Rule(by_source=True, axis=axis, gap=gap) for gap in _gaps(of_sources, axis))
            yield from (Rule(by_source=False, axis=axis, gap=gap) for gap in _gaps(names, axis))

    def _is_plausible(self, rule: Rule, before: Sequence[Group], after: Sequence[Sequence[Group]]) -> bool:
        """Whether the parts of the groups can be transmissions at all."""
        # One receiver alone may just have logged its rows again.
        if not any(sum(len(_receivers(part)) > 1 for part in own) > 1 for own in after):
            return False
        if rule.axis == "elapsed_ns" and self.is_synchronised:
            agreeing = (part for rows in before for part in _cut(rows, Rule(axis="stamp_ns", gap=APART_NS)))
            if any(len(_cut(part, rule)) > 1 for part in agreeing):
                return False
        fixes = sum(map(self._gives_fix, chain.from_iterable(after)))
        return fixes >= math.floor(_FIXES_KEPT * sum(map(self._gives_fix, before)))

    def _is_supported(self, before: Sequence[Group], after: Sequence[Sequence[Group]]) -> bool:
        """Whether splitting each group into its parts separates repeated receivers better than chance would.

        A few rows allow no statistics. Then the split must remove every repeat, and either the timestamps confirm its
        parts, or it neither cuts where nothing repeats nor leaves mere fragments.
        """
        parts = list(chain.from_iterable(after))
        separation, repeats = _separation(before, parts), _count_repeats(before)
        if separation.sigmas > _SIGNIFICANT_SIGMAS or len(parts) == len(before):
            return True
        if not repeats or _count_repeats(parts):
            return False
        cut = [rows for rows, own in zip(before, after, strict=True) if len(own) > 1]
        if all(map(self._are_simultaneous, parts)) and not any(map(self._are_simultaneous, cut)):
            return True
        return len(parts) - len(before) <= _CUTS_PER_REPEAT * repeats and separation.gain >= _GAIN_PER_REPEAT * repeats

    def _are_sources_transmitters(self, groups: Sequence[Group], rule: Rule) -> bool:
        """Whether the column `source` names transmitters. It may also name a logger, a file, or a kind of clock."""
        after = [[part for own in _by_source(rows) for part in _cut(own, rule)] for rows in groups]
        mixed = [rows for rows, own in zip(groups, after, strict=True) if len(own) > 1]
        if self._are_logged_twice(mixed):
            return False
        if self._is_supported(groups, after):
            return True
        if _mostly(map(self._are_simultaneous, mixed)):
            return False
        # No receiver recurs if transmitters are out of each other's reach, or seldom have the same number at once.
        links = {(row.receiver, row.source) for rows in mixed for row in rows}
        have_own_receivers = len(links) == len({receiver for receiver, _ in links})
        if have_own_receivers and _mostly(self._gives_fix(part) for own in after if len(own) > 1 for part in own):
            return not self._fit_one_position_each(mixed)
        heard_alone = {own[0][0].source for own in after if len(own) == 1}
        return _mostly(len(own) == 1 for own in after) and heard_alone >= {source for _, source in links}

    def _are_logged_twice(self, mixed: Sequence[Group]) -> bool:
        """Whether the receivers that recur under another source only repeat their reception."""
        spreads_ns = [
            _spread_ns(own) for rows in mixed for own in _grouped(rows, "receiver") if len(_by_source(own)) > 1
        ]
        if not spreads_ns or max(spreads_ns) > _SAME_RECEPTION * self.crossing_ns:
            return False
        if all(sum(map(self._gives_fix, _by_source(rows))) <= 1 for rows in mixed):
            return True
        # Tags that are side by side also give close timestamps, but not equal ones, and at the same receivers.
        logs_differ = all(len({frozenset(_receivers(own)) for own in _by_source(rows)}) > 1 for rows in mixed)
        return not any(spreads_ns) and logs_differ and self._fit_one_position_each(mixed)

    def _fit_one_position_each(self, groups: Sequence[Group]) -> bool:
        fits = [self.fits_one_position(rows) for rows in groups[:: math.ceil(len(groups) / _FITTED)]]
        return fits.count(True) > fits.count(False)


class _Separation(NamedTuple):
    """How many more pairs of one receiver's rows a split separates than chance would, and that in sigmas."""

    gain: float
    sigmas: float


def _separation(before: Sequence[Group], after: Sequence[Group]) -> _Separation:
    """A binomial test. By chance, two rows of one receiver stay together as often as two of different receivers."""
    (same, different), (same_kept, different_kept) = _count_pairs(before), _count_pairs(after)
    kept_share = different_kept / different if different else 0.0
    gain, sigma = same * kept_share - same_kept, math.sqrt(same * kept_share * (1 - kept_share))
    return _Separation(gain, gain / sigma if sigma else 0.0)


def _count_pairs(groups: Sequence[Group]) -> tuple[int, int]:
    """The pairs of rows that share a group: those of one receiver, and those of different receivers."""
    counts = Counter((index, row.receiver) for index, rows in enumerate(groups) for row in rows)
    same = sum(math.comb(count, 2) for count in counts.values())
    return same, sum(math.comb(len(rows), 2) for rows in groups) - same


def _count_repeats(groups: Sequence[Group]) -> int:
    return sum(len(rows) - len(_receivers(rows)) for rows in groups)


def _first_of_each_time(names: Sequence[Group]) -> list[Group]:
    """One row of each reception, if the rows are out of the order of `time` and all come with a twin; else nothing."""
    firsts: list[Group] = []
    for rows in names:
        twins: dict[Hashable, list[Heard]] = {}
        for row in rows:
            twins.setdefault((row.receiver, row.source, row.time_ns), []).append(row)
        if any(len(own) == 1 for own in twins.values()):
            return []
        firsts.append([own[0] for own in twins.values()])
    is_in_order = all(
        first.line < row.line for rows in names for (_, first), (_, row) in pairwise(_along(rows, "time_ns"))
    )
    return [] if is_in_order else firsts


def _gaps(groups: Sequence[Group], axis: Axis) -> list[float]:
    """The gaps worth trying: half of the distances at which a receiver hears a name again.

    Of these, the shortest of each cluster is taken, and the lower quartile, which holds despite stray rows.
    """
    distances, least = [], APART_NS if axis in {"stamp_ns", "elapsed_ns"} else 0
    for rows in groups:
        last: dict[Hashable, float] = {}
        for position, row in _along(rows, axis):
            if (distance := position - last.get(row.receiver, position)) > least:
                distances.append(distance)
            last[row.receiver] = position
    if not distances:
        return []
    distances.sort()
    shortest = {distance for shorter, distance in pairwise([0.0, *distances]) if distance > 2 * shorter}
    gaps = [distance / 2 for distance in sorted({*shortest, distances[len(distances) // 4]})]
    return [_USUAL_GAPS[axis], *gaps] if axis in _USUAL_GAPS else gaps


def _along(rows: Group, axis: Axis) -> list[tuple[float, Heard]]:
    return sorted((position, row) for row in rows if (position := getattr(row, axis)) is not None)


def _by_source(rows: Group) -> Sequence[Group]:
    return _grouped(rows, "source")


def _grouped(rows: Group, field: Literal["source", "receiver"]) -> Sequence[Group]:
    parts: dict[Hashable, list[Heard]] = {}
    for row in rows:
        parts.setdefault(getattr(row, field), []).append(row)
    return list(parts.values())


def _cut(rows: Group, rule: Rule) -> Sequence[Group]:
    if rule.axis is None:
        return [rows]
    part_of: dict[int, int] = {}
    part, last = 0, math.inf
    for position, row in _along(rows, rule.axis):
        if position - last > rule.gap:
            part += 1
        part_of[row.line], last = part, position
    return distribute(rows, part_of) if part else [rows]


def distribute(rows: Sequence[AnyRow], part_of: Mapping[int, int]) -> list[list[AnyRow]]:
    """Put rows into the parts that their lines have, counted from 0. Any other row joins the nearest line."""
    lines, parts = sorted(part_of), [list[AnyRow]() for _ in range(max(part_of.values()) + 1)]
    for row in rows:
        line = row[0]
        parts[part_of[line if line in part_of else _nearest(lines, line)]].append(row)
    return parts


def _nearest(ascending: Sequence[int], line: int) -> int:
    after = bisect(ascending, line)
    return min(ascending[max(after - 1, 0) : after + 1], key=lambda other: abs(other - line))


def _receivers(rows: Group) -> set[Hashable]:
    return {row.receiver for row in rows}


def _spread_ns(rows: Group) -> float:
    return max(row.stamp_ns for row in rows) - min(row.stamp_ns for row in rows)


def _mostly(findings: Iterable[bool]) -> bool:
    counts = Counter(findings)
    return counts[True] >= _MOST * counts.total()
