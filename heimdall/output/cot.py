"""Fixes as Cursor on Target events (version 2.0), for TAK clients and servers.

| CoT | from |
|---|---|
| `uid` | the session, so that a source moves on the map; without one, the job |
| `type` | `a-u-G`: an atom of unknown affiliation on the ground |
| `how` | `m-f`: made by machine, fused from several sensors |
| `time`, `start` | time of the fix; time of the capture |
| `point` | the position; `ce` = 1 sigma of a circle with the same mean variance, metres; unknown height |
| `detail/shape/ellipse` | the largest ellipse: whole axes (not semi-axes) in metres, degrees clockwise from north |
"""

import math
from typing import Final
from xml.etree import ElementTree as ET

from heimdall.output.event_data import Located, fix_id, largest_ellipse
from heimdall.output.terminal import format_age, format_decimal
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

DEFAULT_STALE_S: Final = 60.0
"""Default lifetime of an event."""
UNKNOWN: Final = "9999999.0"


def cot_event(fix: Located, *, stale_s: float) -> str:
    """Format a fix as an event: XML on one line.

    Args:
        fix: a located sample.
        stale_s: time after which clients may grey it out, seconds.
    """
    made_ns = parse_datetime_ns(fix.timestamp)
    event = ET.Element(
        "event",
        version="2.0",
        uid=f"heimdall.{printable(fix.session_id or fix_id(fix))}",
        type="a-u-G",
        how="m-f",
        time=_zulu(made_ns),
        start=_zulu(parse_datetime_ns(fix.capture_time or fix.timestamp)),
        stale=_zulu(made_ns + round(stale_s * NANOSECONDS)),
    )
    ET.SubElement(
        event,
        "point",
        lat=f"{fix.position.latitude:.7f}",
        lon=f"{fix.position.longitude:.7f}",
        hae=UNKNOWN,
        ce=f"{_circular_sigma_m(fix):.1f}",
        le=UNKNOWN,
    )
    _detail(event, fix)
    return ET.tostring(event, encoding="unicode")


def _detail(event: ET.Element, fix: Located) -> None:
    detail = ET.SubElement(event, "detail")
    ET.SubElement(detail, "contact", callsign=printable(fix.session_id or fix.job_id))
    largest = largest_ellipse(fix)
    shape = ET.SubElement(detail, "shape")
    ET.SubElement(
        shape,
        "ellipse",
        major=f"{2 * largest.semi_major_m:.1f}",
        minor=f"{2 * largest.semi_minor_m:.1f}",
        angle=f"{largest.azimuth_deg:.1f}",
    )
    remarks = ET.SubElement(detail, "remarks")
    flags = "".join(f"; {remark}" for remark in _remarks(fix))
    remarks.text = printable(f"job {fix_id(fix)}; ellipse {largest.confidence:.0%}; model {fix.model_version}{flags}")


def _remarks(fix: Located) -> list[str]:
    """The flags by name, then their explanations."""
    remarks = [flag for flag in fix.flags if flag != "stale"]
    remarks += [*(fix.quality.notes if fix.quality else ()), *(warning.detail for warning in fix.warnings)]
    if fix.second_position:
        remarks.append(f"also fits {format_decimal(fix.second_position.position)}")
    if "stale" in fix.flags and fix.age_ms is not None:
        remarks.append(f"captured {format_age(fix.age_ms)} before it was located")
    return list(dict.fromkeys(remarks))


def _circular_sigma_m(fix: Located) -> float:
    (east, _), (_, north) = fix.covariance_m2
    return math.sqrt((east + north) / 2)


def _zulu(instant_ns: int) -> str:
    """Format a time with milliseconds, which all clients accept."""
    return format_datetime_ns(instant_ns)[:-7] + "Z"
