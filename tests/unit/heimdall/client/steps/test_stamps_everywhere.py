"""Tests that timestamp checks behave the same for tables, LoRaWAN uplinks and the Python API."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.client.steps import track
from heimdall_apps.cli.main import app
from tests.support.stamps import GATEWAYS, HEADER, NOON_NS, RECEIVERS, chirpstack, lines, stamps, table, uplinks


@pytest.fixture
def locate(tmp_path, monkeypatch):
    """Return a function that locates text from a file or a pipe, and returns the results and standard error."""
    monkeypatch.chdir(tmp_path)
    Path("receivers.csv").write_text(RECEIVERS)

    def located(text, options="", *, source="saved"):
        Path("saved").write_text(text)
        line = f"locate --local --json --receivers receivers.csv --time-sigma 100ns --arrivals {source} {options}"
        ran = CliRunner().invoke(app, line.split(), input=text, catch_exceptions=False)
        return [json.loads(line) for line in ran.stdout.splitlines()], ran.stderr

    return located


def jobs(heard):
    """Build `Arrivals` jobs from timestamps, as a user of the Python API would."""
    listed = {gateway.id: dict(gateway) | {"time_sigma_ns": 100} for gateway in GATEWAYS}
    return [
        heimdall.Arrivals(receivers=[heimdall.Arrival(**listed[name], arrival_ns=at) for name, at in uplink.items()])
        for uplink in heard
    ]


def rounded(step_ns):
    """Return the timestamps of 30 uplinks sent at arbitrary times, rounded down to multiples of `step_ns`."""
    heard = uplinks(30, 50)
    return [
        {name: (at + k * 37_123_457) // step_ns * step_ns for name, at in uplink.items()}
        for k, uplink in enumerate(heard)
    ]


def test_timestamp_rounding_widens_the_ellipse_equally_for_every_input_type(locate):
    """The rounding error of timestamps is included in their sigma exactly once, whatever the input type.

    Rounding to 4 µs has a sigma of 4/√12 = 1.15 µs, which is far above the specified sigma of 0.1 µs.
    """
    heard = rounded(4000)
    of_table, stderr = locate(table(heard))
    expected = [fix["ellipse"]["semi_major_m"] for fix in of_table]
    assert min(expected) > 250
    assert stderr.count("a resolution of 4 µs") == 1
    read = heimdall.read_arrivals("saved", "receivers.csv", time_sigma_ns=100)
    for given in (read, jobs(heard)):
        found = [fix.ellipse.semi_major_m for fix in heimdall.Locator().locate_many(given)]
        assert found == pytest.approx(expected, rel=1e-3)
    of_uplinks, stderr = locate(lines(*map(chirpstack, heard)), source="-")
    assert [fix["ellipse"]["semi_major_m"] for fix in of_uplinks] == pytest.approx(expected, rel=1e-3)
    assert "a resolution of 4 µs" in stderr


def test_timestamps_rounded_to_milliseconds_give_no_fix(locate):
    """Millisecond timestamps are rejected from the first uplink on, and a single such gateway is excluded."""
    heard = rounded(10**6)
    found, stderr = locate(lines(chirpstack(heard[0])), source="-")
    assert (found, "whole milliseconds" in stderr) == ([], True)
    assert all("too coarse for locating" in str(outcome) for outcome in heimdall.Locator().locate_many(jobs(heard)))
    exact = stamps(NOON_NS + 400_000)
    (fix,), _ = locate(lines(chirpstack(exact | {"g1": NOON_NS})))
    assert [(rx["id"], "whole milliseconds" in rx["reason"]) for rx in fix["receivers_ignored"]] == [("g1", True)]


def test_python_api_warns_about_a_too_small_sigma_like_the_command(locate, caplog):
    """The API gives the same warnings as the command, but without referring to command-line options."""
    heard = list(uplinks(100, 1500))
    expected = [fix["warnings"][-1] for fix in locate(table(heard))[0]]
    for warning in expected:
        warning["detail"] = warning["detail"].replace("give --time-sigma 1.3us", "correct the receivers' time_sigma_ns")
    caplog.clear()
    assert [fix.warnings[-1].model_dump() for fix in heimdall.Locator().locate_many(jobs(heard))] == expected
    assert (expected[0]["code"], "times too small" in caplog.text) == ("sigma_too_small", True)


@pytest.mark.parametrize(
    "saved", [lambda events: lines(*events), json.dumps, lambda events: json.dumps(events, indent=2)]
)
def test_saved_uplinks_are_read(locate, saved):
    """Saved uplinks are read from JSON Lines or a JSON array, and need no receiver table."""
    found, _ = locate(saved([chirpstack(stamps(NOON_NS + 123))] * 2))
    assert [fix["position"]["latitude"] for fix in found] == pytest.approx([52.02] * 2, abs=1e-4)
    assert len(heimdall.read_arrivals("saved")) == 2


@pytest.mark.parametrize("source", ["-", "saved"])
@pytest.mark.parametrize("lost", [1, 20, 190, -3])
def test_uplink_stream_may_start_in_the_middle_of_a_line(locate, source, lost):
    """A partial first line is skipped with a note."""
    line = lines(chirpstack(stamps(NOON_NS + 123)))
    found, stderr = locate(line[lost:] + line, source=source)
    assert (["position" in outcome for outcome in found], "skipping line 1, which is incomplete" in stderr) == (
        [True],
        True,
    )


@pytest.mark.parametrize("text", [table([stamps(NOON_NS + 123)]), lines(chirpstack(stamps(NOON_NS + 123)))])
def test_the_frequency_and_the_date_reach_the_result(locate, text):
    """The result has the date of the timestamps and the `--freq` value, which selects ground or sky wave."""
    (fix,), _ = locate(text, "--freq 10M")
    assert (fix["center_frequency_hz"], fix["capture_time"][:19]) == (10e6, "2026-01-01T12:00:00")


@pytest.mark.parametrize("source", ["-", "saved"])
@pytest.mark.parametrize(
    ("cell", "options", "height_m"),
    [
        ("700", "", 700),
        ("{row}00", "", None),
        ("700", "--height 2km", 2000),
    ],
)
def test_altitude_column_is_used_only_if_it_gives_one_unambiguous_height(locate, source, cell, options, height_m):
    """A column `altitude` that differs between the rows of a transmission is not the transmitter's."""
    rows = (f"t,{name},{at},{cell.format(row=row)}\n" for row, (name, at) in enumerate(stamps(123).items(), 1))
    (fix,), stderr = locate(f"{HEADER},altitude\n{''.join(rows)}", f"{options} --height-sigma 1m", source=source)
    assert fix["path"]["height_m"] == (None if height_m is None else pytest.approx(height_m, abs=5))
    assert ("the column altitude is ignored" in stderr) == (height_m != 700)


