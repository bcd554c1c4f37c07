"""Tests for `heimdall follow --tracks` in each output format."""

import csv
import json
from xml.etree import ElementTree as ET

import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from heimdall.wire.events import COMPLETE, CompleteEvent
from heimdall_apps.cli.main import app
from tests.support.fake_worker import result

FIXES = 20


@pytest.fixture(autouse=True)
def flight(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fake an event stream from a transmitter flying east at 100 m/s, ending with a fix that has no session."""

    async def follow(*_, **__):
        for second in range(FIXES + 1):
            at = Geodesic.WGS84.Direct(45, 7, 90, 100 * second)
            fix = result(
                f"job-{second}",
                position={"latitude": at["lat2"], "longitude": at["lon2"]},
                covariance_m2=[[400, 0], [0, 100]],
                capture_time=f"2026-01-01T00:00:{second:02}.123Z",
                session_id="a<b" if second < FIXES else None,
            )
            yield CompleteEvent(event=COMPLETE, timestamp=fix.timestamp, data=fix)

    monkeypatch.setattr("heimdall_apps.cli.commands.follow.follow", follow)


def lines(*options: str) -> list[str]:
    """Run `heimdall follow` and return the lines of its standard output."""
    ran = CliRunner().invoke(app, ["follow", *options])
    assert ran.exit_code == 0, ran.output
    assert ran.stderr.count("without a session") == ("--tracks" in options)
    return ran.stdout.removesuffix("\n").split("\n")


@pytest.mark.parametrize("form", [[], ["--json"], ["--cot"], ["--geojson-seq"]])
def test_tracks_option_adds_track_lines_without_changing_the_fixes(form: list[str]) -> None:
    """`--tracks` adds one line for each fix that belongs to a session."""
    plain, tracked = lines(*form), lines(*form, "--tracks")
    assert [line for line in tracked if "track" not in line] == plain
    assert len(tracked) == len(plain) + FIXES


def test_tracks_agree_in_json_geojson_and_cot() -> None:
    """All formats give the true speed and course. CoT uses full axis lengths and a separate uid for the track."""
    track = json.loads(lines("--tracks", "--json")[-2])["data"]
    assert (track["speed_m_s"], track["course_deg"]) == pytest.approx((100, 90), abs=2)
    assert (track["fixes"], track["session_id"]) == (FIXES, "a<b")
    assert track["capture_time"].startswith("2026-01-01T00:00:19.123")
    assert track["ellipse"]["semi_major_m"] == pytest.approx(2.4477 * track["covariance_m2"][0][0] ** 0.5, rel=1e-3)

    feature = json.loads(lines("--tracks", "--geojson-seq")[-2].removeprefix("\x1e"))
    assert feature["geometry"]["coordinates"][::-1] == pytest.approx(list(track["position"].values()))
    assert (feature["properties"]["kind"], feature["properties"]["speed_m_s"]) == ("track", track["speed_m_s"])
    assert "job_id" not in feature["properties"]

    fix, event = map(ET.fromstring, lines("--tracks", "--cot")[-3:-1])
    assert event.get("uid") != fix.get("uid")
    motion = {name: float(value) for name, value in event.find("detail/track").items()}
    assert motion == pytest.approx({"course": track["course_deg"], "speed": track["speed_m_s"]}, abs=0.1)
    major_m = float(event.find("detail/shape/ellipse").get("major"))
    assert major_m == pytest.approx(2 * track["ellipse"]["semi_major_m"], abs=0.1)


def test_shared_error_option_widens_the_track_ellipse() -> None:
    """Specifying an error that is common to all fixes widens the track's ellipse.

    The part of the error that all fixes have in common is not averaged out.
    """
    none, whole = (json.loads(lines("--tracks", "--json", "--shared-error", share)[-2])["data"] for share in "01")
    assert whole["covariance_m2"][0][0] - none["covariance_m2"][0][0] == pytest.approx(400, rel=1e-3)


def test_follow_command_supports_csv_kml_and_html_output(tmp_path) -> None:
    """Formats that need closing, such as KML and HTML, are completed when `follow` stops."""
    rows = list(csv.DictReader(lines("--tracks", "--csv")))
    assert (len(rows), rows[0]["source"]) == (FIXES + 1, "a<b")
    assert float(rows[-2]["speed_m_s"]) == pytest.approx(100, abs=2)
    document = ET.fromstring("\n".join(lines("--tracks", "--kml", "--map", str(tmp_path / "all.html"))))
    assert len(document.findtext(".//{*}LineString/{*}coordinates").split()) == FIXES
    assert f"<h1>{FIXES + 1} fixes" in (tmp_path / "all.html").read_text("utf-8")


def test_tracking_warns_once_about_fixes_without_a_capture_time(monkeypatch):
    """Tracking warns only once about fixes that have no capture time.

    Without capture times the track uses the worker's processing times, so its speed may be meaningless.
    """

    async def follow(*_, **__):
        for number in range(2):
            fix = result(f"job-{number}", capture_time=None, session_id="cart")
            yield CompleteEvent(event=COMPLETE, timestamp=fix.timestamp, data=fix)

    assert "capture time" not in CliRunner().invoke(app, ["follow", "--tracks"]).stderr
    monkeypatch.setattr("heimdall_apps.cli.commands.follow.follow", follow)
    assert CliRunner().invoke(app, ["follow", "--tracks"]).stderr.count("have no capture time") == 1
