"""Tests for shrinking a long recording to a size limit while losing as little accuracy as possible."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from heimdall import Capture, ReadOptions, Window, receiver
from heimdall.inputs.files.load import fit, load_scenes
from heimdall.wire.time import parse_datetime_ns
from heimdall.wire.transmitter import Transmitter
from tests.unit.heimdall.inputs.files.test_scenes import NAMES, kiwi, scene

RATE, LENGTH, CENTRE, TIME = 960_000.0, 240_000, 145e6, "2024-01-01T12:00:00Z"
STATIONS = tuple(receiver(name, latitude=45, longitude=7, full_scale_dbm=-30) for name in "abc")
PLAIN = ReadOptions(sample_rate=RATE, center_frequency=CENTRE, capture_time=TIME, receivers=STATIONS)
TIMED = replace(PLAIN, time_sigma_ns=100.0)
CI16_BYTES = 3 * 4 * LENGTH
NOISE = (np.random.default_rng(0).normal(0, 0.01, (3, 2 * LENGTH)).astype(np.float32)).view(np.complex64)


def fm(times_s):
    """Return a narrowband FM signal 200 kHz above the centre frequency."""
    return 0.2 * np.exp(2j * np.pi * 200e3 * times_s + 6j * np.sin(2 * np.pi * 500 * times_s))


@pytest.fixture
def read(tmp_path):
    """Return a function that saves samples to a file and loads them again with a size limit."""

    def saved_and_loaded(samples, options, limit):
        np.save(tmp_path / "x.npy", samples.astype(np.complex64))
        (loaded,) = load_scenes([tmp_path / "x.npy"], options, limit)
        assert limit is None or len(loaded.capture.body()) <= limit
        sent = replace(loaded.capture, samples=loaded.capture.body())
        return sent, " ".join(loaded.notes)

    return saved_and_loaded


@pytest.mark.parametrize("limit", [None, 2 * CI16_BYTES])
def test_recording_within_the_size_limit_is_unchanged(read, limit):
    """A recording that fits is loaded exactly, without a note about reduction."""
    capture, notes = read(NOISE, TIMED, limit)
    assert np.array_equal(capture.array(), NOISE)
    assert "to fit" not in notes


def test_conversion_to_16_bits_is_preferred_to_truncation(read):
    """Conversion to 16 bits preserves the signal level, and any further truncation is reported."""
    capture, notes = read(NOISE, PLAIN, CI16_BYTES)
    assert np.abs(capture.array() - NOISE).max() < 1 / 32768
    assert "16-bit samples" in notes
    capture, notes = read(NOISE, PLAIN, CI16_BYTES // 2)
    assert (capture.length, capture.capture_time[:21]) == (LENGTH // 2, "2024-01-01T12:00:00.0")
    assert "locating only 0.125 of 0.25 s" in notes


@pytest.mark.parametrize("gain", [1e-4, 1e4])
def test_samples_unsuited_to_16_bits_are_rescaled_only_for_timing_models(read, gain):
    """Samples that are too weak or strong for 16 bits are rescaled only if the model uses TDOA.

    `full_scale_dbm` is adjusted to match. For other models, the recording is shortened instead.
    """
    capture, _ = read(gain * NOISE, TIMED, CI16_BYTES)
    to_original = np.array([[10 ** ((rx.full_scale_dbm + 30) / 20)] for rx in capture.receivers])
    assert np.abs(capture.array() * to_original / gain - NOISE).max() < 2e-6
    capture, _ = read(gain * NOISE, PLAIN, CI16_BYTES)
    assert np.array_equal(capture.array(), gain * NOISE[:, : LENGTH // 2])


@pytest.mark.parametrize("options", [TIMED, replace(PLAIN, band_hz=(145.19e6, 145.21e6))], ids=["evident", "stated"])
def test_decimation_to_the_signal_band_is_preferred_to_truncation(read, options):
    """Decimation keeps the full duration and preserves the signal's absolute frequency and timing."""
    capture, notes = read(NOISE + fm(np.arange(LENGTH) / RATE), options, CI16_BYTES // 10)
    assert (capture.duration_s, capture.sample_rate) == (0.25, RATE / 10)
    times_s = np.arange(capture.length) / capture.sample_rate
    expected = fm(times_s) * np.exp(-2j * np.pi * (capture.center_frequency - CENTRE) * times_s)
    assert np.std(capture.array() - expected) < 0.005
    assert "only the band" in notes
    assert capture.transmitter == (options.band_hz and Transmitter(band_hz=(-10e3, 10e3)))


def test_recording_is_not_decimated_without_a_clear_common_signal(read):
    """A recording is decimated only if the receivers clearly share a signal and the model uses TDOA.

    A spur, or a signal at only one receiver, does not count as a shared signal.
    """
    times_s = np.arange(LENGTH) / RATE
    spur_and_local = NOISE + 0.1 * np.exp(2j * np.pi * 1e3 * times_s) + [[1], [0], [0]] * fm(times_s)
    for samples, options in ((spur_and_local, TIMED), (NOISE + fm(times_s), PLAIN)):
        capture, _ = read(samples, options, CI16_BYTES // 10)
        assert (capture.sample_rate, capture.center_frequency) == (RATE, CENTRE)


@pytest.mark.parametrize("begin_s", [0.0, 0.11, 0.24])
def test_truncation_keeps_the_part_that_contains_a_burst(read, begin_s):
    """A burst is kept whether it is at the start, in the middle or at the end of the recording."""
    samples = NOISE.copy()
    samples[:, round(begin_s * RATE) :][:, :9600] += 5 * NOISE[0, :9600]
    capture, _ = read(samples, TIMED, CI16_BYTES // 10)
    start_s = (parse_datetime_ns(capture.capture_time) - parse_datetime_ns(TIME)) / 1e9
    assert start_s <= begin_s <= start_s + capture.duration_s - 0.01 + 1e-6


def test_explicit_window_and_sample_rate_are_respected(tmp_path):
    """An explicit window is never shortened. With an explicit rate, the job is truncated to fit."""
    np.save(tmp_path / "x.npy", NOISE)
    (loaded,) = load_scenes([tmp_path / "x.npy"], replace(TIMED, window=Window(samples=5000)), 1000)
    assert np.array_equal(loaded.capture.array(), NOISE[:, :5000])
    (loaded,) = load_scenes([tmp_path / "x.npy"], replace(TIMED, resample=2 * RATE, window=Window(0.24)), 120_000)
    assert (loaded.capture.sample_rate, len(loaded.capture.body())) == (2 * RATE, 120_000)


def test_in_memory_capture_is_reduced_to_the_size_limit():
    """`fit` shrinks a capture that is already in memory, as is needed after resampling for a model."""
    fitted = fit(Capture(samples=NOISE, sample_rate=RATE), 12_000)
    assert (fitted.datatype, fitted.length) == ("ci16_le", 1000)


def test_chunked_alignment_is_seamless_and_avoids_copies(tmp_path, monkeypatch):
    """Aligning recordings in chunks needs little more memory than the result itself."""
    monkeypatch.setattr("heimdall.numerics.signal.streamed._PIECE_SAMPLES", 4096)
    files = [kiwi(tmp_path, name, range(400), rate=12_001 + n / 10) for n, name in enumerate(NAMES[:3])]
    options = ReadOptions(receivers=scene(files).capture.receivers)
    tracemalloc.start()
    (loaded,) = load_scenes(files, options, None)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 1.5 * loaded.capture.samples.nbytes
