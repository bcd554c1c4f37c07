"""Tests for calibrating from recordings with multipath, long delays and mistuned receivers."""

from pathlib import Path

import numpy as np
import pytest

from heimdall import Calibration, Capture, read_receivers
from heimdall.inputs.receivers.clock import Clock
from tests.support import rooftops
from tests.support.rooftops import PLACE_M, RATE, SITES_M, locate, record, run
from tests.support.stamps import NOON, NOON_NS


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)


def calibrated_fix(reference_paths, target_paths=None, repeats=6):
    """Calibrate, then locate a target ten minutes after the last reference.

    Return whether the 95 % ellipse contains the target, and the ellipse's semi-major axis in metres.
    """
    seconds = range(0, 70 * repeats, 70)  # Closer files would be one interrupted recording, of which one part is read.
    files = [file for second in seconds for file in record(second, paths=reference_paths, place=(3000, 5000))]
    run("calibrate", "--gnss", "--time-sigma=20ns", "--at=3000,5000", "--receivers=rx.csv", "--out=clocks.csv", *files)
    (fix,), _ = locate(*record(seconds[-1] + 600, paths=target_paths), table="clocks.csv")
    error_m = np.subtract([fix["local_position"][axis] for axis in ("x_m", "y_m")], PLACE_M)
    return error_m @ np.linalg.solve(fix["covariance_m2"], error_m) < 5.991, fix["ellipses"][-1]["semi_major_m"]


def multipath(seed, gain):
    """Return a direct path and one reflection of random phase for each receiver."""
    turns = np.random.default_rng(seed).uniform(size=len(SITES_M))
    return {name: [(1, 0), (gain * np.exp(2j * np.pi * turn), 3e-6)] for name, turn in zip(SITES_M, turns, strict=True)}


def test_repeating_a_reference_does_not_average_out_its_multipath():
    """Repeating a reference transmission does not average out its multipath error.

    The target's error ellipse is about as large after six repeats as after one transmission.
    """
    (_, once_m), (is_covered, repeated_m) = (calibrated_fix(multipath(0, 0.3), repeats=count) for count in (1, 6))
    assert is_covered
    assert repeated_m > 0.8 * once_m


@pytest.mark.slow
@pytest.mark.parametrize("gain", [0.04, 0.3])
def test_ellipses_cover_the_error_caused_by_multipath_on_the_reference(gain):
    """Ellipses contain the target even if the multipath error is barely above the noise of one recording."""
    assert sum(calibrated_fix(multipath(seed, gain))[0] for seed in range(12)) >= 10


def test_error_ellipse_is_small_after_calibrating_constant_delays_without_multipath():
    """Filter delays of up to 80 µs are calibrated out, leaving a semi-major axis below 40 m."""
    delays = {name: [(1, index * 20e-6)] for index, name in enumerate(SITES_M)}
    is_covered, semi_major_m = calibrated_fix(delays, delays)
    assert (is_covered, semi_major_m < 40) == (True, True)


def test_a_receiver_that_tunes_too_high_gets_its_signal_shifted_up():
    """A receiver's tuning error is corrected by shifting its signal in frequency.

    At 100 MHz, an error of +2 ppm tunes the receiver 200 Hz too high. A tone at +1,000 Hz is therefore recorded at +800
    Hz, and must be shifted back up.
    """
    times = {"epoch_ns": NOON_NS, "from_ns": NOON_NS, "until_ns": NOON_NS + 10**9}
    capture = Capture(
        samples=np.exp(2j * np.pi * 800 * np.arange(1000) / RATE),
        sample_rate=RATE,
        center_frequency=100e6,
        receivers=read_receivers("rx.csv")[:1],
        capture_time=NOON,
    )
    (tone,) = Calibration({"ash": Clock(offset_ns=0, drift_ppm=0, frequency_ppm=2, **times)}).correct(capture).array()
    assert np.angle(np.vdot(tone[:-1], tone[1:])) * RATE / (2 * np.pi) == pytest.approx(1000, abs=1)


def test_unusable_reference_is_skipped_and_reported_with_exit_code_2():
    """A silent reference recording is skipped and gives exit code 2, without affecting the clock table."""
    command = ("calibrate", "--gnss", "--at=4500,2500", "--receivers=rx.csv")
    silent, *usable = (
        rooftops.write(second, second, [rooftops.samples(second, name, paths=[(gain, 0)]) for name in SITES_M])
        for second, gain in enumerate([0, 1, 1])
    )
    assert run(*command, "--out=usable.csv", *usable).exit_code == 0
    Path("all.csv").touch()
    ran = run(*command, "--out=all.csv", silent, *usable)
    assert ran.exit_code == 2
    assert "recordings left out: 1" in ran.stderr
    assert Path("all.csv").read_text() == Path("usable.csv").read_text()
