"""Read and write the clock calibration columns of a receiver table.

Format 1 lacks the `clock_format` column and the wander curves.
"""

from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.clock import Clock
from heimdall.inputs.receivers.curves import Curve
from heimdall.inputs.text.instants import read_instant
from heimdall.inputs.text.tables import TableRow
from heimdall.wire.text import printable
from heimdall.wire.time import format_datetime_ns

_FORMAT: Final = 2
_NUMBERS: Final = ("clock_offset_ns", "clock_drift_ppm", "frequency_error_ppm")
_TIMES: Final = ("clock_epoch", "clock_from", "clock_until")
_LISTS: Final = ("clock_times_s", "clock_wander_ns", "clock_sigma_ns")
CLOCK_COLUMNS: Final = ("clock_format", *_NUMBERS, *_TIMES, *_LISTS)


def clock_in(row: TableRow) -> Clock | None:
    """Parse the clock calibration in a table row. Return None if the row has no clock columns.

    Raises:
        CaptureError: its cells are not valid.
    """
    if row.cells.keys().isdisjoint(CLOCK_COLUMNS):
        return None
    if (version := row.numbers(["clock_format"]).get("clock_format", 1)) not in {1, _FORMAT}:
        raise CaptureError(
            f"{row.where}: clock_format is {version:g}, but this release reads only up to {_FORMAT}: upgrade Heimdall"
        )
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


def clock_cells(clock: Clock | None) -> dict[str, object]:
    """Format a clock calibration as table cells, keyed by column name."""
    cells: dict[str, object] = dict.fromkeys(CLOCK_COLUMNS)
    if clock is None:
        return cells
    frequency_ppm = None if clock.frequency_ppm is None else f"{clock.frequency_ppm:.5f}"
    # Enough decimals to keep a picosecond, also after a day of drift.
    cells |= zip(_NUMBERS, (f"{clock.offset_ns:.3f}", f"{clock.drift_ppm:.11f}", frequency_ppm), strict=True)
    cells |= zip(_TIMES, map(format_datetime_ns, (clock.epoch_ns, clock.from_ns, clock.until_ns)), strict=True)
    if curve := clock.curve:
        lists = (
            map(str, curve.times_s),
            (str(round(wander, 3)) for wander in curve.wander_ns),
            (f"{sigma:.3g}" for sigma in curve.sigma_ns),
        )
        cells |= zip(_LISTS, (as_text(" ".join(values)) for values in lists), strict=True)
        cells["clock_format"] = _FORMAT
    return cells


def as_text(cell: str) -> str:
    """Prefix a space if a spreadsheet would treat the cell as a formula. The table reader strips it again."""
    return f" {cell}" if cell.startswith(("=", "+", "-", "@")) else cell
