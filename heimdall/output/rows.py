"""A fix as one flat row: a line of CSV, the properties of a feature, or a record for a DataFrame."""

from typing import Any, Final

from heimdall.numerics.geo.maidenhead import locator
from heimdall.output.entries import Entry, Failed, Found
from heimdall.output.event_data import ellipse_at
from heimdall.output.problems import format_problem
from heimdall.output.wording import doubting_flags, doubts, local_xy_m
from heimdall.wire.result import Cell
from heimdall.wire.text import printable

Row = dict[str, Cell]

CONFIDENCE: Final = 0.95
"""Confidence level of the ellipse in every row. It is fixed so that rows from different runs are comparable."""
COLUMNS: Final = (
    "transmission",
    "source",
    "time",
    "time_s",
    "latitude",
    "longitude",
    "height_m",
    "height_sigma_m",
    "semi_major_95_m",
    "semi_minor_95_m",
    "azimuth_deg",
    "locator",
    "frequency_hz",
    "receiver_count",
    "receivers",
    "ignored",
    "flags",
    "warnings",
    "second_latitude",
    "second_longitude",
    "error",
    "job_id",
)
"""The columns that every row has."""
LOCAL_COLUMNS: Final = ("x_m", "y_m", "z_m")
LOCAL_SECOND_COLUMNS: Final = ("second_x_m", "second_y_m")
TRACK_COLUMNS: Final = ("track_latitude", "track_longitude", "speed_m_s", "course_deg", "speed_sigma_m_s")
LOCAL_TRACK_COLUMNS: Final = ("track_x_m", "track_y_m", *TRACK_COLUMNS[2:])
_EMPTY: Final[Row] = dict.fromkeys(COLUMNS)
_DEGREE_DECIMALS: Final = 8
"""Number of decimals for latitudes and longitudes, which gives a resolution of about a millimetre."""
_METRE_DECIMALS: Final = 3


def row(entry: Entry) -> Row:
    """Convert a fix or an error to a flat row, with None for unknown values.

    The row has all `COLUMNS`, followed by any columns for local coordinates, a track, known sites or the result type.
    """
    cells = _EMPTY | {"transmission": entry.name, "source": entry.source}
    if isinstance(entry, Failed):
        return cells | {"error": format_problem(entry.problem), "job_id": entry.problem.job_id}
    fix = entry.fix
    ellipse = ellipse_at(fix.ellipse, CONFIDENCE)
    cells |= {
        "time": fix.capture_time,
        "time_s": entry.time_s,
        "semi_major_95_m": _metres(ellipse.semi_major_m),
        "semi_minor_95_m": _metres(ellipse.semi_minor_m),
        "azimuth_deg": round(ellipse.azimuth_deg, 1),
        "frequency_hz": fix.center_frequency_hz,
        "receiver_count": len(fix.receivers_used),
        "receivers": "; ".join(receiver.id for receiver in fix.receivers_used),
        "ignored": "; ".join(f"{receiver.id} ({receiver.reason})" for receiver in fix.receivers_ignored),
        "flags": "; ".join(doubting_flags(fix)),
        "warnings": "; ".join(doubts(fix)),
        "job_id": fix.job_id,
    }
    if fix.path and fix.path.propagation != "sky":  # A sky wave's height is that of its reflection.
        cells |= {"height_m": fix.path.height_m, "height_sigma_m": fix.path.height_sigma_m}
    if local := fix.local_position:
        cells |= dict(zip(LOCAL_COLUMNS, map(_metres, (local.x_m, local.y_m, local.z_m)), strict=True))
    else:
        cells |= _place(entry, "", *entry.at) | {"locator": locator(*entry.at)}
    if second := fix.second_position:
        cells |= _place(entry, "second_", second.position.latitude, second.position.longitude)
    if track := entry.track:
        cells |= _place(entry, "track_", track.latitude, track.longitude)
        cells |= {
            "speed_m_s": _metres(track.speed_m_s) if track.speed_known else None,
            "course_deg": round(track.course_deg, 1) if track.course_known else None,
            "speed_sigma_m_s": _metres(track.speed_sigma_m_s) if track.speed_known else None,
        }
    for mark in entry.marks:
        cells[f"distance_to_{printable(mark.name)}_m"] = _metres(mark.seen_from(fix)[0])
    return cells | fix.further_columns()


def filled_cells(entry: Entry) -> Row:
    """Return the cells of an entry's row that have a value, with unprintable characters escaped."""
    known = ((name, cell) for name, cell in row(entry).items() if cell is not None)
    return {name: printable(cell) if isinstance(cell, str) else cell for name, cell in known}


def feature(entry: Entry) -> dict[str, Any]:
    """Convert an entry to a GeoJSON point feature with its row as the properties. An error has no geometry."""
    point = {"type": "Point", "coordinates": entry.at[::-1]} if isinstance(entry, Found) else None
    return {"type": "Feature", "geometry": point, "properties": row(entry)}


def _place(found: Found, prefix: str, latitude: float, longitude: float) -> Row:
    if found.fix.local_position:
        x_m, y_m = local_xy_m(found.fix, (latitude, longitude))
        return {f"{prefix}x_m": _metres(x_m), f"{prefix}y_m": _metres(y_m)}
    return {
        f"{prefix}latitude": round(latitude, _DEGREE_DECIMALS),
        f"{prefix}longitude": round(longitude, _DEGREE_DECIMALS),
    }


def _metres(value: float | None) -> float | None:
    return None if value is None else round(value, _METRE_DECIMALS)
