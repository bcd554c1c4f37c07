"""Tables with local metres or calibrated clocks, on the ways that take them less often."""

import json

import pytest
from typer.testing import CliRunner

from heimdall import ReadOptions
from heimdall.calibration.model import Clock
from heimdall.calibration.table import receivers_table
from heimdall.cli import app
from heimdall.locating.inputs import read_scene
from heimdall.watching.positions import Positions
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns
from tests.support.bands import busy

NOON = "2026-03-01T12:00:00Z"


@pytest.fixture
def recording(tmp_path):
    """Raw IQ of all receivers, which states nothing about them."""
    path = tmp_path / "band.iq"
    path.write_bytes(busy().capture.body())
    return path


def test_all_transmitters_are_given_in_local_metres(tmp_path, recording):
    """Their degrees would lie in the Gulf of Guinea."""
    capture = busy().capture
    rows = [f"{one.id},{index * 9e3},{index % 2 * 9e3},9000\n" for index, one in enumerate(capture.receivers)]
    (tmp_path / "local.csv").write_text("name,x_m,y_m,time_sigma_ns\n" + "".join(rows))
    described = ["--rate", capture.sample_rate, "--datatype", capture.datatype, "--receivers", tmp_path / "local.csv"]
    line = ["locate", "--local", "--all", "--json", "--duration", 0.1, *described, recording]
    ran = CliRunner().invoke(app, list(map(str, line)))
    found = list(map(json.loads, ran.stdout.splitlines()))
    assert found, ran.output
    assert all(one["local_position"] and one["emissions"] for one in found)


def test_calibrated_clocks_are_applied_or_named(tmp_path, recording, caplog):
    """A path as `receivers` of a capture or of options, and a watched folder's table, give only the positions."""
    capture, table, noon_ns = busy().capture, tmp_path / "receivers.csv", parse_datetime_ns(NOON)
    clock = Clock(offset_ns=500.0, drift_ppm=0.0, epoch_ns=noon_ns, from_ns=noon_ns, until_ns=noon_ns + 9 * NANOSECONDS)
    table.write_text(receivers_table(capture.receivers, {capture.receivers[0].id: clock}))
    reading = ReadOptions(sample_rate=capture.sample_rate, datatype=capture.datatype, capture_time=NOON)
    assert read_scene(recording, table, reading=reading).capture.receivers[0].time_error_ns == 500
    assert "not applied" not in caplog.text
    ReadOptions(receivers=table)
    Positions([tmp_path], ()).receivers()
    assert caplog.text.count("calibrated clocks are not applied") == 2
