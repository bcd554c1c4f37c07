"""Convert results into the data that the live map needs for drawing, for a fix's details and for exports."""

from dataclasses import dataclass
from typing import Any, Final

import orjson

from heimdall.numerics.tracking.track import TrackPoint
from heimdall.output.entries import Found
from heimdall.output.event_data import Located, fix_id, fix_rows, format_motion, largest_ellipse, track_ellipse
from heimdall.output.exports.cot import cot_event
from heimdall.output.exports.export import DEFAULT_STALE_S
from heimdall.output.rows import filled_cells
from heimdall.output.wording import doubts, format_ellipse, format_place, frame_of_fix, is_doubtful
from heimdall.wire.events import SampleResult
from heimdall.wire.result import Coordinates
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns
from heimdall_apps.map.outlines import outline, rings_of

_WORLD: Final = ""
"""The name of the coordinate frame of geographic positions."""


@dataclass(frozen=True, slots=True)
class Drawn:
    """A fix, prepared for display on the live map.

    Attributes:
        key: `{job_id}/{sample}`.
        cot: the fix as a Cursor on Target event.
    """

    key: str
    cot: str
    _fields: dict[str, Any]

    def text(self, number: int, session: str, arrived_s: float) -> bytes:
        """Serialise the fix as JSON for the browser, with its update number, its session's id and its arrival time."""
        return orjson.dumps({"number": number, "session": session, "arrived_s": arrived_s, **self._fields})


def drawn_fix(fix: Located, track: TrackPoint | None) -> Drawn:
    """Prepare a fix, its ellipses, its details and its row of a table, with the latest point of its track."""
    sample = fix.sample if isinstance(fix, SampleResult) else 0
    key = f"{fix.job_id}/{sample}"
    time_s, second = parse_datetime_ns(fix.capture_time or fix.timestamp) / NANOSECONDS, fix.second_position
    if track is not None and track.time_s > time_s:  # A late fix is drawn among the earlier ones.
        track = None
    fields = {
        "job_id": fix.job_id,
        "sample": sample,
        "model_version": printable(fix.model_version),
        "frame": _frame_name(fix),
        "heard_at": [place["at"] for place in drawn_receivers(fix).values()],
        "at": _at(fix.position),
        "time_s": time_s,
        "captured": fix.capture_time,
        "age_ms": fix.age_ms,
        "doubtful": is_doubtful(fix),
        "rings": rings_of(fix),
        "rows": [(label, printable(text)) for label, text in _rows(fix, track)],
        "cells": filled_cells(Found(fix_id(fix), fix)),
        "second": second and {"at": _at(second.position), "ring": outline(second.position, largest_ellipse(second))},
        "candidates": [{"at": _at(candidate.position)} for candidate in fix.candidates[1:]],
        "track": track and {"at": _at(track), "ring": outline(track, track_ellipse(fix, track))},
    }
    return Drawn(key, cot_event(fix, stale_s=DEFAULT_STALE_S), fields)


def drawn_receivers(fix: Located) -> dict[str, dict[str, Any]]:
    """Prepare each of a fix's receivers that has a known position. The keys are made of the frame and the id."""
    places, frame = {}, _frame_name(fix)
    for receiver in fix.receivers_used:
        if point := receiver.geolocation:
            name, position = printable(receiver.id), Coordinates(latitude=point.latitude, longitude=point.longitude)
            rows = [("Receiver", name), ("Position", format_place(fix, position))]
            if point.is_3d:
                rows.append(("Altitude", f"{point.altitude_m:g} m"))
            places[f"{frame}/{receiver.id}"] = {"id": name, "frame": frame, "at": _at(position), "rows": rows}
    return places


def _frame_name(fix: Located) -> str:
    """Name a fix's coordinate frame. A local frame is named `x,y`, after its origin in whole metres."""
    frame = frame_of_fix(fix)
    return _WORLD if frame is None else f"{round(frame.origin_x_m)},{round(frame.origin_y_m)}"


def _at(position: Coordinates | TrackPoint) -> tuple[float, float]:
    return position.latitude, position.longitude


def _rows(fix: Located, track: TrackPoint | None) -> list[tuple[str, str]]:
    """Return the rows of a fix's details, except for capture time and age, which the browser keeps up to date."""
    motion = f"{format_motion(track)}; {format_ellipse(track_ellipse(fix, track))}" if track else ""
    likely = [
        (f"Candidate {rank}", f"{format_place(fix, candidate.position)}, {format_ellipse(candidate.ellipse)}")
        for rank, candidate in enumerate(fix.candidates, 1)
    ]
    rows = [("Warnings", "; ".join(doubts(fix))), *likely, ("Track", motion), *fix_rows(fix, fix), ("Job", fix_id(fix))]
    return [(label, text) for label, text in rows if text]
