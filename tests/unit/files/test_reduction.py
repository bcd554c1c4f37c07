"""A long recording is sent whole, or as what gives the best fix within a size."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from heimdall import Capture, ReadOptions, Window, receiver
from heimdall.files.load import fit, load_scenes
from heimdall.wire.time import parse_datetime_ns
from heimdall.wire.transmitter import Transmitter
from tests.unit.files.test_scenes import NAMES, kiwi, scene

RATE, LENGTH, CENTRE, TIME = 960_000.0, 240_000, 145e6, "2024-01-01T12:00:00Z"
STATIONS = tuple(receiver(name, latitude=45, longitude=7, full_scale_dbm=-30) for name in "abc")
PLAIN = ReadOptions(sample_rate=RATE, center_frequency=CENTRE, capture_time=TIME, receivers=STATIONS)
TIMED = replace(PLAIN, time_sigma_ns=100.0)
CI16_BYTES = 3 * 4 * LENGTH
NOISE = (np.random.default_rng(0).normal(0, 0.01, (3, 2 * LENGTH)).astype(np.float32)).view(np.complex64)


def fm(times_s):
    """A narrow signal 200 kHz above the centre."""
    return 0.2 * np.exp(2j * np.pi * 200e3 * times_s + 6j * np.sin(2 * np.pi * 500 * times_s))


@pytest.fixture
def read(tmp_path):
    """Save samples, and load them within a size."""

    def saved_and_loaded(samples, options, limit):
        np.save(tmp_path / "x.npy", samples.astype(np.complex64))
        (loaded,) = load_scenes([tmp_path / "x.npy"], options, limit)
        assert limit is None or len(loaded.capture.body()) <= limit
        sent = replace(loaded.capture, samples=loaded.capture.body())
        return sent, " ".join(loaded.notes)

    return saved_and_loaded


@pytest.mark.parametrize("limit", [None, 2 * CI16_BYTES])
def test_what_fits_is_unchanged(read, limit):
    """All of it, exactly."""
    capture, notes = read(NOISE, TIMED, limit)
    assert np.array_equal(capture.array(), NOISE)
    assert "to fit" not in notes


def test_16_bits_come_before_cutting(read):
    """The level stays; what is cut is reported."""
    capture, notes = read(NOISE, PLAIN, CI16_BYTES)
    assert np.abs(capture.array() - NOISE).max() < 1 / 32768
    assert "16-bit samples" in notes
    capture, notes = read(NOISE, PLAIN, CI16_BYTES // 2)
    assert (capture.length, capture.capture_time[:21]) == (LENGTH // 2, "2024-01-01T12:00:00.0")
    assert "locating 0.125 of 0.25 s" in notes


@pytest.mark.parametrize("gain", [1e-4, 1e4])
def test_samples_that_16_bits_would_spoil(read, gain):
    """They are scaled for times of arrival, with the calibration; any other model gets half of them as they are."""
    capture, _ = read(gain * NOISE, TIMED, CI16_BYTES)
    to_original = np.array([[10 ** ((one.full_scale_dbm + 30) / 20)] for one in capture.receivers])
    assert np.abs(capture.array() * to_original / gain - NOISE).max() < 2e-6
    capture, _ = read(gain * NOISE, PLAIN, CI16_BYTES)
    assert np.array_equal(capture.array(), gain * NOISE[:, : LENGTH // 2])


@pytest.mark.parametrize("options", [TIMED, replace(PLAIN, band_hz=(145.19e6, 145.21e6))], ids=["evident", "stated"])
def test_the_band_comes_before_cutting(read, options):
    """The whole time is kept, and the signal stays at its radio frequency and its instants."""
    capture, notes = read(NOISE + fm(np.arange(LENGTH) / RATE), options, CI16_BYTES // 10)
    assert (capture.duration_s, capture.sample_rate) == (0.25, RATE / 10)
    times_s = np.arange(capture.length) / capture.sample_rate
    expected = fm(times_s) * np.exp(-2j * np.pi * (capture.center_frequency - CENTRE) * times_s)
    assert np.std(capture.array() - expected) < 0.005
    assert "only the band" in notes
    assert capture.transmitter == (options.band_hz and Transmitter(band_hz=(-10e3, 10e3)))


def test_the_band_stays_if_no_signal_is_evident(read):
    """A spur is no signal, nor is what one receiver hears; and other models may need the whole band."""
    times_s = np.arange(LENGTH) / RATE
    spur_and_local = NOISE + 0.1 * np.exp(2j * np.pi * 1e3 * times_s) + [[1], [0], [0]] * fm(times_s)
    for samples, options in ((spur_and_local, TIMED), (NOISE + fm(times_s), PLAIN)):
        capture, _ = read(samples, options, CI16_BYTES // 10)
        assert (capture.sample_rate, capture.center_frequency) == (RATE, CENTRE)


@pytest.mark.parametrize("begin_s", [0.0, 0.11, 0.24])
def test_a_burst_is_not_cut_away(read, begin_s):
    """Wherever it is."""
    samples = NOISE.copy()
    samples[:, round(begin_s * RATE) :][:, :9600] += 5 * NOISE[0, :9600]
    capture, _ = read(samples, TIMED, CI16_BYTES // 10)
    start_s = (parse_datetime_ns(capture.capture_time) - parse_datetime_ns(TIME)) / 1e9
    assert start_s <= begin_s <= start_s + capture.duration_s - 0.01 + 1e-6


def test_the_users_window_and_rate_are_kept(tmp_path):
    """A window is never shortened; at a given rate, the job still fits."""
    np.save(tmp_path / "x.npy", NOISE)
    (loaded,) = load_scenes([tmp_path / "x.npy"], replace(TIMED, window=Window(samples=5000)), 1000)
    assert np.array_equal(loaded.capture.array(), NOISE[:, :5000])
    (loaded,) = load_scenes([tmp_path / "x.npy"], replace(TIMED, resample=2 * RATE, window=Window(0.24)), 120_000)
    assert (loaded.capture.sample_rate, len(loaded.capture.body())) == (2 * RATE, 120_000)


def test_a_capture_in_memory_is_fitted():
    """As after resampling for a model."""
    fitted = fit(Capture(samples=NOISE, sample_rate=RATE), 12_000)
    assert (fitted.datatype, fitted.length) == ("ci16_le", 1000)


def test_alignment_in_parts_has_no_seams_and_no_copies(tmp_path, monkeypatch):
    """Memory is the result's size and a constant."""
    monkeypatch.setattr("heimdall.dsp.streamed._PIECE_SAMPLES", 4096)
    files = [kiwi(tmp_path, name, range(400), rate=12_001 + n / 10) for n, name in enumerate(NAMES[:3])]
    options = ReadOptions(receivers=scene(files).capture.receivers)
    tracemalloc.start()
    (loaded,) = load_scenes(files, options, None)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 1.5 * loaded.capture.samples.nbytes
