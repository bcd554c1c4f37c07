"""Read CSV tables as spreadsheets save them: any usual delimiter, decimal commas, a byte order mark, title rows."""

import csv
import io
import logging
import re
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.documents import decode_text, read_bytes
from heimdall.files.sidecars import is_file
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)

_DELIMITERS: Final = ",;\t|"
_HEADER_WITHIN: Final = 20
"""Rows searched for the header; a title may stand above it."""
_BETWEEN_WORDS: Final = re.compile(r"[\W_]+")
_NUMBER: Final = re.compile(r"[+-]?(?:\d+(?:[.,]\d*)?|[.,]\d+)(?:[eE][+-]?\d+)?", re.ASCII)
_THOUSANDS: Final = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}", re.ASCII)
_GROUPING_SPACE: Final = re.compile(r"(?<=\d)\s(?=\d{3}(?!\d))")
_PIPES: Final[dict[Path, bytes]] = {}
"""A pipe can be read only once, but a table may have several readers."""
_DEGREES: Final = ("latitude", "longitude")
_WORKBOOK: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")


@dataclass(frozen=True, slots=True)
class TableRow:
    """A row of a table.

    Attributes:
        where: file and line, for messages.
        cells: the text of each field; empty cells are absent.
        delimiter: of the table.
    """

    where: str
    cells: Mapping[str, str]
    delimiter: str = ","

    def require(self, fields: Iterable[str]) -> None:
        """Raise CaptureError if one of the fields is empty."""
        if missing := [field for field in fields if field not in self.cells]:
            raise CaptureError(f"{self.where}: no {' and no '.join(missing)}")

    def numbers(self, fields: Iterable[str]) -> dict[str, float]:
        """The numbers in those of the fields that are not empty, written with a decimal point or a decimal comma.

        Raises:
            CaptureError: a cell is not a number, or its point or comma may separate thousands.
        """
        cells = {field: self.cells[field] for field in fields if field in self.cells}
        if all(any(mark in cell for cell in cells.values()) for mark in ",."):
            raise CaptureError(
                f"{self.where}: some numbers have a comma, others a point: write 1234.5, without separators"
            )
        mark, name = (".", "point") if self.delimiter == ";" else (",", "comma")
        marked = {field: cell for field, cell in cells.items() if mark in cell}
        # Degrees have no thousands, so their mark shows what the others mean.
        if marked and marked.keys().isdisjoint(_DEGREES) and all(map(_THOUSANDS.fullmatch, marked.values())):
            field, cell = next(iter(marked.items()))
            raise CaptureError(
                f"{self.where}: {field}: the {name} in {cell} may separate thousands or decimals: "
                "write it without separators, or with another number of decimals"
            )
        return {field: _number(cell, field, self.where) for field, cell in cells.items()}


def read_text(path: Path, where: str) -> str:
    """Read a table's file.

    Raises:
        CaptureError: it is unreadable, a workbook, or not Unicode.
    """
    data = _PIPES[path] if path in _PIPES else read_bytes(path, where)
    if not is_file(path):
        _PIPES[path] = data
    if data.startswith(_WORKBOOK):
        raise CaptureError(f"{where}: a workbook: save its sheet as CSV UTF-8")
    return unicodedata.normalize("NFC", decode_text(data, where))


def read_table(text: str, where: str, columns: Mapping[str, str], needed: Sequence[str]) -> Iterator[TableRow]:
    """Yield the rows that are not empty. Columns that are not used are logged.

    Args:
        text: the table; see `read_text`.
        where: the file, for messages.
        columns: accepted column name → field. Capitals and punctuation do not matter: `Altitude (m)` is `altitude_m`.
            A second column of a field gives the field `<field>_2`.
        needed: fields that the header must have.

    Raises:
        CaptureError: there is no such header, or a row has more cells than the header.
    """
    above, header, delimiter = _header(text, where, columns, needed)
    fields = _fields(header, columns)
    ignored = [printable(cell.strip()[:32]) for cell, field in zip(header, fields, strict=True) if not field]
    if any(ignored):  # One could be `altitude (ft)`.
        logger.info("%s: columns ignored: %s", where, ", ".join(filter(None, ignored)))
    width = max(index for index, cell in enumerate(header, 1) if cell.strip())
    reader = csv.reader(islice(_lines(text), above, None), delimiter=delimiter, skipinitialspace=True)
    for written in _parsed(reader, where):
        line, cells = f"{where}: line {above + reader.line_num}", [cell.strip() for cell in written]
        if any(cells[width:]):
            cause = "decimal commas: write 45.04" if delimiter == "," else f"a {delimiter!r} in a cell: quote it"
            count = max(index for index, cell in enumerate(cells, 1) if cell)
            raise CaptureError(f"{line}: the row has {count} cells for {width} columns, probably {cause}")
        row = {field: cell for field, cell in zip(fields, cells, strict=False) if field and cell}
        if row and written != header:
            yield TableRow(line, row, delimiter)


def _lines(text: str) -> Iterator[str]:
    return io.StringIO(text, newline="")


def _header(text: str, where: str, columns: Mapping[str, str], needed: Sequence[str]) -> tuple[int, list[str], str]:
    """Find the header: its line number, its cells, and the delimiter."""
    nearest: Collection[str | None] = ()
    for number, line in enumerate(islice(_lines(text), _HEADER_WITHIN), 1):
        for delimiter in _DELIMITERS:
            cells = next(_parsed(csv.reader([line], delimiter=delimiter, skipinitialspace=True), where), [])
            found = set(needed).intersection(_fields(cells, columns))
            if len(found) == len(needed):
                return number, cells, delimiter
            nearest = max(nearest, found, key=len)
    missing = f"; it has no {' and no '.join(one for one in needed if one not in nearest)}" if nearest else ""
    names = f"{', '.join(needed[:-1])} and {needed[-1]}" if needed[1:] else needed[0]
    raise CaptureError(f"{where}: it must be a table (CSV) whose header names the columns {names}{missing}")


def _fields(header: Sequence[str], columns: Mapping[str, str]) -> list[str | None]:
    named = [columns.get(_BETWEEN_WORDS.sub("_", cell.lower()).strip("_")) for cell in header]
    seen: dict[str | None, int] = {}
    fields: list[str | None] = []
    for field in named:
        seen[field] = seen.get(field, 0) + 1
        fields.append(field if field is None or seen[field] == 1 else f"{field}_{seen[field]}")
    return fields


def _parsed(reader: Iterable[list[str]], where: str) -> Iterator[list[str]]:
    try:
        yield from reader
    except csv.Error as error:
        raise CaptureError(f"{where}: not a valid table: {error}") from None


def _number(cell: str, field: str, where: str) -> float:
    text = cell.replace("\N{MINUS SIGN}", "-").removesuffix(field.rpartition("_")[2])  # Its unit.
    text = _GROUPING_SPACE.sub("", text.removesuffix("°").rstrip())
    if _NUMBER.fullmatch(text) is None:
        raise CaptureError(f"{where}: {field}: {printable(cell[:32])!r} is not a decimal number such as 45.044")
    return float(text.replace(",", "."))
