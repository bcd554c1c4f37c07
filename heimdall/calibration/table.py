"""The columns of calibrated clocks in a receivers' table. Format 1 has no `clock_format`, and no curves."""

import csv
import io
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from heimdall.calibration.curves import Curve
from heimdall.calibration.model import Clock
from heimdall.errors import CaptureError
from heimdall.files.reading import read_instant
from heimdall.files.receivers import RECEIVER_COLUMNS, names_of, position_cells
from heimdall.files.tables import TableRow, read_table, read_text
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.time import format_datetime_ns

_FORMAT: Final = 2
_NUMBERS: Final = ("clock_offset_ns", "clock_drift_ppm", "frequency_error_ppm")
_TIMES: Final = ("clock_epoch", "clock_from", "clock_until")
_LISTS: Final = ("clock_times_s", "clock_wander_ns", "clock_sigma_ns")
_CLOCK: Final = ("clock_format", *_NUMBERS, *_TIMES, *_LISTS)
_STATED: Final = ("time_error_ns", "time_sigma_ns", "full_scale_dbm")


def read_clocks(path: Path, where: str) -> dict[str, Clock]:
    """The clocks in a receivers' table, under each name of their receivers; there are none in GeoJSON.

    Raises:
        CaptureError: the file cannot be read, or a clock's cells are not valid.
    """
    text = read_text(path, where)
    if "offset" not in text.lower() or text.lstrip().startswith(("{", "[")):
        return {}
    clocks: dict[str, Clock] = {}
    for row in read_table(text, where, RECEIVER_COLUMNS, ["name"]):
        if row.cells.keys() & _CLOCK:
            names = [cell for column, cell in row.cells.items() if column.startswith("name")]
            clocks |= dict.fromkeys(names, _clock(row))
    return clocks


def _clock(row: TableRow) -> Clock:
    if (version := row.numbers(["clock_format"]).get("clock_format", 1)) not in {1, _FORMAT}:
        raise CaptureError(f"{row.where}: clock_format is {version:g}, and this release reads up to {_FORMAT}: upgrade")
    curved = version == _FORMAT or row.cells.keys() & _LISTS
    row.require([*_NUMBERS[:2], *_TIMES, *(_LISTS if curved else ())])
    numbers = row.numbers([*_NUMBERS, "time_sigma_ns"])
    epoch_ns, from_ns, until_ns = (read_instant(row.cells[name], f"{row.where}: {name}") for name in _TIMES)
    lists = [_list(row, name) for name in _LISTS] if curved else None
    try:
        return Clock(
            offset_ns=numbers["clock_offset_ns"],
            drift_ppm=numbers["clock_drift_ppm"],
            epoch_ns=epoch_ns,
            from_ns=from_ns,
            until_ns=until_ns,
            frequency_ppm=numbers.get("frequency_error_ppm"),
            scatter_ns=numbers.get("time_sigma_ns", 0.0) if curved else 0.0,
            curve=Curve(*lists) if lists else None,
        )
    except CaptureError as error:
        raise CaptureError(f"{row.where}: {error}") from None


def _list(row: TableRow, name: str) -> tuple[float, ...]:
    try:
        return tuple(map(float, row.cells[name].split()))
    except ValueError:
        cell = printable(row.cells[name][:32])
        raise CaptureError(f"{row.where}: {name}: {cell!r} is not a list of numbers such as 0 1.5 3") from None


def receivers_table(receivers: Sequence[Receiver], clocks: Mapping[str, Clock]) -> str:
    """A receivers' table (CSV) with the columns of the clocks."""
    rows = [_receiver_cells(one) | _clock_cells(clocks.get(one.id)) for one in receivers]
    columns = [name for name in rows[0] if any(row[name] is not None for row in rows)]
    text = io.StringIO()
    writer = csv.DictWriter(text, columns, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def _receiver_cells(receiver: Receiver) -> dict[str, object]:
    names = [_as_text(name) for name in names_of(receiver)]
    return {
        "id": names[0],
        "name": names[1] if names[1:] else None,
        **position_cells(receiver),
        **{name: getattr(receiver, name) for name in _STATED},
    }


def _clock_cells(clock: Clock | None) -> dict[str, object]:
    cells: dict[str, object] = dict.fromkeys(_CLOCK)
    if clock is None:
        return cells
    frequency_ppm = None if clock.frequency_ppm is None else f"{clock.frequency_ppm:.5f}"
    # Enough decimals to keep a picosecond, also after a day of drift.
    cells |= zip(_NUMBERS, (f"{clock.offset_ns:.3f}", f"{clock.drift_ppm:.11f}", frequency_ppm), strict=True)
    cells |= zip(_TIMES, map(format_datetime_ns, (clock.epoch_ns, clock.from_ns, clock.until_ns)), strict=True)
    if curve := clock.curve:
        lists = (
            map(str, curve.times_s),
            (str(round(one, 3)) for one in curve.wander_ns),
            (f"{one:.3g}" for one in curve.sigma_ns),
        )
        cells |= zip(_LISTS, (_as_text(" ".join(one)) for one in lists), strict=True)
        cells["clock_format"] = _FORMAT
    return cells


def _as_text(cell: str) -> str:
    """After a space, which reading drops, a spreadsheet does not take a cell for a formula."""
    return f" {cell}" if cell.startswith(("=", "+", "-", "@")) else cell
