"""Fixes and tracks as Cursor on Target events (version 2.0), for TAK clients and servers.

| CoT | from |
|---|---|
| `uid` | the source or session, so that it moves on the map; without one, the job. A track has a uid of its own |
| `type` | `a-u-G`: an atom of unknown affiliation on the ground |
| `how` | `m-f`: made by machine, fused from several sensors |
| `time`, `start` | time of the fix; time of the capture |
| `point` | the position; `ce` = 1 sigma of a circle with the same mean variance, metres; unknown height |
| `detail/shape/ellipse` | the largest ellipse: whole axes (not semi-axes) in metres, degrees clockwise from north |
| `detail/track` | of a track whose speed is known: course in degrees clockwise from north, speed in m/s |
"""

import math
from collections.abc import Sequence
from typing import Final
from xml.etree import ElementTree as ET

from heimdall.numerics.geo.ellipse import ErrorEllipse
from heimdall.numerics.tracking.track import TrackPoint
from heimdall.output.entries import Entry, Found, Mark
from heimdall.output.event_data import Located, fix_id, format_motion, largest_ellipse, track_ellipse
from heimdall.output.exports.export import Export
from heimdall.output.wording import doubting_flags, doubts, format_age, format_decimal
from heimdall.wire.result import Ellipse
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

UNKNOWN: Final = "9999999.0"


class CotEvents(Export):
    """Writes Cursor on Target events, one per line: an event for each fix, and another for its track."""

    def add(self, entries: Sequence[Entry]) -> None:
        """Write the next events."""
        events, stale_s = [], self._options.stale_s
        for found in (entry for entry in entries if isinstance(entry, Found)):
            events.append(cot_event(found.fix, stale_s=stale_s, source=found.source, marks=found.marks))
            if found.track:
                events.append(_track_event(found, found.track, stale_s))
        self._write("".join(f"{event}\n" for event in events).encode())


def cot_event(fix: Located, *, stale_s: float, source: str | None = None, marks: Sequence[Mark] = ()) -> str:
    """Format a fix as a one-line Cursor on Target event. Clients may grey it out after `stale_s` seconds."""
    source = source or fix.session_id
    event = _event(f"heimdall.{source or fix_id(fix)}", fix.timestamp, fix.capture_time, stale_s)
    _add_point(event, fix)
    largest = largest_ellipse(fix)
    remarks = [f"job {fix_id(fix)}", f"ellipse {largest.confidence:.0%}", f"model {fix.model_version}", *_remarks(fix)]
    _add_detail(event, source or fix.job_id, largest, [*remarks, *(mark.compared_with(fix) for mark in marks)])
    return ET.tostring(event, encoding="unicode")


def _track_event(found: Found, point: TrackPoint, stale_s: float) -> str:
    """Format a transmitter's track, as updated by a fix, as a Cursor on Target event."""
    fix = found.fix
    uid = f"heimdall-track.{fix.publisher or ''}/{found.track_name}"
    event = _event(uid, fix.timestamp, found.track_time, stale_s)
    _add_point(event, point)
    ellipse = track_ellipse(fix, point)
    remarks = [f"track of {format_motion(point)}", f"ellipse {ellipse.confidence:.0%}"]
    detail = _add_detail(event, f"{found.track_name} track", ellipse, remarks)
    if point.speed_known:
        motion = {"course": f"{round(point.course_deg, 1) % 360:.1f}", "speed": f"{point.speed_m_s:.2f}"}
        # The element must have a course; its error says that it may be any.
        ET.SubElement(detail, "track", motion if point.course_known else motion | {"course": "0.0", "eCourse": "180"})
    return ET.tostring(event, encoding="unicode")


def _event(uid: str, made: str, captured: str | None, stale_s: float) -> ET.Element:
    made_ns = parse_datetime_ns(made)
    return ET.Element(
        "event",
        version="2.0",
        uid=printable(uid),
        type="a-u-G",
        how="m-f",
        time=_zulu(made_ns),
        start=_zulu(parse_datetime_ns(captured or made)),
        stale=_zulu(made_ns + round(stale_s * NANOSECONDS)),
    )


def _add_point(event: ET.Element, place: Located | TrackPoint) -> None:
    at = place if isinstance(place, TrackPoint) else place.position
    (east, _), (_, north) = place.covariance_m2
    sigma_m = f"{math.sqrt((east + north) / 2):.1f}"
    ET.SubElement(
        event, "point", lat=f"{at.latitude:.7f}", lon=f"{at.longitude:.7f}", hae=UNKNOWN, ce=sigma_m, le=UNKNOWN
    )


def _add_detail(event: ET.Element, callsign: str, ellipse: Ellipse | ErrorEllipse, remarks: list[str]) -> ET.Element:
    detail = ET.SubElement(event, "detail")
    ET.SubElement(detail, "contact", callsign=printable(callsign))
    ET.SubElement(
        ET.SubElement(detail, "shape"),
        "ellipse",
        major=f"{2 * ellipse.semi_major_m:.1f}",
        minor=f"{2 * ellipse.semi_minor_m:.1f}",
        angle=f"{ellipse.azimuth_deg:.1f}",
    )
    ET.SubElement(detail, "remarks").text = printable("; ".join(remarks))
    return detail


def _remarks(fix: Located) -> list[str]:
    """Return the remarks for a fix's event: the names of its flags, followed by its warnings."""
    remarks = [*doubting_flags(fix), *doubts(fix)]
    if fix.second_position:
        remarks.append(f"also fits {format_decimal(fix.second_position.position)}")
    if "stale" in fix.flags and fix.age_ms is not None:
        remarks.append(f"captured {format_age(fix.age_ms)} before it was located")
    return list(dict.fromkeys(remarks))


def _zulu(instant_ns: int) -> str:
    """Format a UTC timestamp with millisecond precision, which all Cursor on Target clients accept."""
    return format_datetime_ns(instant_ns)[:-7] + "Z"
