"""Read a table of times of arrival: one row for each receiver that heard a transmission.

| column                    | value                                                                  |
|---------------------------|------------------------------------------------------------------------|
| `transmission`            | any name; its rows need not follow each other                          |
| `receiver`                | an id or name from the receivers' table                                |
| `arrival_ns`              | integer nanoseconds from any origin that the receivers share           |
| `arrival_sigma_ns`        | standard deviation of this stamp; optional                             |
| `height_m`                | of the transmitter; optional, in any row of the transmission           |
| `latitude`, `longitude`   | the known place of a reference transmission; optional, in any row too  |
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Final

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.files.receivers import names_of
from heimdall.files.tables import TableRow, read_table, read_text
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrival, Arrivals
from heimdall.wire.text import printable
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain

_NEEDED: Final = ("transmission", "receiver", "arrival_ns")
_SHARED: Final = ("height_m", "latitude", "longitude")
"""Columns that describe the transmission."""
_COLUMNS: Final = {name: name for name in (*_NEEDED, *_SHARED, "arrival_sigma_ns")} | {
    "lat": "latitude",
    "lon": "longitude",
}
_STAMP: Final = re.compile(r"[+-]?\d{1,19}(?:[.,]\d{1,19})?(?P<exponent>[eE][+-]?\d{1,2})?", re.ASCII)
_GROUPED: Final = re.compile(r"[+-]?[1-9]\d{0,2}(?P<mark>[,.'\u2019\s_])\d{3}(?:(?P=mark)\d{3}){0,5}")
_SPREADSHEET_DIGITS: Final = 15
_SPREADSHEET: Final = "a spreadsheet has rounded it: import the column as text, or count from a nearer origin"
_COARSE_FLOAT: Final = 2**59
"""From here on, float64 has steps of 128 ns or more."""
_FEWEST_STAMPS: Final = 3
_BY_CHANCE: Final = 1e-6
"""Stamps are taken for rounded if exact ones would look like them more rarely than this."""


@dataclass(frozen=True, slots=True)
class Transmission:
    """The rows of one transmission.

    Attributes:
        name: as in the table.
        job: its arrivals, or what is wrong with its rows.
        place: its known position, with `height_m` as the altitude; None if the table states none.
    """

    name: str
    job: Arrivals | CaptureError
    place: Point | None = None


def read_arrivals(
    path: Path,
    receivers: Sequence[Receiver],
    time_sigma_ns: float | None = None,
    transmitter: Transmitter | None = None,
    height_sigma_m: float | None = None,
) -> list[Transmission]:
    """Read the transmissions in the table's order. A faulty row fails its transmission only.

    Args:
        path: the table.
        receivers: all that the table may name.
        time_sigma_ns: standard deviation of the clocks of receivers that state none.
        transmitter: applies to every transmission; the column `height_m` replaces its height.
        height_sigma_m: standard deviation of the column `height_m`; default: that of `transmitter`.

    Raises:
        CaptureError: the table as a whole is not valid, or its stamps were rounded.
    """
    where = f"--arrivals {path}"
    if not receivers:
        raise CaptureError(f"{where}: the receivers' positions are missing: give --receivers or --rx")
    if twice := [name for name, count in Counter(one.id for one in set(receivers)).items() if count > 1]:
        raise CaptureError(f"{where}: the receiver {twice[0]!r} is listed twice, with different values")
    transmissions: dict[str, list[TableRow]] = {}
    for row in read_table(read_text(path, where), where, _COLUMNS, _NEEDED):
        row.require(["transmission"])
        transmissions.setdefault(row.cells["transmission"], []).append(row)
    if not transmissions:
        raise CaptureError(f"{where}: it contains no arrivals")
    _refuse_rounded([row for rows in transmissions.values() for row in rows])
    listed = [
        one.model_copy(update={"time_sigma_ns": time_sigma_ns}) if one.time_sigma_ns is None else one
        for one in receivers
    ]
    spellings = [(_plain(name), one) for one in listed for name in names_of(one)]
    counts = Counter(name for name, _ in {(name, one.id) for name, one in spellings})
    by_name = {name: one for name, one in spellings if counts[name] == 1} | {one.id: one for one in listed}
    sigma_m = height_sigma_m or (transmitter.height_sigma_m if transmitter else None)
    return [_transmission(printable(name), rows, by_name, transmitter, sigma_m) for name, rows in transmissions.items()]


def _transmission(
    name: str,
    rows: Sequence[TableRow],
    receivers: Mapping[str, Receiver],
    transmitter: Transmitter | None,
    height_sigma_m: float | None,
) -> Transmission:
    try:
        shared = _shared(rows)
        if "height_m" in shared:
            stated = {} if transmitter is None else transmitter.model_dump()
            transmitter = Transmitter.model_validate(
                stated | {"height_m": shared["height_m"], "height_sigma_m": height_sigma_m}
            )
        job = Arrivals(receivers=[_arrival(row, receivers) for row in rows], transmitter=transmitter)
        return Transmission(name, job, _place(shared, rows[0].where))
    except ValidationError as error:
        return Transmission(name, CaptureError(f"{rows[0].where}: {explain(error)}"))
    except CaptureError as error:
        return Transmission(name, error)


def _shared(rows: Sequence[TableRow]) -> dict[str, float]:
    shared: dict[str, float] = {}
    for row in rows:
        for field, number in row.numbers(_SHARED).items():
            if shared.setdefault(field, number) != number:
                raise CaptureError(
                    f"{row.where}: {field} is {number:g}, but {shared[field]:g} in an earlier row; "
                    "it describes the transmitter, not the receiver"
                )
    return shared


def _place(shared: Mapping[str, float], where: str) -> Point | None:
    if "latitude" not in shared and "longitude" not in shared:
        return None
    if "latitude" not in shared or "longitude" not in shared:
        raise CaptureError(f"{where}: a known place needs both latitude and longitude")
    position = [shared[field] for field in ("longitude", "latitude", "height_m") if field in shared]
    return Point.model_validate({"coordinates": position})


def _arrival(row: TableRow, receivers: Mapping[str, Receiver]) -> Arrival:
    row.require(_NEEDED)
    name = row.cells["receiver"]
    listed = receivers.get(name) or receivers.get(_plain(name))
    if listed is None:
        raise CaptureError(f"{row.where}: the receiver {printable(name[:64])!r} is not in the receivers' table")
    stated = {field: getattr(listed, field) for field in Receiver.model_fields}
    return Arrival(**stated, arrival_ns=_stamp(row), **row.numbers(["arrival_sigma_ns"]))


def _plain(name: str) -> str:
    """A name without what spreadsheets change: capitals, and the decimals of a whole number."""
    return re.sub(r"^0*(\d+)(?:[.,]0+)?$", r"\1", name.casefold())


def _stamp(row: TableRow) -> int | float:
    """The time of arrival; an integer stays exact."""
    cell = _stamp_text(row)
    where = f"{row.where}: arrival_ns: {printable(cell[:32])!r}"
    if grouped := _GROUPED.fullmatch(cell):
        digits = cell.replace(grouped["mark"], "")
        if cell.count(grouped["mark"]) > 1 or grouped["mark"] not in ",.":
            return int(digits)
        if grouped["mark"] != ("," if row.delimiter == ";" else "."):
            raise CaptureError(f"{where}: its mark may separate thousands or decimals: write {digits}")
    if _STAMP.fullmatch(cell) is None:
        raise CaptureError(f"{where} is not a whole number of nanoseconds such as 1700000000123456789")
    exact = Decimal(cell.replace(",", "."))
    whole = exact == exact.to_integral_value() or exact.adjusted() >= _SPREADSHEET_DIGITS - 1
    return round(exact) if whole else float(exact)


def _stamp_text(row: TableRow) -> str:
    """The cell without the marks that make a spreadsheet keep it as text: '123 or ="123"."""
    return row.cells.get("arrival_ns", "").lstrip("'=").strip('"').replace("\N{MINUS SIGN}", "-")


