"""Identify and parse the columns of a table of arrival times. docs/arrivals.md describes the format."""

import logging
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from operator import itemgetter
from typing import Final, NamedTuple

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.inputs.text.tables import Header, TableRow, with_plain_spaces
from heimdall.inputs.timestamps.counters import NO_VALUE, STAMP_COLUMNS, Exact, are_hexadecimal, parse_stamp
from heimdall.inputs.timestamps.dates import read_time
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.geo import Point
from heimdall.wire.text import printable
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

Row = tuple[int, list[str]]
"""A table row: its line number and its unparsed cells. There is at least one cell for each column."""

_MOST_SPELLINGS: Final = 50_000
"""Number of sources whose spelling is remembered, so that an endless stream needs bounded memory."""
_NEEDED: Final = ("transmission", "receiver", "arrival_ns")
_NAMES: Final = ("transmission", "sequence", "time")
_HEIGHTS: Final = ("height_m", "altitude_m", "z_m")
_COLUMNS: Final = {
    **{name: name for name in (*_NEEDED, *STAMP_COLUMNS, "arrival_sigma_ns", "source", "height_m")},
    **{name.replace("difference", "tdoa"): name for name in STAMP_COLUMNS if name.startswith("difference")},
    **dict.fromkeys(("other_receiver", "reference_receiver", "reference"), "other_receiver"),
    **dict.fromkeys(("sequence", "sequence_number", "seq"), "sequence"),
    **dict.fromkeys(("time", "time_s", "timestamp"), "time"),
    "serial": "serial",
    **dict.fromkeys(("altitude", "alt", "altitude_m", "alt_m"), "altitude_m"),
    **dict.fromkeys(("latitude", "lat"), "latitude"),
    **dict.fromkeys(("longitude", "lon"), "longitude"),
}
_LOCAL_COLUMNS: Final = {name: name for name in ("x_m", "y_m", "z_m")}
_PLAIN_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?", re.ASCII)
_DISTINCT: Final = 3
"""Number of values in one transmission's rows that an odd cell cannot explain. So many transmissions show it too."""
_JUDGED: Final = 1000
"""Number of transmissions after which it is settled whether a stream's column describes the receivers."""
_KNOWN_HEIGHTS: Final = 2048
"""Size of the cache of transmitter heights. It covers aircraft altitudes in steps of 25 ft up to 50,000 ft."""


class Described(NamedTuple):
    """The transmitter's properties and known position, as given in a transmission's rows."""

    transmitter: Transmitter | None
    place: Point | None = None


