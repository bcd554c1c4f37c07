"""Receiver files: GeoJSON, or a CSV table.

| column                                              | value                                              |
|-----------------------------------------------------|----------------------------------------------------|
| `id`, `name`, `receiver` or `station`               | the receiver's id                                  |
| `latitude` or `lat`                                 | degrees north, WGS84                               |
| `longitude`, `lon`, `lng` or `long`                 | degrees east                                       |
| `altitude`, `alt`, `altitude_m` or `elevation`      | metres; optional                                   |
| `time_error_ns`, `time_sigma_ns`, `full_scale_dbm`  | as in `heimdall:receivers`; optional               |

Capitals, spaces and punctuation in the names do not matter: `Altitude (m)` is `altitude_m`.
"""

import csv
import logging
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from pydantic import ValidationError

from heimdall.capture import receiver
from heimdall.errors import CaptureError
from heimdall.files.documents import decode_text, parse_json, read_bytes, read_place
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

_STATED: Final = ("time_error_ns", "time_sigma_ns", "full_scale_dbm")
_COLUMNS: Final = {
    **dict.fromkeys(("id", "name", "receiver", "station"), "name"),
    **dict.fromkeys(("latitude", "lat", "latitude_deg", "lat_deg"), "latitude"),
    **dict.fromkeys(("longitude", "lon", "lng", "long", "longitude_deg", "lon_deg"), "longitude"),
    **dict.fromkeys(("altitude", "alt", "altitude_m", "alt_m", "elevation", "elevation_m"), "altitude_m"),
    **{name: name for name in _STATED},
}
"""Accepted column name → field."""
_NEEDED: Final = frozenset({"name", "latitude", "longitude"})
_DELIMITERS: Final = ",;\t|"
_HEADER_WITHIN: Final = 20
"""Rows searched for the header; a title may stand above it."""
_BETWEEN_WORDS: Final = re.compile(r"[\W_]+")
_NUMBER: Final = re.compile(r"[+-]?\d+(?:[.,]\d+)?(?:[eE][+-]?\d+)?", re.ASCII)
_WORKBOOK: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_FORMS: Final = (
    "it must be a GeoJSON FeatureCollection of Points, or a table (CSV) whose header names the columns name, latitude "
    "and longitude"
)


def read_receivers(path: Path) -> tuple[Receiver, ...]:
    """Read receivers from GeoJSON or a CSV table.

    A GeoJSON feature's id is its `id`, or its property `id` or `name`. Its properties `time_error_ns`, `time_sigma_ns`
    and `full_scale_dbm` are used too.

    Raises:
        CaptureError: the file is missing or has another format; the message names the feature or the line.
    """
    where = f"--receivers {path}"
    data = read_bytes(path, where)
    if data.startswith(_WORKBOOK):
        raise CaptureError(f"{where}: a workbook: save its sheet as CSV UTF-8")
    text = decode_text(data, where)
    if text.lstrip()[:1] in {"{", "["}:
        return tuple(_features(parse_json(data, where), where))
    found = tuple(_rows(text.splitlines(keepends=True), where))
    if not found:
        raise CaptureError(f"{where}: it contains no receivers")
    return found


def _features(document: Any, where: str) -> Iterator[Receiver]:
    features = document.get("features") if isinstance(document, dict) else None
    if not isinstance(features, list) or not features:
        raise CaptureError(f"{where}: it must be a GeoJSON FeatureCollection with at least one Point")
    for index, feature in enumerate(features):
        yield _feature(feature, f"{where}: features[{index}]")


def _feature(feature: Any, where: str) -> Receiver:
    properties = (feature.get("properties") or {}) if isinstance(feature, dict) else None
    if not isinstance(properties, dict):
        raise CaptureError(f"{where}: it must be a GeoJSON Feature, and its properties an object")
    names = (feature.get("id"), properties.get("id"), properties.get("name"))
    name = next((one for one in names if isinstance(one, str | int)), None)
    if name is None:
        raise CaptureError(f"{where}: give it an `id`, or a property `id` or `name`")
    place = read_place(feature.get("geometry"), f"{where}: geometry")
    for note in place.notes:
        logger.info("%s", note)
    try:
        return Receiver(id=str(name), geolocation=place.point, **{one: properties.get(one) for one in _STATED})
    except ValidationError as error:
        raise CaptureError(f"{where}: {explain(error)}") from None


def _rows(lines: Sequence[str], where: str) -> Iterator[Receiver]:
    above, columns, delimiter = _header(lines, where)
    reader = csv.reader(lines[above:], delimiter=delimiter, skipinitialspace=True)
    for cells in _parsed(reader, where):
        line = f"{where}: line {above + reader.line_num}"
        row = {column: cell.strip() for column, cell in zip(columns, cells, strict=False) if column}
        if any(row.values()):
            yield _row(row, line)


def _header(lines: Sequence[str], where: str) -> tuple[int, list[str | None], str]:
    """Find the header: its line number, the field of each column, and the delimiter."""
    for number, line in enumerate(lines[:_HEADER_WITHIN], 1):
        for delimiter in _DELIMITERS:
            cells = next(_parsed(csv.reader([line], delimiter=delimiter, skipinitialspace=True), where), [])
            columns = [_COLUMNS.get(_BETWEEN_WORDS.sub("_", cell.lower()).strip("_")) for cell in cells]
            if _NEEDED.issubset(columns):
                _note_ignored(cells, columns, where)
                return number, _first_of_each(columns), delimiter
    raise CaptureError(f"{where}: {_FORMS}")


def _note_ignored(cells: Sequence[str], columns: Sequence[str | None], where: str) -> None:
    """Name the columns that are not used: one could be `altitude (ft)`."""
    ignored = [printable(cell.strip()[:32]) for cell, column in zip(cells, columns, strict=True) if not column]
    if any(ignored):
        logger.info("%s: columns ignored: %s", where, ", ".join(filter(None, ignored)))


def _first_of_each(columns: Sequence[str | None]) -> list[str | None]:
    """Keep only the first column of each field, such as `id` when there is also a `name`."""
    return [None if column in columns[:index] else column for index, column in enumerate(columns)]


def _parsed(reader: Iterable[list[str]], where: str) -> Iterator[list[str]]:
    try:
        yield from reader
    except csv.Error as error:
        raise CaptureError(f"{where}: not a valid table: {error}") from None


def _row(row: Mapping[str, str], where: str) -> Receiver:
    figures = {column: cell for column, cell in row.items() if column != "name" and cell}
    missing = [column for column in sorted(_NEEDED) if not row.get(column)]
    if missing:
        raise CaptureError(f"{where}: no {' and no '.join(missing)}")
    if any("," in cell for cell in figures.values()) and any("." in cell for cell in figures.values()):
        raise CaptureError(f"{where}: some numbers have a comma, others a point: write 1234.5, without separators")
    numbers: dict[str, Any] = {column: _number(cell, f"{where}: {column}") for column, cell in figures.items()}
    try:
        return receiver(row["name"], **numbers)
    except CaptureError as error:
        raise CaptureError(f"{where}: {error}") from None


def _number(cell: str, where: str) -> float:
    text = cell.replace("\N{MINUS SIGN}", "-").removesuffix("°").rstrip()
    if _NUMBER.fullmatch(text) is None:
        raise CaptureError(f"{where}: {printable(cell[:32])!r} is not a decimal number such as 45.044")
    return float(text.replace(",", "."))
