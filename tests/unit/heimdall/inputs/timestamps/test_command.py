"""Tests for `heimdall locate --arrivals`: sigma and unit checks, local coordinates and live input."""

import json
import math
import re
import subprocess
import sys
from pathlib import Path

import pytest
from geographiclib.geodesic import Geodesic
from pyproj import Transformer
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from tests.support import room
from tests.support.stamps import DEVICE, HEADER, NOON_NS, PLACES, RECEIVERS, chirpstack, lines, stamps, table, uplinks


@pytest.fixture
def locate(tmp_path, monkeypatch):
    """Return a function that locates a table given as text, and returns the results and standard error."""
    monkeypatch.chdir(tmp_path)

    def saved_and_located(text, options, receivers=RECEIVERS):
        Path("arrivals.csv").write_text(text)
        Path("receivers.csv").write_text(receivers)
        line = f"locate --local --json --arrivals arrivals.csv --receivers receivers.csv {options}"
        ran = CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"}, catch_exceptions=False)
        return [json.loads(line) for line in ran.stdout.splitlines()], ran.stderr

    return saved_and_located


def test_indoor_network_is_calibrated_without_an_explicit_time_sigma(locate):
    """The default timing sigma scales with the size of the network.

    With a sigma of 100 ns, which is 30 m of path, all the anchors in a room would count as one site.
    """
    Path("anchors.csv").write_text(room.ANCHORS)
    Path("references.csv").write_text(room.table(room.blinks({"beacon": (2, 2)}, 40), clocks=room.FREE))
    line = "calibrate --receivers anchors.csv --arrivals references.csv --at 2,2,1 --out clocks.csv"
    assert CliRunner().invoke(app, line.split()).exit_code == 0
    text = room.table(room.blinks({"tag": (1, 3)}, 20), clocks=room.FREE)
    results, _ = locate(text, "--height 1m", Path("clocks.csv").read_text())
    assert max(room.error_m(fix, (1, 3)) for fix in results) < 0.2
    assert max(fix["ellipses"][-1]["semi_major_m"] for fix in results) < 0.5


@pytest.mark.parametrize(("column", "altitude"), [("3000", ""), ("500", ",3000"), ("", ",3000")])
def test_calibration_takes_the_height_from_the_table_unless_the_position_has_one(locate, column, altitude):
    """Perfect clocks that hear an aircraft get no offsets. Taken to be on the ground, it would give microseconds."""
    to_earth_centred = Transformer.from_crs("EPSG:4979", "EPSG:4978").transform
    aircraft = to_earth_centred(*DEVICE, 3000)
    flights_ns = {name: math.dist(aircraft, to_earth_centred(*at, 0)) / 0.2997 for name, at in PLACES.items()}
    arrivals = {name: NOON_NS + round(flight_ns) for name, flight_ns in flights_ns.items()}
    Path("receivers.csv").write_text(RECEIVERS)
    Path("references.csv").write_text(table([arrivals], lambda stamp: f"{stamp},{column}", f"{HEADER},height_m"))
    line = "calibrate --receivers receivers.csv --arrivals references.csv --out clocks.csv --json"
    ran = CliRunner().invoke(app, [*line.split(), "--at", f"{DEVICE[0]},{DEVICE[1]}{altitude}"])
    offsets_ns = [json.loads(row)["offset_ns"] for row in ran.stdout.splitlines()]
    assert offsets_ns == pytest.approx([0] * len(PLACES), abs=5)


def test_source_column_becomes_the_session_id(locate):
    """The table's `source` column becomes the session id in published events, unless the value is too long."""
    text = room.table(room.blinks({"cart": (1, 3), "x" * 129: (2, 2)}, 1))
    results, _ = locate(text, "--time-sigma 0.1ns", room.ANCHORS)
    assert {fix["source"]: fix["session_id"] for fix in results} == {"cart": "cart", "x" * 129: None}


def test_time_sigma_option_warns_if_every_receiver_has_its_own_sigma(locate):
    """`--time-sigma` is reported as having no effect unless at least one receiver lacks a sigma."""
    header, *rows = RECEIVERS.splitlines()
    for last, is_warned in (("50", True), ("", False)):
        stating = "\n".join([f"{header},time_sigma_ns", *(f"{row},50" for row in rows[:-1]), f"{rows[-1]},{last}"])
        _, messages = locate(table([stamps()]), "--time-sigma 3us", stating)
        assert ("--time-sigma has no effect" in messages) == is_warned


