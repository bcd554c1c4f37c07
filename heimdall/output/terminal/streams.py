"""Format live fixes and tracks as the rows of a table."""

from typing import Final

from rich.cells import cell_len

from heimdall.numerics.tracking.track import TrackPoint
from heimdall.output.event_data import (
    Located,
    fix_id,
    format_motion,
    largest_ellipse,
    problem_id,
    track_ellipse,
    track_time,
)
from heimdall.output.places import whereabouts
from heimdall.output.problems import format_problem
from heimdall.output.wording import doubts, format_age, format_ellipse, local_xy_m
from heimdall.wire.events import FailedEvent
from heimdall.wire.text import printable

COLUMNS: Final = {
    "captured": 23,
    "session": 16,
    "latitude": 11,
    "longitude": 11,
    "semi-axes": 28,
    "age": 10,
    "model": 6,
    "job": 40,
}
"""Column widths in terminal cells. A longer value is not truncated, but shifts the rest of the row."""
_DATE_TIME: Final = len("2026-01-01T00:00:00.000")


WIDTH: Final = sum(COLUMNS.values()) + 2 * (len(COLUMNS) - 1)
"""Total width of a row, in terminal cells."""
_LINES: Final = (("captured", "latitude", "longitude", "semi-axes"), ("session", "age", "model", "job"))
"""The columns on each of the two lines into which a row is split in a narrow terminal."""
_INDENT: Final = "    "


def header(width: int | None) -> str:
    """Format the table's header for a terminal of the given width, or without a limit if `width` is None."""
    return _row(list(COLUMNS), "", width)


def fix_row(fix: Located, width: int | None) -> str:
    """Format a fix as a table row with its largest ellipse, followed by the nearest town and any warnings.

    Args:
        width: the terminal's width, or None for no limit. A wider row is split into two lines.
    """
    warned = f"  ({'; '.join(words)})" if (words := doubts(fix)) else ""
    cells = [
        (fix.capture_time or "-")[:_DATE_TIME],
        fix.session_id or "-",
        *_place(fix, fix.position.latitude, fix.position.longitude),
        format_ellipse(largest_ellipse(fix)),
        "-" if fix.age_ms is None else format_age(fix.age_ms),
        fix.model_version,
        fix_id(fix),
    ]
    return _row(cells, printable(whereabouts(fix) + warned), width)


def track_row(fix: Located, point: TrackPoint, width: int | None) -> str:
    """Format a track's state after a fix as a table row. The job column shows its speed and course."""
    cells = [
        track_time(point)[:_DATE_TIME],
        fix.session_id or "-",
        *_place(fix, point.latitude, point.longitude),
        format_ellipse(track_ellipse(fix, point)),
        "-",
        "track",
        format_motion(point),
    ]
    return _row(cells, "", width)


def failure_row(event: FailedEvent) -> str:
    """Format a failure as a row."""
    problem = event.data
    return printable(f"{problem_id(problem)}: {format_problem(problem)}")


def _place(fix: Located, latitude: float, longitude: float) -> list[str]:
    if fix.local_position:
        return [
            f"{axis} {metres:z.3f} m" for axis, metres in zip("xy", local_xy_m(fix, (latitude, longitude)), strict=True)
        ]
    return [f"{latitude:.6f}", f"{longitude:.6f}"]


def _row(cells: list[str], remarks: str, width: int | None) -> str:
    shown = [printable(cell) for cell in cells]
    padded = [cell + " " * (size - cell_len(cell)) for cell, size in zip(shown, COLUMNS.values(), strict=True)]
    if width is None or width >= WIDTH:
        return "  ".join([*padded[:-1], shown[-1], remarks] if remarks else padded).rstrip()
    by_name = dict(zip(COLUMNS, padded, strict=True))
    lines = ["  ".join(by_name[name] for name in names).rstrip() for names in _LINES]
    return f"\n{_INDENT}".join(filter(None, [*lines, remarks]))
