"""Format live fixes and tracks: table rows, GeoJSON text sequences and JSON lines."""

from typing import Any, Final

import orjson
from rich.cells import cell_len

from heimdall.output.event_data import (
    Located,
    fix_id,
    format_motion,
    largest_ellipse,
    problem_id,
    track_ellipse,
    track_time,
)
from heimdall.output.terminal import format_age, format_cause, format_ellipse, warnings
from heimdall.tracking.track import TrackPoint
from heimdall.wire.events import CompleteEvent, FailedEvent
from heimdall.wire.text import printable

RECORD_SEPARATOR: Final = b"\x1e"
"""Record separator before each text (RFC 8142, section 2)."""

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
"""Column widths in cells. Longer values are not cut but shift the rest of the row."""
_DATE_TIME: Final = len("2026-01-01T00:00:00.000")


WIDTH: Final = sum(COLUMNS.values()) + 2 * (len(COLUMNS) - 1)
"""Width of a row in cells."""
_LINES: Final = (("captured", "latitude", "longitude", "semi-axes"), ("session", "age", "model", "job"))
"""Columns of the two lines per row in a narrow terminal."""
_INDENT: Final = "    "


def header(width: int | None) -> str:
    """The table's header; `width` as in `fix_row`."""
    return _row(list(COLUMNS), "", width)


def fix_row(fix: Located, width: int | None) -> str:
    """Format a fix as a row, with the semi-axes and azimuth of its largest ellipse.

    Args:
        fix: to show.
        width: of the terminal; a wider row is split into two lines. None = no limit.
    """
    warned = warnings(fix)
    flags = printable(f"({'; '.join(warned)})") if warned else ""
    cells = [
        (fix.capture_time or "-")[:_DATE_TIME],
        fix.session_id or "-",
        f"{fix.position.latitude:.6f}",
        f"{fix.position.longitude:.6f}",
        format_ellipse(largest_ellipse(fix)),
        "-" if fix.age_ms is None else format_age(fix.age_ms),
        fix.model_version,
        fix_id(fix),
    ]
    return _row(cells, flags, width)


def track_row(fix: Located, point: TrackPoint, width: int | None) -> str:
    """Like `fix_row`, for the track after a fix. Its speed and course take the place of the job."""
    cells = [
        track_time(point)[:_DATE_TIME],
        fix.session_id or "-",
        f"{point.latitude:.6f}",
        f"{point.longitude:.6f}",
        format_ellipse(track_ellipse(fix, point)),
        "-",
        "track",
        format_motion(point),
    ]
    return _row(cells, "", width)


def failure_row(event: FailedEvent) -> str:
    """Format a failure as a row."""
    problem = event.data
    return printable(f"{problem_id(problem)}: {problem.title} ({format_cause(problem)}): {problem.detail}")


def geojson_seq(event: CompleteEvent) -> bytes:
    """Format a fix's features as an RFC 8142 sequence: its ellipses, largest first, then the position."""
    features = event.data.geojson["features"]
    return b"".join(RECORD_SEPARATOR + orjson.dumps(feature) + b"\n" for feature in features)


def track_geojson_seq(fix: Located, point: TrackPoint) -> bytes:
    """Format a track as one point of such a sequence. It has no `job_id`, so that no reader takes it for a fix."""
    geometry = {"type": "Point", "coordinates": [round(point.longitude, 7), round(point.latitude, 7)]}
    properties = {"kind": "track", **_track_fields(fix, point), **track_ellipse(fix, point)._asdict()}
    return RECORD_SEPARATOR + orjson.dumps({"type": "Feature", "geometry": geometry, "properties": properties}) + b"\n"


def track_json(fix: Located, point: TrackPoint) -> bytes:
    """Format a track in the envelope of an event, named `track`."""
    data = {
        "position": {"latitude": point.latitude, "longitude": point.longitude},
        "covariance_m2": point.covariance_m2,
        "ellipse": track_ellipse(fix, point)._asdict(),
    }
    return orjson.dumps({"event": "track", "timestamp": fix.timestamp, "data": data | _track_fields(fix, point)})


def _track_fields(fix: Located, point: TrackPoint) -> dict[str, Any]:
    return {
        "session_id": fix.session_id,
        "publisher": fix.publisher,
        "capture_time": track_time(point),
        "speed_m_s": point.speed_m_s,
        "course_deg": point.course_deg,
        "fixes": point.fixes,
    }


def _row(cells: list[str], flags: str, width: int | None) -> str:
    shown = [printable(cell) for cell in cells]
    padded = [cell + " " * (size - cell_len(cell)) for cell, size in zip(shown, COLUMNS.values(), strict=True)]
    if width is None or width >= WIDTH:
        return "  ".join([*padded[:-1], shown[-1], flags] if flags else padded).rstrip()
    by_name = dict(zip(COLUMNS, padded, strict=True))
    lines = ["  ".join(by_name[name] for name in names).rstrip() for names in _LINES]
    return f"\n{_INDENT}".join(filter(None, [*lines, flags]))