def codes(result):
    """Return the warning codes of a JSON result."""
    return [warning["code"] for warning in result["warnings"]]


def error_m(result):
    """Return the distance in metres from a JSON result to the true position of the device."""
    return Geodesic.WGS84.Inverse(*result["position"].values(), *DEVICE)["s12"]


@pytest.mark.parametrize("heard_by", [(3, 3, 4), (5,)])
def test_far_too_small_time_sigma_is_detected_and_a_better_value_suggested(locate, heard_by):
    """If the timing sigma is far too small, every fix is flagged, even fixes from only three receivers.

    The suggested sigma is estimated from all timestamps, including those rejected as outliers.
    """
    results, messages = locate(table(uplinks(240, 2700, heard_by)), "--time-sigma 100ns")
    assert float(re.search(r"about ([\d.]+) µs; give --time-sigma \1us", messages)[1]) == pytest.approx(2.7, rel=0.2)
    assert all("inconsistent" in fix["flags"] and "sigma_too_small" in codes(fix) for fix in results)


def test_far_too_large_time_sigma_is_reported_without_flagging_fixes(locate):
    """An oversized sigma flags no fixes, because their ellipses still contain the transmitter."""
    results, messages = locate(table(uplinks(60, 100)), "--time-sigma 3us")
    assert float(re.search(r"too large.* give --time-sigma (\d+)ns", messages)[1]) == pytest.approx(100, rel=0.2)
    assert not any("inconsistent" in fix["flags"] for fix in results)


@pytest.mark.parametrize("every", [1000, 20, 1])
def test_one_faulty_receiver_does_not_trigger_a_time_sigma_warning(locate, every):
    """A correct sigma is not questioned, whether one receiver is wrong once, occasionally or always."""
    heard = list(uplinks(100, 100))
    for uplink in heard[::every]:
        uplink["g2"] += 8000
    results, messages = locate(table(heard), "--time-sigma 100ns")
    assert len(results) == 100
    assert "scatter" not in messages


def test_microseconds_in_a_nanosecond_column_give_a_unit_warning(locate):
    """Relative timestamps in microseconds cause a warning if the column is declared as nanoseconds.

    They are not rejected, because a transmitter at the centre of the network would also give such small time
    differences.
    """
    heard = [{name: (stamp - NOON_NS) // 1000 for name, stamp in uplink.items()} for uplink in uplinks(5, 100, (3,))]
    results, messages = locate(table(heard), "--time-sigma 100ns")
    assert ["stamp_unit" in codes(fix) for fix in results] == [True] * 5
    assert "may be in microseconds" in messages


def test_unknown_gateway_is_listed_as_ignored(locate):
    """The device is located from the known gateways, and the unknown one is reported."""
    (result,), messages = locate(table([stamps() | {"new": NOON_NS}]), "--time-sigma 100ns")
    assert error_m(result) < 10
    assert [rx["id"] for rx in result["receivers_ignored"]] == ["new"]
    assert "receptions left out: 1; the first was new in t0" in messages


@pytest.mark.parametrize(("east_m", "north_m"), [(0, 0), (412_000, 5_654_000)])
def test_receivers_in_local_coordinates_give_a_local_position(locate, east_m, north_m):
    """Local coordinates work both for a room and with the large offsets of a national grid."""
    anchors = {f"a{x}{y}{z}": (x, y, z) for x in (0, 12) for y in (0, 9) for z in (0, 3)}
    rows = "".join(f"{name},{x + east_m},{y + north_m},{z}\n" for name, (x, y, z) in anchors.items())
    text = table([{name: f"{math.dist(place, (4, 6, 1.2)) / 0.2997:.4f}" for name, place in anchors.items()}])
    (result,), _ = locate(text, "--time-sigma 0.1ns --height 1.5m --height-sigma 1m", f"name,x_m,y_m,z_m\n{rows}")
    assert result["local_position"] == pytest.approx({"x_m": 4 + east_m, "y_m": 6 + north_m, "z_m": 1.2}, abs=0.02)


def test_results_are_printed_while_the_input_pipe_is_still_open():
    """Live input, as from `mosquitto_sub`, is located at once. Skipped uplinks are counted at the end."""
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
