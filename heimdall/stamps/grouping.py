"""Which rows of one name are one transmission: those of one source, at one time."""

from bisect import bisect
from collections.abc import Hashable, Iterable, Sequence
from operator import itemgetter
from statistics import median_low

from heimdall.stamps.columns import Columns, Row
from heimdall.stamps.counters import Counter
from heimdall.stamps.network import Network, plain_name
from heimdall.stamps.receptions import APART_NS, FEWEST_STAMPS
from heimdall.stamps.repeats import Heard, Repeats
from heimdall.wire.time import NANOSECONDS


class Grouping:
    """Groups rows that have a cell for each column.

    Attributes:
        receiver_in: gives the cell of a row's receiver, or those of its pair.
        names_recur: whether a source has used a name more than once.
    """

    def __init__(self, columns: Columns, counter: Counter, network: Network, *, is_synchronised: bool) -> None:
        self._columns, self._counter, self._network, self._is_synchronised = columns, counter, network, is_synchronised
        self._source_at = columns.at.get("source")
        self.receiver_in = itemgetter(*(columns.at[name] for name in columns.receivers))
        self.names_recur = False
        self._typical_ns = 0.0
        self._first_ns: dict[Hashable, float] = {}

    @property
    def stamps_start_anew(self) -> bool:
        """Whether the stamps count within a frame or a second, and so tell no time."""
        return self._columns.has_pairs or self._typical_ns <= NANOSECONDS

    def learn(self, rows: Iterable[Row]) -> None:
        """See from some rows how far the stamps count."""
        sizes_ns = [abs(stamp_ns) for _, cells in rows if (stamp_ns := self._stamp_ns(cells)) is not None]
        self._typical_ns = max(self._typical_ns, median_low(sizes_ns or [0.0]))

    def begin(self, rows: Iterable[Row]) -> None:
        """Note the first row of each receiver, where these are not the first that are split."""
        self._heard(rows)

    def split(self, rows: list[Row]) -> list[list[Row]]:
        """The transmissions among the rows of one name. A row without a source has that of the row before."""
        at = self._source_at
        sources = [cells[at].strip() for _, cells in rows] if at is not None else []
        if len(set(sources) - {""}) <= 1:
            return self._by_time(rows)
        by_source: dict[str, list[Row]] = {}
        source = next(filter(None, sources))
        for row, stated in zip(rows, sources, strict=True):
            source = stated or source
            by_source.setdefault(plain_name(source), []).append(row)
        repeats = self._repeats()
        if sum(len(own) >= repeats.fewest for own in by_source.values()) <= 1 and repeats.are_one(self._heard(rows)):
            return [rows]  # Some rows name the source otherwise.
        return [one for own in by_source.values() for one in self._by_time(own)]

    def is_late(self, rows: Sequence[Row], answered: Sequence[Row]) -> bool:
        """Whether rows belong to an answered transmission of their source and name."""
        heard = self._heard(rows)
        return not heard or self._repeats().is_late(heard, self._heard(answered))

    def _by_time(self, rows: list[Row]) -> list[list[Row]]:
        if not self.names_recur and len({self.receiver_in(cells) for _, cells in rows}) == len(rows):
            return [rows]
        heard = self._heard(rows)
        if not heard or len(groups := self._repeats().split(heard)) == 1:
            return [rows]
        self.names_recur = True
        number_of = {one.line: number for number, group in enumerate(groups) for one in group}
        lines, found = [one.line for one in heard], [list[Row]() for _ in groups]
        for row in rows:
            # A row without a stamp joins the nearest one.
            found[number_of[row[0] if row[0] in number_of else _nearest(lines, row[0])]].append(row)
        return found

    def _repeats(self) -> Repeats:
        has_pairs = self._columns.has_pairs
        is_timed = "time" in self._columns.at and self.stamps_start_anew
        stamps_run = self._typical_ns > APART_NS and not (is_timed or has_pairs or self._counter.period)
        return Repeats(FEWEST_STAMPS - has_pairs, stamps_run, self._is_synchronised)

    def _heard(self, rows: Iterable[Row]) -> list[Heard]:
        heard = []
        for row in rows:
            line, cells = row
            if (stamp_ns := self._stamp_ns(cells)) is None:
                continue
            receiver = self.receiver_in(cells)
            if not self._columns.has_pairs and (listed := self._network.find(receiver.strip())):
                receiver, stamp_ns = listed["id"], self._network.true_ns(listed, stamp_ns)
                first_ns = self._first_ns.setdefault(receiver, stamp_ns)
            else:
                first_ns = 0.0
            heard.append(Heard(line, receiver, stamp_ns, stamp_ns - first_ns, self._columns.time_ns(row)))
        return heard

    def _stamp_ns(self, cells: list[str]) -> float | None:
        try:
            stamp = self._columns.stamp_in(cells)
        except ValueError:  # It will fail its transmission.
            return None
        return None if stamp is None else float(stamp * self._counter.unit_ns)


def _nearest(ascending: Sequence[int], line: int) -> int:
    after = bisect(ascending, line)
    return min(ascending[max(after - 1, 0) : after + 1], key=lambda one: abs(one - line))
