"""Tests that `heimdall.locate` reads files in the same way as the command line."""

import subprocess
import sys

import numpy as np
import pytest

import heimdall
from tests.support.networks import Layout

LAYOUT = Layout.random(np.random.default_rng(4), 3, 60e3)
RAW = heimdall.ReadOptions(sample_rate=12_000, center_frequency=145e6, capture_time="2026-01-01T00:00:00Z")


@pytest.fixture
def files(tmp_path):
    """Write a receiver table and one raw file per receiver. Together the files exceed the message size limit."""
    samples = LAYOUT.capture(LAYOUT.ground_m(), samples=400_000).array()
    for index, row in enumerate(samples):
        row.tofile(tmp_path / f"rx{index}.cf32")
    rows = [f"rx{index},{north},{east}" for index, (north, east, _) in enumerate(LAYOUT.places)]
    (tmp_path / "receivers.csv").write_text("\n".join(["name,latitude,longitude", *rows]))
    return sorted(tmp_path.glob("*.cf32"))


def test_full_length_of_the_files_is_used(files, tmp_path):
    """Files are not truncated, whether they are given as a list or as a glob pattern."""
    for given in (files, str(tmp_path / "*.cf32")):
        fix = heimdall.locate(given, receivers=tmp_path / "receivers.csv", time_sigma_ns=100, reading=RAW)
        assert LAYOUT.error_m(fix) < 20
        assert fix.signal.duration_s == pytest.approx(400_000 / 12_000, rel=0.01)


def test_receivers_in_local_coordinates_give_a_local_position(tmp_path):
    """A receiver table in local metres gives a fix with a `local_position` in the same frame."""
    sites, truth = np.array([(0, 0), (9e3, 0), (0, 9e3), (9e3, 9e3)]), (3e3, 5e3)
    samples = Layout.of(sites, truth).capture(np.hypot(*(sites - truth).T)).array()
    np.save(tmp_path / "scene.npy", samples)
    (tmp_path / "local.csv").write_text("name,x_m,y_m\n" + "".join(f"r{x}-{y},{x},{y}\n" for x, y in sites))
    fix = heimdall.locate(tmp_path / "scene.npy", receivers=tmp_path / "local.csv", time_sigma_ns=100, reading=RAW)
    assert (fix.local_position.x_m, fix.local_position.y_m) == pytest.approx(truth, abs=100)


def test_invalid_arguments_give_specific_errors(files):
    """Files without receivers, file options combined with a `Capture`, and a bare array each get a clear error."""
    with pytest.raises(
        heimdall.CaptureError, match="separate recordings: to combine one file per receiver, give `receivers`"
    ):
        heimdall.locate(files, reading=RAW)
    with pytest.raises(TypeError, match="only to files: set these values on the Capture"):
        heimdall.locate(LAYOUT.capture(LAYOUT.ground_m()), time_sigma_ns=5)
    with pytest.raises(TypeError, match="a Capture, Arrivals or the paths of recordings, not ndarray"):
        heimdall.locate(np.zeros((3, 100), np.complex64))


@pytest.mark.parametrize(
    ("arguments", "unused"), [(["--help"], "numpy"), (["locate", "--local", "none.wav"], "aiormq")]
)
def test_a_command_does_not_import_what_it_does_not_use(arguments, unused):
    """Unused modules are not imported, because imports dominate the run time of a short command."""
    line = [sys.executable, "-X", "importtime", "-m", "heimdall_apps.cli", *arguments]
    imported = [
        entry.rpartition("|")[2].strip()
        for entry in subprocess.run(line, capture_output=True, text=True, check=False).stderr.splitlines()
    ]
    assert "typer" in imported
    assert unused not in imported
