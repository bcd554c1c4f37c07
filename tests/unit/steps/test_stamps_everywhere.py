"""What is checked and stated of stamps holds for tables, uplinks and Python alike."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.cli import app
from heimdall.steps import track
from tests.support.stamps import GATEWAYS, HEADER, NOON_NS, RECEIVERS, chirpstack, lines, stamps, table, uplinks


@pytest.fixture
def locate(tmp_path, monkeypatch):
    """Locate a text as a file or from a pipe; returns the printed results and the messages."""
    monkeypatch.chdir(tmp_path)
    Path("receivers.csv").write_text(RECEIVERS)

    def located(text, options="", *, source="saved"):
        Path("saved").write_text(text)
        line = f"locate --local --json --receivers receivers.csv --time-sigma 100ns --arrivals {source} {options}"
        ran = CliRunner().invoke(app, line.split(), input=text, catch_exceptions=False)
        return [json.loads(line) for line in ran.stdout.splitlines()], ran.stderr

    return located


def jobs(heard):
    """The stamps as a program would put them together."""
    listed = {one.id: dict(one) | {"time_sigma_ns": 100} for one in GATEWAYS}
    return [
        heimdall.Arrivals(receivers=[heimdall.Arrival(**listed[name], arrival_ns=at) for name, at in one.items()])
        for one in heard
    ]


def rounded(step_ns):
    """Of devices that send at any time."""
    heard = uplinks(30, 50)
    return [
        {name: (at + k * 37_123_457) // step_ns * step_ns for name, at in one.items()} for k, one in enumerate(heard)
    ]


def test_rounding_widens_the_ellipse_once_on_every_way(locate):
    """Steps of 4 µs add 1.15 µs to a sigma of 0.1."""
    heard = rounded(4000)
    of_table, said = locate(table(heard))
    expected = [one["ellipse"]["semi_major_m"] for one in of_table]
    assert min(expected) > 250
    assert said.count("a resolution of 4 µs") == 1
    read = heimdall.read_arrivals("saved", "receivers.csv", time_sigma_ns=100)
    for given in (read, jobs(heard)):
        found = [one.ellipse.semi_major_m for one in heimdall.Locator().locate_many(given)]
        assert found == pytest.approx(expected, rel=1e-3)
    of_uplinks, said = locate(lines(*map(chirpstack, heard)), source="-")
    assert [one["ellipse"]["semi_major_m"] for one in of_uplinks] == pytest.approx(expected, rel=1e-3)
    assert "a resolution of 4 µs" in said


def test_whole_milliseconds_give_no_fix(locate):
    """Not even from a stream's first uplink. One such gateway among good ones is left out."""
    heard = rounded(10**6)
    found, said = locate(lines(chirpstack(heard[0])), source="-")
    assert (found, "whole milliseconds" in said) == ([], True)
    assert all("no position is left" in str(one) for one in heimdall.Locator().locate_many(jobs(heard)))
    exact = stamps(NOON_NS + 400_000)
    (fix,), _ = locate(lines(chirpstack(exact | {"g1": NOON_NS})))
    assert [(one["id"], "whole milliseconds" in one["reason"]) for one in fix["receivers_ignored"]] == [("g1", True)]


def test_python_doubts_a_sigma_as_the_command_does(locate, caplog):
    """With the same words, for the same fixes; but it names no option of the command."""
    heard = list(uplinks(100, 1500))
    expected = [one["warnings"][-1] for one in locate(table(heard))[0]]
    for one in expected:
        one["detail"] = one["detail"].replace("give --time-sigma 1.3us", "correct the receivers' time_sigma_ns")
    caplog.clear()
    assert [one.warnings[-1].model_dump() for one in heimdall.Locator().locate_many(jobs(heard))] == expected
    assert (expected[0]["code"], "times too small" in caplog.text) == ("sigma_too_small", True)


@pytest.mark.parametrize("saved", [lambda one: lines(*one), json.dumps, lambda one: json.dumps(one, indent=2)])
def test_saved_uplinks_are_read(locate, saved):
    """As lines, or as an array. They state their gateways' places."""
    found, _ = locate(saved([chirpstack(stamps(NOON_NS + 123))] * 2))
    assert [one["position"]["latitude"] for one in found] == pytest.approx([52.02] * 2, abs=1e-4)
    assert len(heimdall.read_arrivals("saved")) == 2


@pytest.mark.parametrize("source", ["-", "saved"])
@pytest.mark.parametrize("lost", [1, 20, 190, -3])
def test_uplinks_may_be_joined_within_a_line(locate, source, lost):
    """The rest of that line is skipped, and said to be."""
    line = lines(chirpstack(stamps(NOON_NS + 123)))
    found, said = locate(line[lost:] + line, source=source)
    assert (["position" in one for one in found], "line 1 is only the end of one" in said) == ([True], True)


@pytest.mark.parametrize("text", [table([stamps(NOON_NS + 123)]), lines(chirpstack(stamps(NOON_NS + 123)))])
def test_the_frequency_and_the_date_reach_the_result(locate, text):
    """The frequency decides between ground wave and sky wave."""
    (fix,), _ = locate(text, "--freq 10M")
    assert (fix["center_frequency_hz"], fix["capture_time"][:19]) == (10e6, "2026-01-01T12:00:00")


@pytest.mark.parametrize("source", ["-", "saved"])
@pytest.mark.parametrize(
    ("cell", "options", "height_m"),
    [
        ("700", "", 700),
        ("{row}00", "", None),
        ("FL350", "", None),
        ("700", "--height 2km", 2000),
        ("700", "--propagation ground", None),
    ],
)
def test_a_column_altitude_counts_only_as_one_height_that_nothing_contradicts(locate, source, cell, options, height_m):
    """Tables with the receivers' altitudes, or with feet, were located by release 0.3.0, which ignored the column."""
    rows = (f"t,{name},{at},{cell.format(row=row)}\n" for row, (name, at) in enumerate(stamps(123).items(), 1))
    (fix,), said = locate(f"{HEADER},altitude\n{''.join(rows)}", f"{options} --height-sigma 1m", source=source)
    assert fix["path"]["height_m"] == (height_m and pytest.approx(height_m, abs=5))
    assert ("the column altitude is ignored" in said) == (height_m != 700)


@pytest.mark.parametrize(("limit", "longest"), [(track._MOST_TRACKS, 2), (1000, 1)])
def test_many_sources_keep_their_tracks_or_the_user_is_told(locate, monkeypatch, limit, longest):
    """1,001 sources, twice each."""
    monkeypatch.setattr(track, "_MOST_TRACKS", limit)
    heard = list(stamps(0).items())[:3]
    rows = (f"t{k},{name},{NOON_NS + k * 10**7 + at},s{k % 1001}\n" for k in range(2002) for name, at in heard)
    found, said = locate(f"{HEADER},source\n{''.join(rows)}", "--tracks")
    assert max(one["track"]["fixes"] for one in found) == longest
    assert ("some tracks begin again" in said) == (longest == 1)
