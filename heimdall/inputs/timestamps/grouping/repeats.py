"""Choose a rule that separates transmissions with the same name, such as a sequence number that wraps.

A rule splits the table rows that share a name, for example by their source or at gaps in time. Rules are judged by the
fact that a receiver detects each transmission only once:

- The correct rule always separates rows from the same receiver, but often keeps rows from different receivers together.
- A rule based on an unrelated column separates rows equally often, whether or not their receiver is the same.
- A rule based on a column that describes the receivers separates only rows from different receivers.

These differences hold at any rate of packet loss.
"""

import math
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, pairwise
from operator import attrgetter
from typing import Final, Literal, NamedTuple

from heimdall.inputs.timestamps.receptions import APART_NS

Axis = Literal["stamp_ns", "time_ns", "line", "elapsed_ns"]
"""A row attribute along which rows can be clustered into transmissions."""

_USUAL_GAPS: Final[dict[Axis, float]] = {"stamp_ns": APART_NS, "time_ns": 1e9}
"""The first threshold to try when splitting rows into transmissions at gaps in time, for each kind of time.

The threshold for the `time` column allows for loggers that use network time, which agree to within a second.
"""
_SIGNIFICANT_SIGMAS: Final = 5.0
"""Significance, in standard deviations, needed to accept a rule for grouping rows into transmissions.

The threshold is high because about twenty rules are tried.
"""
_CUTS_PER_REPEAT, _GAIN_PER_REPEAT, _FIXES_KEPT = 2.0, 0.2, 0.25
"""Plausibility limits for a rule that splits rows with the same name into transmissions.

A "repeat" is a row whose receiver has already occurred under the same name.

- `_CUTS_PER_REPEAT` is the maximum number of new groups per repeat.
- `_GAIN_PER_REPEAT` is the minimum number of same-receiver row pairs separated per repeat, in excess of chance.
- `_FIXES_KEPT` is the minimum ratio of the numbers of locatable groups after and before the split.

The correct rule meets these limits even if each of four receivers detects only 40 % of the packets.
"""
_LAST_RESORT: Final = 1.5
"""Penalty for the rule that groups table rows by the time elapsed since each receiver's first timestamp.

When grouping rules are compared, this rule's score is divided by the penalty. The rule is a last resort, because it
fails if a receiver missed the first packet.
"""
_MOST: Final = 0.8
"""Fraction of cases that counts as "nearly all" in the heuristics that group table rows into transmissions.

The value is below 1 to allow for lost and faulty rows.
"""
_FITTED: Final = 9
"""Number of row groups that are sampled to test whether their timestamps fit a single transmitter position.

The majority decides, so that multipath in a few groups does not change the outcome.
"""
_SAME_RECEPTION: Final = 0.05
"""Tolerance for two timestamps of one receiver to count as the same reception.

It is a fraction of the signal's travel time across the network. One signal reaches two antennas of a receiver within
this tolerance, whereas the signals of two transmitters rarely arrive so close together.
"""


class Heard(NamedTuple):
    """A table row with a timestamp, reduced to the values needed for grouping.

    Attributes:
        receiver: the receiver's name, or both names for a time difference.
        stamp_ns: the timestamp, corrected for known clock errors.
        elapsed_ns: the time since the receiver's first timestamp, which does not depend on its clock offset.
        time_ns: the value of the `time` column, if there is one.
    """

    line: int
    receiver: Hashable
    source: str
    stamp_ns: float
    elapsed_ns: float
    time_ns: int | None


