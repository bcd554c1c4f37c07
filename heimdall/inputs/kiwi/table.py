"""Append receivers to a CSV table that the user may have edited, preserving the table's format."""

import csv
import io
from collections.abc import Sequence
from typing import Final

from heimdall.errors import CaptureError
from heimdall.infra.decoding import TextDecoder
from heimdall.inputs.receivers.table import RECEIVER_COLUMNS
from heimdall.inputs.text.tables import Header, lines_of, parsed
from heimdall.numerics.geo.maidenhead import locator
from heimdall.wire.geo import Receiver

_DEGREES: Final = ("latitude", "longitude")
_LOCATOR_CHARACTERS: Final = 10
"""Length of the Maidenhead locators to write. This is the longest form, with cells of at most 20 m by 40 m."""


def with_rows(table: bytes, receivers: Sequence[Receiver], where: str) -> bytes:
    """Return a CSV table with a row appended for each receiver.

    The new rows use the table's existing columns, delimiter, decimal mark, encoding and line ending.

    Raises:
        CaptureError: it is not a valid table of receivers.
    """
    decoder = TextDecoder(where)
    lines = list(lines_of(decoder.decode(table, final=True)))
    header = Header.find(lines, where, RECEIVER_COLUMNS, ("name", *_DEGREES))
    *written, last = parsed(header.reader([*lines[header.line :], ""]), where)
    if last:  # The empty line has become part of a cell, as a new row would.
        raise CaptureError(f"{where}: its last row has a quote that is never closed")
    rows = (dict(zip(header.fields, row, strict=False)) for row in written)
    mark = "," if any("," in row.get(axis, "") for row in rows for axis in _DEGREES) else "."
    line_end = lines[0].removeprefix(lines[0].rstrip("\r\n"))
    name_field = next(field for field in ("name", "name_callsign", "name_serial") if field in header.fields)
    added = io.StringIO()
    added.write("" if lines[-1].endswith(("\r", "\n")) else line_end)
    writer = csv.writer(added, delimiter=header.delimiter, lineterminator=line_end)
    for receiver in receivers:
        place = receiver.geolocation.latitude, receiver.geolocation.longitude
        cells: dict[str | None, str] = {name_field: receiver.id}
        if set(_DEGREES) <= set(header.fields):
            cells |= {axis: str(degrees).replace(".", mark) for axis, degrees in zip(_DEGREES, place, strict=True)}
        else:
            cells["locator"] = locator(*place, _LOCATOR_CHARACTERS)
        unnamed = [""] * (len(header.written) - len(header.fields))
        writer.writerow([*(cells.get(field, "") for field in header.fields), *unnamed])
    return "".join([*lines, added.getvalue()]).encode(decoder.encoding)