class Columns:
    """The column layout of a table of arrivals, with methods that parse its cells.

    Args:
        lines: the table's lines, which are consumed up to and including the header.
        where: the file's name, for messages.
        frame: the receivers' local coordinate frame, if they have one.
        transmitter: transmitter properties that the user specified outside the table.
        height_sigma_m: the standard deviation of the table's heights. The default comes from `transmitter`.

    Raises:
        CaptureError: there is no header.
    """

    def __init__(
        self,
        lines: Iterable[str],
        where: str,
        frame: LocalFrame | None,
        transmitter: Transmitter | None,
        height_sigma_m: float | None,
    ) -> None:
        self.header = Header.find(lines, where, _COLUMNS | (_LOCAL_COLUMNS if frame else {}), _NEEDED)
        self.at = {name: index for index, name in enumerate(self.header.fields) if name}
        """Maps each field name to its column index."""
        self.stamp, self._height = self._first_of(STAMP_COLUMNS), self._first_of(_HEIGHTS)
        self.name = next(name for name in _NAMES if name in self.at)
        self.has_pairs = self.stamp.startswith("difference")
        self.receivers = [self._first_of(("receiver", "serial"))]
        """The fields that identify a row's receiver, or both receivers if the table holds time differences."""
        if self.has_pairs:
            self.receivers.append("other_receiver")
        self._spellings: dict[str, str] = {}
        self._stamp_at, self._is_hexadecimal = self.at[self.stamp], False
        if self.has_pairs and "other_receiver" not in self.at:
            raise CaptureError(
                f"{where}: {self.stamp} is a difference between two receivers: add the column other_receiver, which "
                "names the receiver whose time of arrival is subtracted"
            )
        self._frame, self._axes = frame, ("x_m", "y_m") if frame else ("latitude", "longitude")
        unused = STAMP_COLUMNS.keys() - {self.stamp}  # Their units must not be checked.
        self.header = replace(self.header, fields=[None if name in unused else name for name in self.header.fields])
        self._select_shared_columns()
        self._reads_times = True
        self._tallies: defaultdict[str, Counter[int]] = defaultdict(Counter)
        """For a column, the numbers of transmissions in which it has one value, two, and more."""
        self._stated = Described(transmitter)
        self._with_height = transmitter.model_dump() if transmitter else {}
        self._with_height["height_sigma_m"] = height_sigma_m or self._with_height.get("height_sigma_m")
        self._at_height = lru_cache(_KNOWN_HEIGHTS)(self._transmitter)

    def judge_positions(self, transmissions: Iterable[Sequence[Row]]) -> None:
        """Ignore the position columns if they repeat each row's receiver, as many logs do.

        The third coordinate goes with them, even if it is equal in all rows, as for anchors on one ceiling.
        """
        if not (self.at.keys() >= set(self._axes) and self._are_of_receivers(self._axes, transmissions)):
            return
        ignored = [self.at.pop(name) for name in (*self._axes, "z_m", "altitude_m") if name in self.at]
        written = ", ".join(printable(self.header.written[index]) for index in ignored)
        logger.info("%s: the columns %s are ignored: they give the receivers' positions", self.header.where, written)
        self._height = self._height if self._height in self.at else ""
        self._select_shared_columns()

    def judge_altitude(self, transmissions: Iterable[Sequence[Row]]) -> None:
        """Ignore the `altitude` column if the user specified a height, or if it gives the receivers' altitudes."""
        if self._height != "altitude_m":
            return
        if self._with_height.get("height_m") is not None:
            why = "the transmitter's height was given as an option"
        elif self._are_of_receivers([self._height], transmissions):
            why = "it differs between the receivers of most transmissions, so it is not the transmitter's height"
        else:
            return
        logger.warning("%s: the column altitude is ignored: %s", self.header.where, why)
        self._height = ""
        self._select_shared_columns()

    def judge_base(self, rows: Sequence[Row]) -> None:
        """Switch to parsing tick counts as hexadecimal if most of these rows require it."""
        if self.stamp.endswith("ticks") and not self._is_hexadecimal:
            self._is_hexadecimal = are_hexadecimal([cells[self._stamp_at] for _, cells in rows])

    def stamp_in(self, cells: list[str]) -> Exact | None:
        """Parse a row's timestamp or time difference. Return None if the cell is empty."""
        return parse_stamp(
            cells[self._stamp_at], self.stamp, self.header.delimiter, is_hexadecimal=self._is_hexadecimal
        )

    def where(self, line: int) -> str:
        """Format the file name and a line number for messages."""
        return f"{self.header.where}: line {line}"

    def numbers(self, row: Row, names: Sequence[str]) -> dict[str, float]:
        """Parse the named fields of a row as numbers, omitting empty cells."""
        line, cells = row
        numbers = {}
        for name in names:
            cell = cells[self.at[name]]
            if self.header.delimiter == ";" or self.header.units or not _PLAIN_NUMBER.fullmatch(cell):
                written = {name: cells[self.at[name]].strip() for name in names}
                filled = {name: cell for name, cell in written.items() if cell.lower() not in NO_VALUE}
                return TableRow(self.where(line), filled, self.header.delimiter, self.header.units).numbers(names)
            numbers[name] = float(cell)
        return numbers

    def described(self, rows: Sequence[Row]) -> Described:
        """Return the transmitter's height and known position. Any row of the transmission may supply each value.

        Raises:
            CaptureError: a value is not valid, or the rows disagree.
        """
        if self._shared_cells is None:
            return self._stated
        shared, first = self.numbers(rows[0], self._shared), self._shared_cells(rows[0][1])
        for row in rows:
            if self._shared_cells(row[1]) != first:
                self._add(shared, row)
        try:
            height_m = shared.pop(self._height, None)
            transmitter = self._stated.transmitter if height_m is None else self._at_height(height_m)
            return Described(transmitter, self._place(shared, height_m, rows[0][0]) if shared else None)
        except ValidationError as error:
            raise CaptureError(f"{self.where(rows[0][0])}: {explain(error)}") from None

    def source(self, rows: Sequence[Row]) -> str | None:
        """Return the transmitter's name from the first row with a `source` cell, or None.

        Names that differ only in their kind of spaces mean one source, which keeps its first spelling.
        """
        if (at := self.at.get("source")) is None:
            return None
        if len(self._spellings) > _MOST_SPELLINGS:
            self._spellings.clear()
        for _, cells in rows:
            if plain := with_plain_spaces(name := cells[at].strip()):
                return self._spellings.setdefault(plain, printable(name))
        return None

    def time_ns(self, row: Row) -> int | None:
        """Parse a row's `time` cell, a date or a number of seconds, into nanoseconds. Return None if it is unusable."""
        line, cells = row
        if "time" not in self.at:
            return None
        cell = cells[self.at["time"]].strip()
        if cell.lower() in NO_VALUE:
            return None
        time_ns = read_time(cell, self.header.delimiter)
        if time_ns is None and self._reads_times:
            self._reads_times = False
            logger.warning(
                "%s: the time %r is neither a number of seconds nor a plausible date such as 2026-03-04T12:00:00Z; "
                "such times are ignored",
                self.where(line),
                printable(cell[:40]),
            )
        return time_ns

    def _select_shared_columns(self) -> None:
        """Select the columns that describe the transmitter, and so must agree in all rows of a transmission."""
        self._shared = [name for name in (self._height, *self._axes) if name in self.at]
        self._shared_cells = itemgetter(*(self.at[name] for name in self._shared)) if self._shared else None

    def _are_of_receivers(self, names: Sequence[str], transmissions: Iterable[Sequence[Row]]) -> bool:
        """Return whether these columns differ between the rows of most transmissions that have been seen so far.

        An odd cell must not decide that, even if its transmission is the first of a stream.
        """
        tally, at = self._tallies[names[0]], [self.at[name] for name in names]
        for rows in transmissions if tally.total() < _JUDGED else ():
            stated = ([cells[index].strip().lower() for index in at] for _, cells in rows)
            values = [tuple(cells) for cells in stated if not NO_VALUE.issuperset(cells)]
            if len(values) > 1:
                tally[min(len(set(values)), _DISTINCT)] += 1
        is_clear = tally[_DISTINCT] or tally.total() >= _DISTINCT
        return bool(is_clear) and 2 * tally[1] < tally.total()

    def _first_of(self, names: Iterable[str]) -> str:
        """Return the first of these equivalent columns that the table has, or an empty string."""
        used, *unused = [name for name in names if name in self.at] or [""]
        if unused:
            logger.info("%s: columns ignored: %s", self.header.where, ", ".join(unused))
        return used

    def _add(self, shared: dict[str, float], row: Row) -> None:
        for name, number in self.numbers(row, self._shared).items():
            if shared.setdefault(name, number) != number:
                raise CaptureError(
                    f"{self.where(row[0])}: {name} is {number:g}, but {shared[name]:g} in an earlier row of the same "
                    "transmission; this column describes the transmitter, so the rows must agree"
                )

    def _transmitter(self, height_m: float) -> Transmitter:
        return Transmitter.model_validate(self._with_height | {"height_m": height_m})

    def _place(self, shared: dict[str, float], height_m: float | None, line: int) -> Point:
        if len(shared) < len(self._axes):
            raise CaptureError(f"{self.where(line)}: a known position needs both {' and '.join(self._axes)}")
        first, second = (shared[name] for name in self._axes)
        latitude, longitude = self._frame.degrees(first, second) if self._frame else (first, second)
        return Point(coordinates=(longitude, latitude) if height_m is None else (longitude, latitude, height_m))
