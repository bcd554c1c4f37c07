"""The columns of a table of arrivals, which docs/arrivals.md describes, and those that describe the transmitter."""

import logging
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from operator import itemgetter
from typing import Final, NamedTuple

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.geo.local_frame import LocalFrame
from heimdall.stamps.counters import NO_VALUE, STAMP_COLUMNS, Exact, are_hexadecimal, parse_stamp
from heimdall.stamps.dates import read_time
from heimdall.text.tables import Header, TableRow
from heimdall.wire.geo import Point
from heimdall.wire.text import printable
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

Row = tuple[int, list[str]]
"""The number of a row's line, and its cells as they are written: at least one for each column."""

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
_STRAY_SHARE: Final = 0.2
"""A column that is faulty in more transmissions than this holds something else. Chosen well above typing errors."""
_KNOWN_HEIGHTS: Final = 2048
"""Aircraft report their height in steps of 25 ft, so up to 50,000 ft there are no more."""


class Described(NamedTuple):
    """What the rows of a transmission say about its transmitter, and why some of their cells were ignored."""

    transmitter: Transmitter | None
    place: Point | None = None
    fault: str | None = None


class Columns:
    """Where a table has which values.

    Args:
        lines: of the table; they are taken up to its header.
        where: the file, for messages.
        frame: of receivers in local metres.
        transmitter: what is stated beside the table.
        height_sigma_m: of the table's heights; default: that of `transmitter`.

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
        """Field → index of its cell."""
        self.stamp, self._height = self._first_of(STAMP_COLUMNS), self._first_of(_HEIGHTS)
        self.name = next(name for name in _NAMES if name in self.at)
        self.has_pairs = self.stamp.startswith("difference")
        self.receivers = [self._first_of(("receiver", "serial")), *["other_receiver"] * self.has_pairs]
        """The fields that name a row's receiver, or its pair."""
        self._stamp_at, self._is_hexadecimal = self.at[self.stamp], False
        if self.has_pairs and "other_receiver" not in self.at:
            raise CaptureError(f"{where}: {self.stamp} needs the column other_receiver, whose arrival it subtracts")
        self._frame, self._axes = frame, ("x_m", "y_m") if frame else ("latitude", "longitude")
        unused = STAMP_COLUMNS.keys() - {self.stamp}  # Their units must not be checked.
        self.header = replace(self.header, fields=[None if name in unused else name for name in self.header.fields])
        self._share()
        self._reads_times = True
        self._stated = Described(transmitter)
        self._with_height = transmitter.model_dump() if transmitter else {}
        self._with_height["height_sigma_m"] = height_sigma_m or self._with_height.get("height_sigma_m")
        self._at_height = lru_cache(_KNOWN_HEIGHTS)(self._transmitter)

    def judge_small_units(self, transmissions: Sequence[Sequence[Row]]) -> None:
        """Stop reading places and heights in cm or mm, if these rows show that they are not the transmitter's."""
        while small := [name for name in self._shared if name in self.header.units]:
            heights = [name for name in self._shared if name == self._height]
            if self._height in small and self._are_often_faulty(transmissions, heights):
                ignored = heights
            elif small != heights and self._are_often_faulty(transmissions, self._shared):
                ignored = [name for name in small if name != self._height]
            else:
                return
            written = ", ".join(printable(self.header.written[self.at.pop(name)]) for name in ignored)
            logger.warning("%s: columns ignored: %s; they do not describe the transmitter", self.header.where, written)
            if ignored == heights:
                self._height = self._first_of(_HEIGHTS)
            self._share()

    def judge_altitude(self, transmissions: Iterable[Sequence[Row]]) -> None:
        """Stop reading a column `altitude` if a height is stated, or if these rows show that it is the receivers'."""
        if self._height != "altitude_m":
            return
        if self._with_height.get("height_m") is not None:
            why = "a height is stated"
        elif any(map(self._is_no_height, transmissions)):
            why = "it does not hold one height of the transmitter for each transmission"
        else:
            return
        logger.warning("%s: the column altitude is ignored: %s", self.header.where, why)
        self._height = ""
        self._share()

    def judge_base(self, rows: Sequence[Row]) -> None:
        """Read ticks as hexadecimal from now on, if these rows show that they are."""
        if self.stamp.endswith("ticks") and not self._is_hexadecimal:
            self._is_hexadecimal = are_hexadecimal([cells[self._stamp_at] for _, cells in rows])

    def stamp_in(self, cells: list[str]) -> Exact | None:
        """A row's stamp or difference, as `parse_stamp`."""
        return parse_stamp(
            cells[self._stamp_at], self.stamp, self.header.delimiter, is_hexadecimal=self._is_hexadecimal
        )

    def where(self, line: int) -> str:
        """File and line, for messages."""
        return f"{self.header.where}: line {line}"

    def numbers(self, row: Row, names: Sequence[str]) -> dict[str, float]:
        """The numbers in these fields of a row, as `TableRow.numbers`."""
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
        """The transmitter of a transmission; any of its rows may state a value.

        Raises:
            CaptureError: a value is not valid, or the rows disagree.
        """
        try:
            return self._described(rows, self._shared)
        except CaptureError as error:
            # Tables have been valid with anything in columns of cm or mm, so these never fail a transmission.
            in_metres = [name for name in self._shared if name not in self.header.units]
            return self._described(rows, in_metres)._replace(fault=str(error))

    def _are_often_faulty(self, transmissions: Sequence[Sequence[Row]], names: Sequence[str]) -> bool:
        faulty = 0
        for rows in transmissions:
            try:
                self._described(rows, names)
            except CaptureError:
                faulty += 1
        return faulty > max(1, _STRAY_SHARE * len(transmissions))

    def _described(self, rows: Sequence[Row], names: Sequence[str]) -> Described:
        if self._shared_cells is None:
            return self._stated
        shared, first = self.numbers(rows[0], names), self._shared_cells(rows[0][1])
        for row in rows:
            if self._shared_cells(row[1]) != first:
                self._add(shared, row, names)
        try:
            height_m = shared.pop(self._height, None)
            transmitter = self._stated.transmitter if height_m is None else self._at_height(height_m)
            return Described(transmitter, self._place(shared, height_m, rows[0][0]) if shared else None)
        except ValidationError as error:
            raise CaptureError(f"{self.where(rows[0][0])}: {explain(error)}") from None

    def source(self, rows: Sequence[Row]) -> str | None:
        """The name of a transmission's transmitter, from the first row that has one."""
        if (at := self.at.get("source")) is None:
            return None
        return next((printable(name) for _, cells in rows if (name := cells[at].strip())), None)

    def time_ns(self, row: Row) -> int | None:
        """A row's `time`: a date, or seconds from any origin. None if it has none that can be read."""
        line, cells = row
        if (at := self.at.get("time")) is None or (cell := cells[at].strip()).lower() in NO_VALUE:
            return None
        if (time_ns := read_time(cell, self.header.delimiter)) is None and self._reads_times:
            self._reads_times = False
            logger.warning(
                "%s: time: %r is neither seconds nor a date such as 2026-03-04T12:00:00Z; such times are ignored",
                self.where(line),
                printable(cell[:40]),
            )
        return time_ns

    def _share(self) -> None:
        """Find the cells that all rows of a transmission share."""
        self._shared = [name for name in (self._height, *self._axes) if name in self.at]
        self._shared_cells = itemgetter(*(self.at[name] for name in self._shared)) if self._shared else None

    def _is_no_height(self, rows: Sequence[Row]) -> bool:
        at = self.at[self._height]
        differing = {cells[at]: (line, cells) for line, cells in rows}.values()
        try:
            heights_m = {one for row in differing for one in self.numbers(row, [self._height]).values()}
            return len(list(map(self._at_height, heights_m))) > 1
        except (CaptureError, ValidationError):
            return True

    def _first_of(self, names: Iterable[str]) -> str:
        """Of columns that say the same, the first that the table has; empty if it has none."""
        used, *unused = [name for name in names if name in self.at] or [""]
        if unused:
            logger.info("%s: columns ignored: %s", self.header.where, ", ".join(unused))
        return used

    def _add(self, shared: dict[str, float], row: Row, names: Sequence[str]) -> None:
        for name, number in self.numbers(row, names).items():
            if shared.setdefault(name, number) != number:
                raise CaptureError(
                    f"{self.where(row[0])}: {name} is {number:g}, but {shared[name]:g} in an earlier row; "
                    "it describes the transmitter, not the receiver"
                )

    def _transmitter(self, height_m: float) -> Transmitter:
        return Transmitter.model_validate(self._with_height | {"height_m": height_m})

    def _place(self, shared: dict[str, float], height_m: float | None, line: int) -> Point:
        if len(shared) < len(self._axes):
            raise CaptureError(f"{self.where(line)}: a known place needs both {' and '.join(self._axes)}")
        first, second = (shared[name] for name in self._axes)
        latitude, longitude = self._frame.degrees(first, second) if self._frame else (first, second)
        return Point(coordinates=(longitude, latitude) if height_m is None else (longitude, latitude, height_m))
