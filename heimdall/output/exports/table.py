"""Fixes and errors as CSV (RFC 4180), for spreadsheets, pandas and QGIS."""

import csv
import io
from collections.abc import Sequence
from typing import Final

from heimdall.output.entries import Entry, Found
from heimdall.output.exports.export import Export
from heimdall.output.rows import (
    COLUMNS,
    LOCAL_COLUMNS,
    LOCAL_SECOND_COLUMNS,
    LOCAL_TRACK_COLUMNS,
    TRACK_COLUMNS,
    Row,
    row,
)
from heimdall.wire.result import Cell
from heimdall.wire.text import printable

_FORMULA_STARTS: Final = ("=", "+", "-", "@")
_LAST: Final = ("speed_sigma_m_s", "first_heard", "last_heard", "distance_to_")
"""Prefixes of the columns that come last, after those of the local coordinates and the track."""
_MOST_HELD: Final = 1000
"""Maximum number of error rows to buffer while waiting for the first fix, which determines the columns."""


class CsvTable(Export):
    """Writes a CSV table with a header, and one row per fix or error."""

    _columns: Sequence[str] = ()
    _held: Sequence[Row] = ()

    def add(self, entries: Sequence[Entry]) -> None:
        """Write the next rows."""
        self._held = [*self._held, *map(row, entries)]
        if self._columns or len(self._held) > _MOST_HELD or any(isinstance(entry, Found) for entry in entries):
            self.end()

    def end(self) -> None:
        """Write the buffered rows, preceded by the header if it has not been written yet."""
        text = io.StringIO()
        writer = csv.writer(text)
        if not self._columns:
            self._columns = self._header()
            if self._options.begins_file:  # Without the mark, Excel reads UTF-8 as the system's code page.
                text.write("\N{BYTE ORDER MARK}")
            writer.writerow(self._columns)
        writer.writerows([_cell(cells.get(column)) for column in self._columns] for cells in self._held)
        self._held = ()
        self._write(text.getvalue().encode())

    def _header(self) -> list[str]:
        columns = dict.fromkeys([*COLUMNS, *(column for cells in self._held for column in cells)])
        if LOCAL_COLUMNS[0] in columns:
            columns |= dict.fromkeys(LOCAL_SECOND_COLUMNS)
        if self._options.tracks:
            columns |= dict.fromkeys(LOCAL_TRACK_COLUMNS if LOCAL_COLUMNS[0] in columns else TRACK_COLUMNS)
        return sorted(columns, key=lambda column: column.startswith(_LAST))


def _cell(value: Cell) -> Cell:
    """Sanitise a cell, prefixing an apostrophe to text that a spreadsheet would run as a formula."""
    if not (value and isinstance(value, str)):
        return value
    text = printable(value)
    return f"'{text}" if text.lstrip().startswith(_FORMULA_STARTS) else text