@pytest.mark.parametrize(("cell", "options"), [("FL350", ""), ("700", "--propagation ground")])
def test_altitude_that_cannot_be_used_is_refused(locate, cell, options):
    """Dropping it would put an aircraft on the ground."""
    rows = (f"t,{name},{at},{cell}\n" for name, at in stamps(123).items())
    (error,), _ = locate(f"{HEADER},altitude\n{''.join(rows)}", f"{options} --height-sigma 1m")
    assert (error["reason"], "line 2" in error["detail"]) == ("faulty_row", True)


@pytest.mark.parametrize(("limit", "longest"), [(track._MOST_TRACKS, 2), (1000, 1)])
def test_exceeding_the_track_limit_gives_a_warning(locate, monkeypatch, limit, longest):
    """By default 1,001 sources all keep their tracks. With a limit of 1,000, tracks restart and a warning says so."""
    monkeypatch.setattr(track, "_MOST_TRACKS", limit)
    heard = list(stamps(0).items())[:3]
    rows = (f"t{k},{name},{NOON_NS + k * 10**7 + at},s{k % 1001}\n" for k in range(2002) for name, at in heard)
    found, stderr = locate(f"{HEADER},source\n{''.join(rows)}", "--tracks")
    assert max(fix["track"]["fixes"] for fix in found) == longest
    assert ("some tracks restart" in stderr) == (longest == 1)