def _refuse_rounded(rows: Sequence[TableRow]) -> None:
    """Raise CaptureError if stamps lost digits, by an exponent or by a spreadsheet's 15 significant digits."""
    long: list[tuple[TableRow, int]] = []
    for row in rows:
        cell = _stamp_text(row)
        match = _STAMP.fullmatch(cell)
        if match and match["exponent"] and int(Decimal(cell.replace(",", ".")).as_tuple().exponent) > 0:
            raise CaptureError(f"{row.where}: arrival_ns is {cell}, without its last digits; {_SPREADSHEET}")
        try:
            stamp = abs(round(_stamp(row)))
        except CaptureError:  # It fails its own transmission.
            continue
        if stamp >= 10**_SPREADSHEET_DIGITS:
            long.append((row, stamp))
    steps = [10 ** (len(str(stamp)) - _SPREADSHEET_DIGITS) for _, stamp in long]
    if not long or min(steps) ** -min(len(long), 9) > _BY_CHANCE:
        return
    row, stamp = long[0]
    if all(one % step == 0 for (_, one), step in zip(long, steps, strict=True)):
        raise CaptureError(f"{row.where}: every arrival_ns has only 15 digits, then zeros, as {stamp}; {_SPREADSHEET}")
    if stamp >= _COARSE_FLOAT and len(long) >= _FEWEST_STAMPS and all(float(one) == one for _, one in long):
        raise CaptureError(
            f"{row.where}: every arrival_ns is a multiple of {2 ** (stamp.bit_length() - 53)}, as {stamp}: it was "
            "rounded to floating point; keep the column as 64-bit integers"
        )
