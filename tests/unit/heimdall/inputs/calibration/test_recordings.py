"""End-to-end calibration tests on simulated recordings of a reference, the target, and the reference again."""

import json
import re
from dataclasses import replace

import numpy as np
import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from bench.accuracy import clocks
from heimdall import locate
from heimdall_apps.cli.main import app

TARGET = (45.1, 7.6)
AT = "--at 45.04,7.74"
PARTS = "--part 0:0.1 --part 1:1.1"


@pytest.fixture(scope="module")
def parts():
    """Simulate a scene whose clocks have offsets of milliseconds and drifts of about 1 ppm."""
    return clocks.three_parts(TARGET, clocks.free_clocks(np.random.default_rng(5)), 5)


@pytest.fixture
def heimdall(tmp_path, monkeypatch, parts):
    """Return a function that runs a command in a folder containing the simulated recording."""
    monkeypatch.chdir(tmp_path)
    clocks.write_stream(tmp_path / "stream", parts)
    return lambda line: CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"})


def test_locate_command_finds_the_target_using_the_table_from_the_calibrate_command(heimdall, tmp_path):
    """Calibration gives a fix within 150 m despite clock offsets of 2 ms, equivalent to 600 km of path."""
    ran = heimdall(f"calibrate {AT} {PARTS} --out clocks.csv --json stream.sigmf-meta")
    assert ran.exit_code == 0, ran.output
    assert "lost samples" not in ran.stderr
    report = [json.loads(line) for line in ran.stdout.splitlines()]
    drifts = 1e6 * clocks.free_clocks(np.random.default_rng(5)).drift
    assert [row["drift_ppm"] for row in report] == pytest.approx(drifts - drifts.mean(), abs=0.03)
    ran = heimdall("locate --local --json --receivers clocks.csv --start 0.5 --duration 0.1 stream.sigmf-meta")
    assert ran.exit_code == 0, ran.output
    assert Geodesic.WGS84.Inverse(*json.loads(ran.stdout)["position"].values(), *TARGET)["s12"] < 150
    meta = tmp_path / "stream.sigmf-meta"
    meta.write_text(meta.read_text().replace("T12:00:00", "T12:10:00"))
    ran = heimdall("locate --local --receivers clocks.csv --start 0.5 --duration 0.1 stream.sigmf-meta")
    assert (ran.exit_code, "s outside that period: calibrate" in ran.stderr) == (2, True)


def test_fm_reference_calibrates_clocks_with_30_ppm_error():
    """Calibration works with cheap crystals and an FM reference, which has no envelope to correlate.

    An error of 30 ppm mistunes a receiver by kilohertz and smears the correlation peak by a sample.
    """
    parts = clocks.three_parts(TARGET, clocks.free_clocks(np.random.default_rng(6), ppm=30), 6, fm=True)
    assert clocks.error_m(locate(clocks.calibrated(parts)), TARGET) < 150


def test_recording_with_ten_lost_samples_is_rejected(heimdall, parts, tmp_path):
    """A recording is rejected if ten samples were lost between its reference transmissions.

    The loss looks like a plausible clock drift of 50 ppm, but the drift measured within each transmission contradicts
    it.
    """
    late = parts[2].array().copy()
    late[3] = np.roll(late[3], -10)
    clocks.write_stream(tmp_path / "stream", [*parts[:2], replace(parts[2], samples=late)])
    ran = heimdall(f"calibrate {AT} {PARTS} --out clocks.csv stream.sigmf-meta")
    assert (ran.exit_code, (tmp_path / "clocks.csv").exists()) == (2, False)
    assert "the clock of rx4 does not run evenly" in ran.stderr


def test_single_lost_sample_is_detected_by_comparing_drift_with_frequency_offset(heimdall, parts, tmp_path):
    """A single lost sample causes a warning.

    The loss changes the apparent clock drift by 5 ppm. Real drift would also shift the carrier frequency, which is
    unchanged.
    """
    late = parts[2].array().copy()
    late[3] = np.roll(late[3], -1)
    clocks.write_stream(tmp_path / "stream", [*parts[:2], replace(parts[2], samples=late)])
    ran = heimdall(f"calibrate {AT} {PARTS} --out clocks.csv stream.sigmf-meta")
    assert re.findall(r"(\w+) may have lost samples: .* by (-\d)", ran.stderr) in ([("rx4", "-4")], [("rx4", "-5")])


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        (PARTS, "position is missing: give --at"),
        (f"{AT} --part 0:0.1 --part 0.5:0.6 --part 1:1.1", "also contains another transmitter"),
        (f"{AT} --part 0.2:0.4", "no two receivers detect the same signal"),
        (f"{AT} --part 0:0.001", "needs at least 4096 samples"),
        (f"{AT} --part 1:0", "must be FROM:TO"),
        ("--at 95,7", "a latitude within ±90"),
    ],
)
def test_invalid_calibration_input_is_rejected_with_the_cause(heimdall, options, cause):
    """`calibrate` exits with code 2 and explains what is wrong with its input."""
    ran = heimdall(f"calibrate {options} --out clocks.csv stream.sigmf-meta")
    assert (ran.exit_code, cause in ran.stderr) == (2, True), ran.output
