"""Split table rows that share a transmission name into separate transmissions, by source and by time."""

import logging
from collections.abc import Hashable, Iterable, Sequence
from operator import itemgetter
from statistics import median_low
from typing import Final

from heimdall.inputs.timestamps.columns import Columns, Row
from heimdall.inputs.timestamps.counters import Counter
from heimdall.inputs.timestamps.grouping.one_position import fits_one_position
from heimdall.inputs.timestamps.grouping.repeats import Axis, Heard, Repeats, Rule, distribute
from heimdall.inputs.timestamps.network import Network, plain_name
from heimdall.inputs.timestamps.receptions import APART_NS
from heimdall.inputs.timestamps.resolution import crossing_time_ns
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.time import NANOSECONDS

logger = logging.getLogger(__name__)

SAMPLED_ROWS: Final = 10_000
"""Approximate number of table rows sampled to decide how rows are grouped into transmissions.

This is enough to see a fault that affects one row in a thousand, and takes under a second.
"""


class Grouping:
    """Groups the rows of a table into transmissions when transmission names are reused.

    Attributes:
        receiver_in: extracts a row's receiver cell, or both receiver cells for a time difference.
        rule: the rule by which rows with the same name are split.
        ignores_sources: whether the `source` column has turned out not to identify transmitters.
    """

    def __init__(self, columns: Columns, counter: Counter, network: Network, *, is_synchronised: bool) -> None:
        self._columns, self._counter, self._network, self._is_synchronised = columns, counter, network, is_synchronised
        self._source_at = columns.at.get("source")
        self.receiver_in = itemgetter(*(columns.at[name] for name in columns.receivers))
        self.rule, self.ignores_sources = Rule(), False
        self._crossing_ns = crossing_time_ns(network.by_id, network.by_id)
        self._typical_ns = 0.0
        self._first_ns: dict[Hashable, float] = {}

    @property
    def stamps_start_anew(self) -> bool:
        """Whether the timestamps are relative, for example to a frame or a second, and so give no absolute time."""
        return self._columns.has_pairs or self._typical_ns <= NANOSECONDS

    def learn(self, rows: Iterable[Row]) -> None:
        """Update the typical magnitude of the timestamps from a sample of rows."""
        sizes_ns = [abs(stamp_ns) for _, cells in rows if (stamp_ns := self._stamp_ns(cells)) is not None]
        self._typical_ns = max(self._typical_ns, median_low(sizes_ns or [0.0]))

    def begin(self, rows: Sequence[Row]) -> None:
        """Record each receiver's first timestamp, given the first rows of the table.

        Call this before the `split` method, unless that method will receive the table's rows from the beginning.
        """
        self._heard(rows)

    def choose(self, names: Iterable[Sequence[Row]]) -> None:
        """Choose the grouping rule from a sample. Each element of `names` holds the rows with one transmission name."""
        self.rule = self._repeats().choose([heard for rows in names if (heard := self._heard(rows))])
        if not (self.rule.by_source or self.ignores_sources):
            logger.warning(
                "%s: the column `source` varies within a transmission; using the value in each transmission's first "
                "row",
                self._columns.header.where,
            )
        self.ignores_sources = not self.rule.by_source

    def split(self, rows: list[Row]) -> list[list[Row]]:
        """Split rows with the same name into transmissions. A row without a timestamp joins the nearest one."""
        if self.rule.axis is None and not (self.rule.by_source and self._has_several_sources(rows)):
            return [rows]
        groups = self._repeats().split(self._heard(rows), self.rule)
        if len(groups) <= 1:
            return [rows]
        return distribute(rows, {row.line: number for number, group in enumerate(groups) for row in group})

    def is_mixed(self, rows: Sequence[Row]) -> bool:
        """Return whether a group of rows may still contain more than one transmission."""
        has_repeats = len({self.receiver_in(cells) for _, cells in rows}) < len(rows)
        return (has_repeats or self._has_several_sources(rows)) and self._repeats().is_mixed(self._heard(rows))

    def is_late(self, rows: Sequence[Row], answered: Sequence[Row]) -> bool:
        """Return whether `rows` belong to an already processed transmission, whose earlier rows are in `answered`."""
        heard = self._heard(rows)
        return not heard or self._repeats().is_late(heard, self._heard(answered))

    def _has_several_sources(self, rows: Sequence[Row]) -> bool:
        return self._source_at is not None and len({cells[self._source_at] for _, cells in rows}) > 1

    def _repeats(self) -> Repeats:
        has_pairs, has_time = self._columns.has_pairs, "time" in self._columns.at
        may_run = self._typical_ns > APART_NS and not (has_pairs or self._counter.period)
        axes: dict[Axis, bool] = {"stamp_ns": may_run, "time_ns": has_time, "line": True, "elapsed_ns": may_run}
        return Repeats(
            fewest=FEWEST_RECEIVERS - 1 if has_pairs else FEWEST_RECEIVERS,
            axes=[axis for axis, is_present in axes.items() if is_present],
            stamps_run=may_run and not (has_time and self.stamps_start_anew),
            is_synchronised=self._is_synchronised,
            crossing_ns=self._crossing_ns,
            fits_one_position=self._fits_one_position,
        )

    def _fits_one_position(self, rows: Sequence[Heard]) -> bool:
        listed = self._network.by_id
        stamps_ns = {str(row.receiver): row.stamp_ns for row in rows if row.receiver in listed}
        return fits_one_position([listed[name] for name in stamps_ns], list(stamps_ns.values()))

    def _sources(self, rows: Sequence[Row]) -> list[str]:
        """Return the normalised `source` of each row. An empty cell inherits the value of the previous row."""
        stated = ["" if self._source_at is None else cells[self._source_at].strip() for _, cells in rows]
        plain = {name: plain_name(name) for name in set(stated)}
        sources, last = [], next(filter(None, stated), "")
        for name in stated:
            last = name or last
            sources.append(plain[last])
        return sources

    def _heard(self, rows: Sequence[Row]) -> list[Heard]:
        heard = []
        for row, source in zip(rows, self._sources(rows), strict=True):
            line, cells = row
            if (stamp_ns := self._stamp_ns(cells)) is None:
                continue
            receiver = self.receiver_in(cells)
            if not self._columns.has_pairs and (listed := self._network.find(receiver.strip())):
                receiver, stamp_ns = listed["id"], self._network.true_ns(listed, stamp_ns)
                first_ns = self._first_ns.setdefault(receiver, stamp_ns)
            else:
                first_ns = 0.0
            heard.append(Heard(line, receiver, source, stamp_ns, stamp_ns - first_ns, self._columns.time_ns(row)))
        return heard

    def _stamp_ns(self, cells: list[str]) -> float | None:
        try:
            stamp = self._columns.stamp_in(cells)
        except ValueError:  # It will fail its transmission.
            return None
        return None if stamp is None else float(stamp * self._counter.unit_ns)