Group = Sequence[Heard]
"""A group of table rows, sorted by line number."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule for splitting table rows with the same name into transmissions.

    Rows are optionally split by their source first. They are then split wherever the attribute `axis` jumps by more
    than `gap`.
    """

    by_source: bool = False
    axis: Axis | None = None
    gap: float = math.inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Repeats:
    """Chooses and applies the rule that splits a table's reused names into separate transmissions.

    Attributes:
        fewest: the minimum number of rows for a fix.
        axes: the attributes along which this table's rows can be split, most reliable first.
        stamps_run: whether the timestamps come from running clocks that neither wrap nor restart.
        is_synchronised: whether the clocks agree, so that the timestamps of one transmission are close together.
        crossing_ns: the signal's travel time across the network.
        fits_one_position: tests whether a group's timestamps could come from one transmitter.
    """

    fewest: int
    axes: Sequence[Axis]
    stamps_run: bool
    is_synchronised: bool
    crossing_ns: float
    fits_one_position: Callable[[Group], bool]

    def choose(self, names: Sequence[Group]) -> Rule:
        """Return the best rule for a table. Each element of `names` holds the rows with one transmission name."""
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
        """Split rows with the same name into transmissions."""
        groups = _by_source(rows) if rule.by_source else [rows]
        if len(groups) > 1 and self._is_source_misspelt(rows):
            return [rows]
        return [part for group in groups for part in _cut(group, rule)]

    def is_mixed(self, rows: Group) -> bool:
        """Return whether the rows may span several transmissions, because a receiver repeats or the sources differ."""
        return _count_repeats(self._without_doubles([rows])) > 0 or len(_by_source(rows)) > 1

    def is_late(self, rows: Group, answered: Group) -> bool:
        """Return whether `rows` belong to an already processed transmission, whose rows are in `answered`.

        If `rows` are enough for a fix and `answered` was not, they are treated as a new transmission.
        """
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
        """Drop table rows that duplicate a reception, for example from a receiver's second antenna.

        In general, either all suspected duplicates are dropped or none is. If only those with matching `source` and
        `time` cells were dropped, the remaining ones would all differ in these columns. The columns would then wrongly
        appear to distinguish transmissions.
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
        """Yield pairs of rows from the same receiver that may describe the same reception.

        Such rows have nearly equal timestamps. If the clocks wrap or restart, rows on adjacent lines are paired
        instead.
        """
        last: dict[Hashable, Heard] = {}
        ordered = sorted(rows, key=attrgetter("stamp_ns")) if self.stamps_run else rows
        for row in ordered:
            previous = last.get(row.receiver)
            last[row.receiver] = row
            if previous is None:
                continue
            if self.stamps_run:
                is_adjacent = row.stamp_ns - previous.stamp_ns < APART_NS
            else:
                is_adjacent = row.line - previous.line == 1
            if is_adjacent:
                yield previous, row

    def _is_source_misspelt(self, rows: Group) -> bool:
        """Return whether the timestamps indicate one transmission, although a few rows name a different source."""
        if not self._stamps_agree or sum(map(self._gives_fix, _by_source(rows))) > 1:
            return False
        return self._are_simultaneous(rows) or (_spread_ns(rows) < APART_NS and not _count_repeats([rows]))

    def _are_simultaneous(self, rows: Group) -> bool:
        """Return whether the rows' timestamps are close enough to belong to one transmission.

        The limit is twice the network's crossing time, to allow for noise, plus the float rounding of Unix time.
        """
        return self._stamps_agree and _spread_ns(rows) <= 2 * self.crossing_ns + math.ulp(rows[0].stamp_ns)

    def _candidates(self, names: Sequence[Group], of_sources: Sequence[Group]) -> Iterator[Rule]:
        for axis in self.axes:
            if len(of_sources) > len(names):
                yield from (Rule(by_source=True, axis=axis, gap=gap) for gap in _gaps(of_sources, axis))
            yield from (Rule(by_source=False, axis=axis, gap=gap) for gap in _gaps(names, axis))

    def _is_plausible(self, rule: Rule, before: Sequence[Group], after: Sequence[Sequence[Group]]) -> bool:
        """Return whether the groups that a rule produces could be real transmissions."""
        # One receiver alone may just have logged its rows again.
        if not any(sum(len(_receivers(part)) > 1 for part in subgroups) > 1 for subgroups in after):
            return False
        if rule.axis == "elapsed_ns" and self.is_synchronised:
            agreeing = (part for rows in before for part in _cut(rows, Rule(axis="stamp_ns", gap=APART_NS)))
            if any(len(_cut(part, rule)) > 1 for part in agreeing):
                return False
        fixes = sum(map(self._gives_fix, chain.from_iterable(after)))
        return fixes >= math.floor(_FIXES_KEPT * sum(map(self._gives_fix, before)))

    def _is_supported(self, before: Sequence[Group], after: Sequence[Sequence[Group]]) -> bool:
        """Return whether a split separates rows from the same receiver better than chance would.

        A small table may not reach statistical significance. The split is then accepted only if no receiver occurs
        twice in any resulting group. In addition, either the timestamps must confirm these groups, or the split must
        not fragment the rows more than necessary.
        """
        parts = list(chain.from_iterable(after))
        separation, repeats = _separation(before, parts), _count_repeats(before)
        if separation.sigmas > _SIGNIFICANT_SIGMAS or len(parts) == len(before):
            return True
        if not repeats or _count_repeats(parts):
            return False
        cut = [rows for rows, subgroups in zip(before, after, strict=True) if len(subgroups) > 1]
        if all(map(self._are_simultaneous, parts)) and not any(map(self._are_simultaneous, cut)):
            return True
        return len(parts) - len(before) <= _CUTS_PER_REPEAT * repeats and separation.gain >= _GAIN_PER_REPEAT * repeats

    def _are_sources_transmitters(self, groups: Sequence[Group], rule: Rule) -> bool:
        """Return whether the `source` column identifies transmitters, rather than loggers, files or clock types."""
        after = [[part for source_rows in _by_source(rows) for part in _cut(source_rows, rule)] for rows in groups]
        mixed = [rows for rows, subgroups in zip(groups, after, strict=True) if len(subgroups) > 1]
        if self._are_logged_twice(mixed):
            return False
        if self._is_supported(groups, after):
            return True
        if _mostly(map(self._are_simultaneous, mixed)):
            return False
        # No receiver recurs if transmitters are out of each other's reach, or seldom have the same number at once.
        links = {(row.receiver, row.source) for rows in mixed for row in rows}
        have_own_receivers = len(links) == len({receiver for receiver, _ in links})
        if have_own_receivers and _mostly(
            self._gives_fix(part) for subgroups in after if len(subgroups) > 1 for part in subgroups
        ):
            return not self._fit_one_position_each(mixed)
        heard_alone = {subgroups[0][0].source for subgroups in after if len(subgroups) == 1}
        return _mostly(len(subgroups) == 1 for subgroups in after) and heard_alone >= {source for _, source in links}

    def _are_logged_twice(self, mixed: Sequence[Group]) -> bool:
        """Return whether a receiver's rows with different sources are duplicate logs of the same reception."""
        spreads_ns = [
            _spread_ns(receiver_rows)
            for rows in mixed
            for receiver_rows in _grouped(rows, "receiver")
            if len(_by_source(receiver_rows)) > 1
        ]
        if not spreads_ns or max(spreads_ns) > _SAME_RECEPTION * self.crossing_ns:
            return False
        if all(sum(map(self._gives_fix, _by_source(rows))) <= 1 for rows in mixed):
            return True
        # Tags that are side by side also give close timestamps, but not equal ones, and at the same receivers.
        logs_differ = all(len({frozenset(_receivers(part)) for part in _by_source(rows)}) > 1 for rows in mixed)
        return not any(spreads_ns) and logs_differ and self._fit_one_position_each(mixed)

    def _fit_one_position_each(self, groups: Sequence[Group]) -> bool:
        fits = [self.fits_one_position(rows) for rows in groups[:: math.ceil(len(groups) / _FITTED)]]
        return fits.count(True) > fits.count(False)


