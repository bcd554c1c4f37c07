"""`heimdall locate --arrivals`: what the stamps say about their sigma and unit, local metres, and a live pipe."""

import json
import math
import re
import subprocess
import sys
from pathlib import Path

import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from heimdall.cli import app
from tests.support import room
from tests.support.stamps import DEVICE, NOON_NS, RECEIVERS, chirpstack, lines, stamps, table, uplinks


@pytest.fixture
def locate(tmp_path, monkeypatch):
    """Locate a table's text; returns the printed results and the messages."""
    monkeypatch.chdir(tmp_path)

    def saved_and_located(text, options, receivers=RECEIVERS):
        Path("arrivals.csv").write_text(text)
        Path("receivers.csv").write_text(receivers)
        line = f"locate --local --json --arrivals arrivals.csv --receivers receivers.csv {options}"
        ran = CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"}, catch_exceptions=False)
        return [json.loads(line) for line in ran.stdout.splitlines()], ran.stderr

    return saved_and_located


def test_a_room_is_calibrated_without_a_sigma(locate):
    """The default follows the network's size: with 100 ns, all anchors would be at one site."""
    Path("anchors.csv").write_text(room.ANCHORS)
    Path("references.csv").write_text(room.table(room.blinks({"beacon": (2, 2)}, 40), clocks=room.FREE))
    line = "calibrate --receivers anchors.csv --arrivals references.csv --at 2,2,1 --out clocks.csv"
    assert CliRunner().invoke(app, line.split()).exit_code == 0
    text = room.table(room.blinks({"tag": (1, 3)}, 20), clocks=room.FREE)
    results, _ = locate(text, "--height 1m", Path("clocks.csv").read_text())
    assert max(room.error_m(one, (1, 3)) for one in results) < 0.2
    assert max(one["ellipses"][-1]["semi_major_m"] for one in results) < 0.5


def test_a_source_is_the_session_of_its_jobs(locate):
    """Followers know only the session. A name that is too long for one is still a source."""
    text = room.table(room.blinks({"cart": (1, 3), "x" * 129: (2, 2)}, 1))
    results, _ = locate(text, "--time-sigma 0.1ns", room.ANCHORS)
    assert {one["source"]: one["session_id"] for one in results} == {"cart": "cart", "x" * 129: None}


def test_a_sigma_that_the_receivers_overrule_is_said_to_have_no_effect(locate):
    """Unless a receiver still needs it."""
    header, *rows = RECEIVERS.splitlines()
    for last, is_said in (("50", True), ("", False)):
        stating = "\n".join([f"{header},time_sigma_ns", *(f"{row},50" for row in rows[:-1]), f"{rows[-1]},{last}"])
        _, messages = locate(table([stamps()]), "--time-sigma 3us", stating)
        assert ("--time-sigma has no effect" in messages) == is_said


def codes(result):
    """Of its warnings."""
    return [one["code"] for one in result["warnings"]]


def error_m(result):
    """Distance from the device."""
    return Geodesic.WGS84.Inverse(*result["position"].values(), *DEVICE)["s12"]


@pytest.mark.parametrize("heard_by", [(3, 3, 4), (5,)])
def test_a_sigma_that_is_far_too_small_is_estimated(locate, heard_by):
    """Fixes that cannot check themselves are doubted too. Stamps that the solver leaves out still count."""
    results, messages = locate(table(uplinks(240, 2700, heard_by)), "--time-sigma 100ns")
    assert float(re.search(r"about ([\d.]+) µs; give --time-sigma \1us", messages)[1]) == pytest.approx(2.7, rel=0.2)
    assert all("inconsistent" in one["flags"] and "sigma_too_small" in codes(one) for one in results)


def test_a_sigma_that_is_far_too_large_doubts_no_fix(locate):
    """Their ellipses hold the transmitter."""
    results, messages = locate(table(uplinks(60, 100)), "--time-sigma 3us")
    assert float(re.search(r"too large.* give --time-sigma (\d+)ns", messages)[1]) == pytest.approx(100, rel=0.2)
    assert not any("inconsistent" in one["flags"] for one in results)


@pytest.mark.parametrize("every", [1000, 20, 1])
def test_a_right_sigma_is_not_blamed_for_a_faulty_receiver(locate, every):
    """Whether it is wrong once, sometimes or always."""
    heard = [one | {"g2": one["g2"] + 8000 * (index % every == 0)} for index, one in enumerate(uplinks(100, 100))]
    results, messages = locate(table(heard), "--time-sigma 100ns")
    assert len(results) == 100
    assert "scatter" not in messages


def test_microseconds_from_any_origin_are_doubted(locate):
    """Three such stamps fit a place in the middle of the receivers, which is not impossible."""
    heard = [{name: (stamp - NOON_NS) // 1000 for name, stamp in one.items()} for one in uplinks(5, 100, (3,))]
    results, messages = locate(table(heard), "--time-sigma 100ns")
    assert ["stamp_unit" in codes(one) for one in results] == [True] * 5
    assert "may hold microseconds" in messages


def test_an_unknown_gateway_is_named_in_the_result(locate):
    """The others locate the device."""
    (result,), messages = locate(table([stamps() | {"new": NOON_NS}]), "--time-sigma 100ns")
    assert error_m(result) < 10
    assert [one["id"] for one in result["receivers_ignored"]] == ["new"]
    assert "receptions left out: 1; the first was new in t0" in messages


@pytest.mark.parametrize(("east_m", "north_m"), [(0, 0), (412_000, 5_654_000)])
def test_local_metres_give_an_answer_in_local_metres(locate, east_m, north_m):
    """Of a room, or of a national grid."""
    anchors = {f"a{x}{y}{z}": (x, y, z) for x in (0, 12) for y in (0, 9) for z in (0, 3)}
    rows = "".join(f"{name},{x + east_m},{y + north_m},{z}\n" for name, (x, y, z) in anchors.items())
    text = table([{name: f"{math.dist(place, (4, 6, 1.2)) / 0.2997:.4f}" for name, place in anchors.items()}])
    (result,), _ = locate(text, "--time-sigma 0.1ns --height 1.5m --height-sigma 1m", f"name,x_m,y_m,z_m\n{rows}")
    assert result["local_position"] == pytest.approx({"x_m": 4 + east_m, "y_m": 6 + north_m, "z_m": 1.2}, abs=0.02)


def test_a_live_pipe_is_answered_while_it_is_open():
    """As from mosquitto_sub. The count of what was skipped comes at the end."""
    command = [
        Path(sys.executable).with_name("heimdall"),
        *["locate", "--local", "--json", "--time-sigma", "3us", "--arrivals", "-"],
    ]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, text=True, **pipes) as process:
        for _ in range(2):
            process.stdin.write(lines(chirpstack({"g1": NOON_NS}), chirpstack(stamps())))
            process.stdin.flush()
            assert error_m(json.loads(process.stdout.readline())) < 10
        _, messages = process.communicate()
    assert process.returncode == 0
    assert "2 of 4 uplinks were not located" in messages
