"""Read CSV tables as spreadsheets save them: any usual delimiter, decimal commas, a byte order mark, title rows."""

import csv
import io
import logging
import re
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from heimdall.errors import CaptureError
from heimdall.infra.decoding import decode_text
from heimdall.numerics.geo.degrees import Axis, parse_degrees
from heimdall.wire.text import printable

if TYPE_CHECKING:
    from _csv import Reader

logger = logging.getLogger(__name__)

MAX_TABLE_BYTES: Final = 256 << 20
"""Maximum size of a CSV file. Tables are held in memory, and a file of this size needs less than 4 GB."""
_DELIMITERS: Final = ",;\t|"
HEADER_WITHIN: Final = 20
"""Number of lines that are searched for the header, since title rows may precede it."""
_BETWEEN_WORDS: Final = re.compile(r"[\W_]+")
_OTHER_LENGTH: Final = re.compile(r"_(cm|mm|km|ft)$")
_NUMBER: Final = re.compile(r"[+-]?(?:\d+(?:[.,]\d*)?|[.,]\d+)(?:[eE][+-]?\d+)?", re.ASCII)
_THOUSANDS: Final = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}", re.ASCII)
_GROUPING_SPACE: Final = re.compile(r"(?<=\d)\s(?=\d{3}(?!\d))")
_OTHER_SPACE: Final = re.compile(r"[\u00a0\u2000-\u200a\u202f\u205f\u3000]")
_INVISIBLE: Final = re.compile(r"[\u00ad\u200b\u200e\u200f\u2060\ufeff]")
"""Matches the soft hyphen, and the spaces and direction marks without a width, which copying leaves behind."""
_DEGREES: Final[tuple[Axis, Axis]] = ("latitude", "longitude")
_WORKBOOK: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_COMPRESSED: Final = (b"\x1f\x8b", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd")
"""The first bytes of gzip, xz and Zstandard."""
_PIECE: Final = 1 << 20
"""The chunk size, in bytes or characters, for reading and splitting a table."""
_MICRO: Final = "\N{MICRO SIGN}".casefold()
_UNITS: Final = {
    **{unit: unit for unit in ("m", "km", "cm", "mm", "ft", "rad", "s", "ms", "us", "ns", "ps", "ticks", "ppm", "dbm")},
    **dict.fromkeys(("metre", "metres", "meter", "meters"), "m"),
    **dict.fromkeys(("deg", "degree", "degrees", "°", "°n", "°e", "degrees_north", "degrees_east"), "deg"),
    "feet": "ft",
    f"{_MICRO}s": "us",
    "°w": "°W",
    "°s": "°S",
}
"""Maps the lower-case spellings that a table's units row may contain to canonical unit names."""
_SUBSTITUTES: Final = {
    "name": ("name_callsign", "name_serial"),
    "latitude": ("locator", "y_m"),
    "longitude": ("locator", "x_m"),
    "transmission": ("sequence", "time"),
    "receiver": ("serial",),
    "arrival_ns": (
        *(f"arrival_{unit}" for unit in ("us", "s", "ticks")),
        *(f"difference_{unit}" for unit in ("ns", "us", "s", "ticks", "m")),
    ),
}
"""Maps each required table column to the columns that are accepted in its place."""
_PER_METRE: Final = {"m": 1, "cm": 100, "mm": 1000, "km": 0.001, "ft": 1 / 0.3048}
"""The accepted length units, each with its number of units per metre."""
_DECISIVE: Final = {
    **{name: f"{name}_m" for name in ("altitude", "elevation", "height")},
    **{name: f"{name}_ns" for name in ("time_error", "time_sigma", "arrival_sigma", "clock_offset")},
}
"""The quantities that move a fix, each with the name of the column that states it."""
_RULE: Final = re.compile(r":?(-{2,}|={2,}):?")
"""Matches a cell of the line that underlines a header."""
_FENCE: Final = "```"
"""A Markdown code fence, which is skipped in case the table was copied from documentation."""
_LONGEST_CELL: Final = 16 << 20
"""Maximum length of a CSV cell. It is large because a receiver's whole clock calibration is stored in one cell."""

csv.field_size_limit(max(csv.field_size_limit(), _LONGEST_CELL))  # The module has only this global setting.


@dataclass(frozen=True, slots=True)
class TableRow:
    """A row of a table.

    Attributes:
        where: file and line, for messages.
        cells: the text of each field; empty cells are absent.
        units: the unit, such as `cm`, of each length field whose column is not in metres.
        columns: every column's field, if it has one, and its cell.
    """

    where: str
    cells: Mapping[str, str]
    delimiter: str
    units: Mapping[str, str]
    columns: Sequence[tuple[str | None, str]] = ()

    def require(self, fields: Iterable[str]) -> None:
        """Raise CaptureError if one of the fields is empty."""
        if missing := [field for field in fields if field not in self.cells]:
            raise CaptureError(f"{self.where}: no {' and no '.join(missing)}")

    def numbers(self, fields: Iterable[str]) -> dict[str, float]:
        """Parse the given fields as numbers with a decimal point or comma. Empty fields are omitted.

        Raises:
            CaptureError: a cell is not a number, or its point or comma may separate thousands.
        """
        cells = {field: self.cells[field] for field in fields if field in self.cells}
        if all(any(mark in cell for cell in cells.values()) for mark in ",."):
            raise CaptureError(
                f"{self.where}: some numbers contain a comma and others a point: write them all like 1234.5, without "
                "thousands separators"
            )
        mark, name = (".", "point") if self.delimiter == ";" else (",", "comma")
        marked = {field: cell for field, cell in cells.items() if mark in cell}
        # Degrees have no thousands, so their mark shows what the others mean.
        if marked and marked.keys().isdisjoint(_DEGREES) and all(map(_THOUSANDS.fullmatch, marked.values())):
            field, cell = next(iter(marked.items()))
            raise CaptureError(
                f"{self.where}: {field}: it is unclear whether the {name} in {cell} marks thousands or decimals. For "
                "thousands, remove the mark; for decimals, append a 0 to the number"
            )
        return {field: _number(cell, field, self.units.get(field), self.where) for field, cell in cells.items()}


@dataclass(frozen=True, slots=True)
class Header:
    """A table's header, which maps the cells of each row to fields.

    Attributes:
        where: the file's name, for messages.
        line: the header's line number, starting at 1.
        written: the header's cells as they appear in the file.
        fields: the field of each column up to the last named one, or None for an unused column.
        units: see `TableRow`.
    """

    where: str
    line: int
    written: list[str]
    fields: list[str | None]
    delimiter: str
    units: Mapping[str, str]

    @classmethod
    def find(cls, lines: Iterable[str], where: str, columns: Mapping[str, str], needed: Sequence[str]) -> Self:
        """Consume lines until the header is found, and log unused columns. See `read_table` for the arguments.

        Raises:
            CaptureError: there is no such header.
        """
        nearest: Collection[str] = ()
        hint = ""
        for number, line in enumerate(islice(lines, HEADER_WITHIN), 1):
            for delimiter in _DELIMITERS:
                cells = _cells(line, delimiter, where)
                fields = _fields(cells, columns)
                found = [field for field in needed if not {field, *_SUBSTITUTES.get(field, ())}.isdisjoint(fields)]
                if len(found) == len(needed):
                    _refuse_unread(cells, fields, columns, where)
                    _log_ignored(cells, fields, columns, where)
                    width = max(index for index, cell in enumerate(cells, 1) if cell.strip())
                    return cls(where, number, cells, fields[:width], delimiter, _length_units(cells, fields))
                nearest = max(nearest, found, key=len)
                if "longitude" in needed and {"x", "y"} <= set(map(_column_name, cells)):
                    hint = "; x and y need their unit: name them x_m and y_m (or _cm, _mm), or longitude and latitude"
        missing = f"; it has no {' and no '.join(field for field in needed if field not in nearest)}" if nearest else ""
        names = f"{', '.join(needed[:-1])} and {needed[-1]}" if len(needed) > 1 else needed[0]
        raise CaptureError(f"{where}: it must be a table (CSV) whose header names the columns {names}{missing}{hint}")

    def per_unit(self, field: str) -> float:
        """Return the divisor that converts a column to its field's unit: 100 for cm, 1000 for mm, otherwise 1."""
        return _PER_METRE[self.units.get(field, "m")]

    def reader(self, lines: Iterable[str]) -> Reader:
        """Return a CSV reader over the lines, with this table's delimiter."""
        return csv.reader(lines, delimiter=self.delimiter, skipinitialspace=True)

    def row(self, written: list[str], line: int) -> TableRow | None:
        """Map a row's cells to fields. Return None for an empty row, a repeated header, or a row of units or dashes.

        Raises:
            CaptureError: it has more cells than the header, or states a unit that its column does not have.
        """
        where, cells, width = f"{self.where}: line {line}", [cell.strip() for cell in written], len(self.fields)
        if any(cells[width:]):
            count = max(index for index, cell in enumerate(cells, 1) if cell)
            raise CaptureError(f"{where}: the row has {count} cells for {width} columns, {self._why_too_wide(cells)}")
        columns = list(zip(self.fields, cells, strict=False))
        row = {field: cell for field, cell in columns if field and cell}
        if not row or written == self.written or cells == [_FENCE] or _holds_units(row, self.units, where):
            return None
        if all(map(_RULE.fullmatch, row.values())):
            return None
        return TableRow(where, row, self.delimiter, self.units, columns)

    def refuse_swallowed_rows(self, written: Sequence[str], line: int) -> None:
        """Raise CaptureError if a stray quotation mark in the row that starts at `line` has taken in later rows."""
        for inner in (each for cell in written for each in cell.splitlines()[1:]):
            cells = inner.split(self.delimiter)
            numbers = [cell for cell in cells if _NUMBER.fullmatch(cell.strip())]
            if len(cells) >= len(self.fields) and len(numbers) > 1:
                raise CaptureError(
                    f"{self.where}: line {line}: a quotation mark takes the next rows into its cell: close or remove it"
                )

    def _why_too_wide(self, cells: Sequence[str]) -> str:
        """Return the likely cause of a row with more cells than the header, and what to do about it."""
        if self.delimiter == "," and not any("." in cell for cell in cells):
            return "probably because of decimal commas: write numbers like 45.04"
        return (
            f"so either a column name is missing in the header, or a cell that contains {self.delimiter!r} needs quotes"
        )


def read_text(path: Path, where: str, if_too_large: str = "") -> str:
    """Read a table's file.

    Args:
        path: a file, or a pipe, which gives its content only once.
        where: the file's name, for messages.
        if_too_large: advice to append to the error if the file exceeds `MAX_TABLE_BYTES`.

    Raises:
        CaptureError: it is unreadable, too large, a workbook, compressed, or not Unicode.
    """
    data = _read_within_limit(path, where, if_too_large)
    refuse_binary(data, where)
    return unicodedata.normalize("NFC", decode_text(data, where))


def refuse_binary(start: bytes, where: str) -> None:
    """Raise CaptureError if a table starts like a workbook or a compressed file."""
    if start.startswith(_WORKBOOK):
        raise CaptureError(f"{where}: this is a spreadsheet workbook: save its sheet as CSV UTF-8")
    if start.startswith(_COMPRESSED):
        raise CaptureError(
            f"{where}: this file is compressed: unpack it first (a table may have up to {MAX_TABLE_BYTES >> 20} MiB)"
        )


def read_table(text: str, where: str, columns: Mapping[str, str], needed: Sequence[str]) -> Iterator[TableRow]:
    """Yield the rows that are not empty. Columns that are not used are logged.

    Args:
        text: the table; see `read_text`.
        where: the file, for messages.
        columns: accepted column name → field. Capitals and punctuation do not matter: `Altitude (m)` is `altitude_m`.
            A second column of a field gives the field `<field>_2`.
        needed: fields that the header must have.

    Raises:
        CaptureError: there is no such header, a row has more cells than the header, or a cell holds other rows.
    """
    lines = lines_of(text)
    header = Header.find(lines, where, columns, needed)
    reader = header.reader(lines)
    line = header.line
    for written in parsed(reader, where):
        header.refuse_swallowed_rows(written, line + 1)
        line = header.line + reader.line_num
        if row := header.row(written, line):
            yield row


def has_header(text: str, where: str, columns: Mapping[str, str], needed: Sequence[str]) -> bool:
    """Return whether a table has a header with these very fields. See `read_table` for the arguments."""
    lines = islice(lines_of(text), HEADER_WITHIN)
    headers = (_cells(line, delimiter, where) for line in lines for delimiter in _DELIMITERS)
    return any(set(needed).issubset(_fields(cells, columns)) for cells in headers)


def _cells(line: str, delimiter: str, where: str) -> list[str]:
    return next(parsed(csv.reader([line], delimiter=delimiter, skipinitialspace=True), where), [])


def fields_of(names: Sequence[str], columns: Mapping[str, str], where: str) -> tuple[list[str | None], dict[str, str]]:
    """Read names like a table's header. Return the field of each, and the units as in `TableRow`.

    Raises:
        CaptureError: a quantity that moves a fix has an unknown unit.
    """
    fields = _fields(names, columns)
    _refuse_unread(names, fields, columns, where)
    return fields, _length_units(names, fields)


def with_plain_spaces(name: str) -> str:
    """Return a name without invisible characters, and with ordinary spaces in place of no-break and other ones."""
    return name if name.isascii() else _OTHER_SPACE.sub(" ", _INVISIBLE.sub("", name)).strip()


def lines_of(text: str) -> Iterator[str]:
    """Iterate over the lines of a text, keeping their newlines.

    The text is processed in chunks to save memory, because StringIO needs 4 bytes per character.
    """

    def pieces() -> Iterator[io.StringIO]:
        start = 0
        while start < len(text):
            end = text.find("\n", start + _PIECE) + 1 or len(text)
            yield io.StringIO(text[start:end], newline="")
            start = end

    return chain.from_iterable(pieces())


def _read_within_limit(path: Path, where: str, if_too_large: str) -> bytes:
    too_large = CaptureError(f"{where}: a table may have at most {MAX_TABLE_BYTES >> 20} MiB{if_too_large}")
    try:
        if path.stat().st_size > MAX_TABLE_BYTES:
            raise too_large
        with path.open("rb") as file, io.BytesIO() as data:
            while piece := file.read(_PIECE):  # A pipe does not tell its size.
                if data.tell() + len(piece) > MAX_TABLE_BYTES:
                    raise too_large
                data.write(piece)
            return data.getvalue()
    except CaptureError:
        raise
    except OSError as error:
        raise CaptureError(f"{where}: {error.strerror}") from None
    except ValueError as error:  # The file system does not allow the name.
        raise CaptureError(f"{where}: {error}") from None


def _refuse_unread(header: Sequence[str], fields: Sequence[str | None], columns: Mapping[str, str], where: str) -> None:
    """Raise CaptureError if a quantity that moves a fix is stated without a unit, or in one that cannot be read."""
    for cell, field in zip(header, fields, strict=True):
        name = _column_name(cell)
        quantity, _, unit = name.rpartition("_")
        for stated in (name, quantity) if unit in _UNITS else (name,):
            known = _DECISIVE.get(stated)
            if field is None and known and known in columns and columns[known] not in fields:
                raise CaptureError(
                    f"{where}: the column {printable(cell[:32])!r} cannot be read without a known unit: convert it, "
                    f"and name it {known}. If it means something else, rename it"
                )


def _log_ignored(header: Sequence[str], fields: Sequence[str | None], columns: Mapping[str, str], where: str) -> None:
    """Log the table's unused columns.

    The message is a warning if a column looks like a known column in an unsupported unit, such as `time (ms)`.
    """
    ignored = [cell.strip() for cell, field in zip(header, fields, strict=True) if cell.strip() and not field]
    if ignored:
        with_unit = {name.rpartition("_")[0] for name in columns if name.rpartition("_")[2] in _UNITS}
        names = list(map(_column_name, ignored))
        alike = not with_unit.isdisjoint([*names, *(name.rpartition("_")[0] for name in names)])
        shown = ", ".join(printable(cell[:32]) for cell in ignored)
        logger.log(logging.WARNING if alike else logging.INFO, "%s: columns ignored: %s", where, shown)


def _column_name(cell: str) -> str:
    return _BETWEEN_WORDS.sub("_", cell.casefold().replace(_MICRO, "u")).strip("_")


def _holds_units(row: Mapping[str, str], units: Mapping[str, str], where: str) -> bool:
    """Return whether a row lists units instead of numbers. Raise CaptureError if a unit is wrong for its column."""
    expected = {field: "deg" if field in _DEGREES else _UNITS.get(field.rpartition("_")[2]) for field in row}
    expected |= {field: unit for field, unit in units.items() if field in row}
    cells = {field: row[field].strip("[]() ").casefold() for field, unit in expected.items() if unit}
    stated = {field: _UNITS[cell] for field, cell in cells.items() if cell in _UNITS}
    if not stated or any(map(_NUMBER.match, cells.values())):
        return False
    for field, unit in stated.items():
        if unit != expected[field]:
            raise CaptureError(f"{where}: {field} is stated in {unit}, but must be in {expected[field]}: convert it")
    return True


def _fields(header: Sequence[str], columns: Mapping[str, str]) -> list[str | None]:
    """Map each header cell to its field. A length in another unit is ignored if the table also has it in metres."""
    names = list(map(_column_name, header))
    exact = set(map(columns.get, names))
    seen: dict[str | None, int] = {}
    fields: list[str | None] = []
    for name in names:
        scaled = columns.get(_OTHER_LENGTH.sub("_m", name))
        field = columns.get(name) or (None if scaled in exact else scaled)
        seen[field] = seen.get(field, 0) + 1
        fields.append(field if field is None or seen[field] == 1 else f"{field}_{seen[field]}")
    return fields


def _length_units(header: Sequence[str], fields: Sequence[str | None]) -> dict[str, str]:
    found = zip(fields, map(_OTHER_LENGTH.search, map(_column_name, header)), strict=True)
    return {field: unit[1] for field, unit in found if field and unit}


def parsed(reader: Iterable[list[str]], where: str) -> Iterator[list[str]]:
    """Yield the rows of a CSV reader, converting its errors to CaptureError."""
    try:
        yield from reader
    except csv.Error as error:
        raise CaptureError(f"{where}: not a valid table: {error}") from None


def _number(cell: str, field: str, unit: str | None, where: str) -> float:
    unit = unit or field.rpartition("_")[2]
    if unit in _PER_METRE:
        unit = next((suffix for suffix in ("cm", "mm", "km", "ft", "m") if cell.endswith(suffix)), unit)
    text = cell.replace("\N{MINUS SIGN}", "-").removesuffix(unit)
    text = _GROUPING_SPACE.sub("", text.removesuffix("°").rstrip())
    if _NUMBER.fullmatch(text):
        return float(text.replace(",", ".")) / _PER_METRE.get(unit, 1)
    try:
        if field in _DEGREES:
            return parse_degrees(cell, field)
    except ValueError as error:
        raise CaptureError(f"{where}: {field}: {printable(cell[:32])!r} {error}") from None
    raise CaptureError(f"{where}: {field}: {printable(cell[:32])!r} is not a decimal number such as 45.044")
