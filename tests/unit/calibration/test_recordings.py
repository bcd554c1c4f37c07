"""Calibration by recordings of "reference, target, reference", from the simulator to the fix."""

import json
import re
from dataclasses import replace

import numpy as np
import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from bench.accuracy import clocks
from heimdall import locate
from heimdall.cli import app

TARGET = (45.1, 7.6)
AT = "--at 45.04,7.74"
PARTS = "--part 0:0.1 --part 1:1.1"


@pytest.fixture(scope="module")
def parts():
    """One scene with clocks that are milliseconds and 1 ppm off."""
    return clocks.three_parts(TARGET, clocks.free_clocks(np.random.default_rng(5)), 5)


@pytest.fixture
def heimdall(tmp_path, monkeypatch, parts):
    """Run a command in a folder with that scene's stream."""
    monkeypatch.chdir(tmp_path)
    clocks.write_stream(tmp_path / "stream", parts)
    return lambda line: CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"})


def test_the_table_of_calibrate_gives_locate_a_fix(heimdall, tmp_path):
    """Stamps that are 2 ms off are 600 km of path."""
    ran = heimdall(f"calibrate {AT} {PARTS} --out clocks.csv --json stream.sigmf-meta")
    assert ran.exit_code == 0, ran.output
    assert "lost samples" not in ran.stderr
    report = [json.loads(line) for line in ran.stdout.splitlines()]
    drifts = 1e6 * clocks.free_clocks(np.random.default_rng(5)).drift
    assert [one["drift_ppm"] for one in report] == pytest.approx(drifts - drifts.mean(), abs=0.03)
    ran = heimdall("locate --local --json --receivers clocks.csv --start 0.5 --duration 0.1 stream.sigmf-meta")
    assert ran.exit_code == 0, ran.output
    assert Geodesic.WGS84.Inverse(*json.loads(ran.stdout)["position"].values(), *TARGET)["s12"] < 150
    meta = tmp_path / "stream.sigmf-meta"
    meta.write_text(meta.read_text().replace("T12:00:00", "T12:10:00"))
    ran = heimdall("locate --local --receivers clocks.csv --start 0.5 --duration 0.1 stream.sigmf-meta")
    assert (ran.exit_code, "s outside: calibrate" in ran.stderr) == (2, True)


def test_cheap_crystals_and_an_fm_reference():
    """30 ppm mistune by kilohertz and smear by a sample; FM has no envelope to correlate."""
    parts = clocks.three_parts(TARGET, clocks.free_clocks(np.random.default_rng(6), ppm=30), 6, fm=True)
    assert clocks.error_m(locate(clocks.calibrated(parts)), TARGET) < 150


def test_a_few_lost_samples_are_refused(heimdall, parts, tmp_path):
    """Ten samples would pass as a plausible 50 ppm, but not within each reference."""
    late = parts[2].array().copy()
    late[3] = np.roll(late[3], -10)
    clocks.write_stream(tmp_path / "stream", [*parts[:2], replace(parts[2], samples=late)])
    ran = heimdall(f"calibrate {AT} {PARTS} --out clocks.csv stream.sigmf-meta")
    assert (ran.exit_code, (tmp_path / "clocks.csv").exists()) == (2, False)
    assert "the clock of rx4 does not run evenly" in ran.stderr


def test_one_lost_sample_is_noticed_by_the_tuning(heimdall, parts, tmp_path):
    """It adds 5 ppm to the drift, and nothing to the frequency."""
    late = parts[2].array().copy()
    late[3] = np.roll(late[3], -1)
    clocks.write_stream(tmp_path / "stream", [*parts[:2], replace(parts[2], samples=late)])
    ran = heimdall(f"calibrate {AT} {PARTS} --out clocks.csv stream.sigmf-meta")
    assert re.findall(r"drift of (\w+) is (-\d)", ran.stderr) in ([("rx4", "-4")], [("rx4", "-5")])


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        (PARTS, "give the place of the reference"),
        (f"{AT} --part 0:0.1 --part 0.5:0.6 --part 1:1.1", "holds more than the reference"),
        (f"{AT} --part 0.2:0.4", "no two receivers hear the same signal"),
        (f"{AT} --part 0:0.001", "needs 4096 samples"),
        (f"{AT} --part 1:0", "must be FROM:TO"),
        ("--at 95,7", "on Earth"),
    ],
)
def test_wrong_input_names_its_cause(heimdall, options, cause):
    """No table is written."""
    ran = heimdall(f"calibrate {options} --out clocks.csv stream.sigmf-meta")
    assert (ran.exit_code, cause in ran.stderr) == (2, True), ran.output
