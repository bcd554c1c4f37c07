"""Tests for converting fixes to Cursor on Target (CoT) events."""

import math
from xml.etree import ElementTree as ET

import pytest

from heimdall.output.exports.cot import cot_event
from heimdall.wire.events import SampleResult
from tests.support.fake_worker import FIX, JOB, result

SMALL = {"semi_major_m": 10.0, "semi_minor_m": 5.0, "azimuth_deg": 1.0, "confidence": 0.68, "area_m2": 157.0}


def event(**changes: object) -> ET.Element:
    """Convert a fix to a CoT event and return the parsed XML."""
    return ET.fromstring(cot_event(result("job-1", **changes), stale_s=30))


def test_event_has_all_required_cot_fields() -> None:
    """An event has a version, a type, three UTC times with milliseconds, and a point with all five attributes."""
    root = event()
    assert (root.tag, root.get("version"), root.get("type"), root.get("how")) == ("event", "2.0", "a-u-G", "m-f")
    assert (root.get("time"), root.get("stale")) == ("2026-01-09T15:00:03.000Z", "2026-01-09T15:00:33.000Z")
    assert root.get("start") == "2026-01-09T15:00:02.123Z"
    point = root.find("point")
    assert point is not None
    assert set(point.attrib) == {"lat", "lon", "hae", "ce", "le"}
    assert point.attrib["hae"] == point.attrib["le"] == "9999999.0"


def test_the_error_circle_is_one_sigma() -> None:
    """The circular error `ce` is the square root of the mean of the variances along the two ellipse axes."""
    point = event(covariance_m2=[[9e4, 0.0], [0.0, 1e4]]).find("point")
    assert point is not None
    assert float(point.attrib["ce"]) == pytest.approx(math.sqrt(5e4), abs=0.1)


def test_event_contains_the_largest_ellipse() -> None:
    """The largest ellipse is exported with its azimuth and axis lengths in metres.

    The lengths are full axes, because ATAK halves them to get the semi-axes.
    """
    ellipse = event(ellipses=[SMALL, FIX["ellipse"], SMALL]).find("detail/shape/ellipse")
    assert ellipse is not None
    assert dict(ellipse.attrib) == {"major": "4820.0", "minor": "1700.0", "angle": "31.0"}


def test_uid_is_the_session_id_or_else_the_job_id() -> None:
    """The CoT uid is based on the fix's session id if it has one, or else on its job id and batch item index."""
    assert event(session_id="fox").get("uid") == "heimdall.fox"
    assert event(session_id=None).get("uid") == "heimdall.job-1"
    sample = SampleResult.model_validate({**JOB, **FIX, "job_id": "many", "session_id": None, "sample": 3})
    assert ET.fromstring(cot_event(sample, stale_s=1)).get("uid") == "heimdall.many/3"


def test_text_is_escaped_and_on_one_line() -> None:
    """Any session name gives a well-formed document on one line."""
    text = cot_event(result("job-1", session_id='<"&\n'), stale_s=1)
    assert "\n" not in text
    assert ET.fromstring(text).get("uid") == 'heimdall.<"&\\u000a'


@pytest.mark.parametrize("character", ["\ufdd0", "\ufffe", "\uffff", "\U0001ffff", "\ud800"])
def test_characters_that_xml_does_not_allow_are_escaped(character: str) -> None:
    """Illegal XML characters are escaped, because a single bad session name would break the whole stream."""
    fix = result("job-1").model_copy(update={"session_id": f"fox{character}"})
    name = ET.fromstring(cot_event(fix, stale_s=1)).get("uid")
    assert name in (f"heimdall.fox{character}", f"heimdall.fox\\u{ord(character):04x}")


def test_start_defaults_to_the_event_time_if_there_is_no_capture_time() -> None:
    """The `start` attribute is present even if the fix has no capture time."""
    assert event(capture_time=None).get("start") == event().get("time")
