"""Convert results into the data that the live map needs for drawing and for popups."""

from dataclasses import dataclass
from typing import Any

import orjson

from heimdall.exports.cot import cot_event
from heimdall.exports.export import DEFAULT_STALE_S
from heimdall.geo.ellipse import ErrorEllipse
from heimdall.output.event_data import (
    Located,
    ellipse_ring,
    fix_id,
    fix_rows,
    format_motion,
    largest_ellipse,
    track_ellipse,
)
from heimdall.output.wording import doubting_flags, doubts, format_ellipse, is_doubtful
from heimdall.tracking.track import TrackPoint
from heimdall.wire.events import SampleResult
from heimdall.wire.result import Coordinates, Ellipse
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns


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

    def text(self, number: int, session: str) -> bytes:
        """Serialise the fix as JSON for the browser, adding the map's update number and the id of the job's session."""
        return orjson.dumps({"number": number, "session": session, **self._fields})


def drawn_fix(fix: Located, track: TrackPoint | None) -> Drawn:
    """Prepare a fix, its ellipses and the text of its popup, with the latest point of its track."""
    sample = fix.sample if isinstance(fix, SampleResult) else 0
    key = f"{fix.job_id}/{sample}"
    time_s, second = parse_datetime_ns(fix.capture_time or fix.timestamp) / NANOSECONDS, fix.second_position
    if track is not None and track.time_s > time_s:  # A late fix is drawn among the earlier ones.
        track = None
    fields = {
        "job_id": fix.job_id,
        "sample": sample,
        "model_version": printable(fix.model_version),
        "heard_at": [place["at"] for place in drawn_receivers(fix).values()],
        "at": [fix.position.latitude, fix.position.longitude],
        "time_s": time_s,
        "captured": fix.capture_time,
        "age_ms": fix.age_ms,
        "doubtful": is_doubtful(fix),
        "flags": printable("; ".join(doubting_flags(fix))),
        "rings": _rings(fix.geojson),
        "rows": [(label, printable(text)) for label, text in _rows(fix, track)],
        "second": second and _place(second.position, largest_ellipse(second)),
        "track": track and _place(track, track_ellipse(fix, track)),
    }
    return Drawn(key, cot_event(fix, stale_s=DEFAULT_STALE_S), fields)


def drawn_receivers(fix: Located) -> dict[str, dict[str, Any]]:
    """Return the id, position and altitude of each of a fix's receivers that has a known position, keyed by id."""
    places = {}
    for receiver in fix.receivers_used:
        if receiver.geolocation is not None:
            longitude, latitude, *altitude = receiver.geolocation.coordinates
            place = {
                "id": printable(receiver.id),
                "at": [latitude, longitude],
                "altitude_m": altitude[0] if altitude else None,
            }
            places[receiver.id] = place
    return places


def _place(centre: Coordinates | TrackPoint, ellipse: Ellipse | ErrorEllipse) -> dict[str, Any]:
    ring = [(round(latitude, 6), round(longitude, 6)) for latitude, longitude in ellipse_ring(centre, ellipse)[::2]]
    return {"at": [centre.latitude, centre.longitude], "ring": ring}


def _rings(geojson: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the error ellipses as GeoJSON geometries, largest first."""
    rings = []
    for feature in geojson.get("features", ()):
        geometry, properties = feature.get("geometry") or {}, feature.get("properties") or {}
        if geometry.get("type") in ("Polygon", "MultiPolygon"):
            rings.append({"confidence": properties.get("confidence"), "geometry": geometry})
    return rings


def _rows(fix: Located, track: TrackPoint | None) -> list[tuple[str, str]]:
    """Return the rows of a fix's popup, except for capture time and age, which the browser keeps up to date."""
    motion = f"{format_motion(track)}; {format_ellipse(track_ellipse(fix, track))}" if track else ""
    rows = [("Warnings", "; ".join(doubts(fix))), ("Track", motion), *fix_rows(fix, fix), ("Job", fix_id(fix))]
    return [(label, text) for label, text in rows if text]