class _Separation(NamedTuple):
    """The score of a split of table rows into transmissions.

    `gain` is the number of same-receiver row pairs that the split separates, minus the number expected by chance.
    `sigmas` is the significance of that gain, in standard deviations.
    """

    gain: float
    sigmas: float


def _separation(before: Sequence[Group], after: Sequence[Group]) -> _Separation:
    """Score a proposed division of table rows into transmissions, using a binomial test.

    Under the null hypothesis, two rows from the same receiver stay together as often as two from different receivers.
    """
    (same, different), (same_kept, different_kept) = _count_pairs(before), _count_pairs(after)
    kept_share = different_kept / different if different else 0.0
    gain, sigma = same * kept_share - same_kept, math.sqrt(same * kept_share * (1 - kept_share))
    return _Separation(gain, gain / sigma if sigma else 0.0)


def _count_pairs(groups: Sequence[Group]) -> tuple[int, int]:
    """Count the pairs of rows within each group. Return the totals for (same receiver, different receivers)."""
    counts = Counter((index, row.receiver) for index, rows in enumerate(groups) for row in rows)
    same = sum(math.comb(count, 2) for count in counts.values())
    return same, sum(math.comb(len(rows), 2) for rows in groups) - same


def _count_repeats(groups: Sequence[Group]) -> int:
    return sum(len(rows) - len(_receivers(rows)) for rows in groups)


def _first_of_each_time(names: Sequence[Group]) -> list[Group]:
    """Deduplicate a table that logs every reception repeatedly and is not sorted by `time`.

    Return the first row of each reception, or an empty list if the table is not of that kind.
    """
    firsts: list[Group] = []
    for rows in names:
        twins: dict[Hashable, list[Heard]] = {}
        for row in rows:
            twins.setdefault((row.receiver, row.source, row.time_ns), []).append(row)
        if any(len(copies) == 1 for copies in twins.values()):
            return []
        firsts.append([copies[0] for copies in twins.values()])
    is_in_order = all(
        first.line < row.line for rows in names for (_, first), (_, row) in pairwise(_along(rows, "time_ns"))
    )
    return [] if is_in_order else firsts


def _gaps(groups: Sequence[Group], axis: Axis) -> list[float]:
    """Return candidate thresholds for the gap that separates two transmissions with the same name.

    The intervals between a receiver's rows with the same name are collected, and clustered by length. The thresholds
    are half the shortest interval of each cluster, and half the lower quartile of all intervals. Stray rows hardly
    affect the quartile. If the axis has a default threshold, that comes first.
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


def distribute[AnyRow: (Heard, tuple[int, list[str]])](
    rows: Sequence[AnyRow], part_of: Mapping[int, int]
) -> list[list[AnyRow]]:
    """Partition rows by `part_of`, which maps line numbers to parts. Unmapped rows join the nearest mapped line."""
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
