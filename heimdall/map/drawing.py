"""Prepare results for the page: only what it shows on the map and in popups."""

from dataclasses import dataclass
from typing import Any

import orjson

from heimdall.output.cot import DEFAULT_STALE_S, cot_event
from heimdall.output.event_data import Located, fix_id, fix_rows
from heimdall.output.terminal import is_doubtful, warnings
from heimdall.wire.events import SampleResult
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns


@dataclass(frozen=True, slots=True)
class Drawn:
    """A fix as the page needs it.

    Attributes:
        key: `{job_id}/{sample}`.
        cot: the fix as a Cursor on Target event.
    """

    key: str
    cot: str
    _fields: dict[str, Any]

    def text(self, number: int, session: str) -> bytes:
        """JSON with the number of the change that added the fix, and its session's identity."""
        return orjson.dumps({"number": number, "session": session, **self._fields})


def drawn_fix(fix: Located) -> Drawn:
    """Prepare a fix, its ellipses and the text of its popup."""
    sample = fix.sample if isinstance(fix, SampleResult) else 0
    key = f"{fix.job_id}/{sample}"
    when = fix.capture_time or fix.timestamp
    fields = {
        "job_id": fix.job_id,
        "sample": sample,
        "model_version": printable(fix.model_version),
        "heard_at": [place["at"] for place in drawn_receivers(fix).values()],
        "at": [fix.position.latitude, fix.position.longitude],
        "time_s": parse_datetime_ns(when) / NANOSECONDS,
        "captured": fix.capture_time,
        "age_ms": fix.age_ms,
        "doubtful": is_doubtful(fix),
        "rings": _rings(fix.geojson),
        "rows": [(label, printable(text)) for label, text in _rows(fix)],
    }
    return Drawn(key, cot_event(fix, stale_s=DEFAULT_STALE_S), fields)


def drawn_receivers(fix: Located) -> dict[str, dict[str, Any]]:
    """The receivers with known positions: id → `{id, at: [latitude, longitude], altitude_m}`."""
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


def _rings(geojson: dict[str, Any]) -> list[dict[str, Any]]:
    """The error ellipses as GeoJSON geometries, largest first."""
    rings = []
    for feature in geojson.get("features", ()):
        geometry, properties = feature.get("geometry") or {}, feature.get("properties") or {}
        if geometry.get("type") in ("Polygon", "MultiPolygon"):
            rings.append({"confidence": properties.get("confidence"), "geometry": geometry})
    return rings


def _rows(fix: Located) -> list[tuple[str, str]]:
    """The popup's rows, except capture time and age, which the page keeps up to date."""
    rows = [*fix_rows(fix, fix), ("Warnings", "; ".join(warnings(fix))), ("Job", fix_id(fix))]
    return [(label, text) for label, text in rows if text]
