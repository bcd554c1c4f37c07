"""Tests for extracting a frequency band and time span from a recording."""

import numpy as np
import pytest

from heimdall import Capture, Transmitter
from heimdall.client.band.cut import Cutter
from heimdall.wire.time import parse_datetime_ns

RATE = 240e3
TIME = "2026-03-01T12:00:00Z"
DELAYS_S = np.array([[0.0], [3.3e-6], [-41e-6]])


def tones(time_s, *frequencies_hz):
    """Return a sum of tones as received by three receivers with different delays."""
    return sum(0.1 * np.exp(2j * np.pi * frequency_hz * (time_s - DELAYS_S)) for frequency_hz in frequencies_hz)


@pytest.mark.parametrize(("start", "stop"), [(5000, 6000), (5000, 40_000)], ids=["own transform", "shared transform"])
def test_extracted_band_has_the_correct_start_time_and_centre_frequency(start, stop):
    """An extracted frequency band has the correct start time and centre frequency.

    Tones inside the band keep their level and delay, and a tone outside it is removed.
    """
    samples = tones(np.arange(48_000) / RATE, 67e3, 73e3, 95e3)
    wide = Capture(samples=samples, sample_rate=RATE, center_frequency=145e6, capture_time=TIME)
    cut = Cutter(wide).cut((65e3, 75e3), start, stop)
    begins_s, shift_hz = (
        (parse_datetime_ns(cut.capture_time) - parse_datetime_ns(TIME)) / 1e9,
        cut.center_frequency - 145e6,
    )
    time_s = begins_s + np.arange(cut.length) / cut.sample_rate
    expected = tones(time_s, 67e3, 73e3) * np.exp(-2j * np.pi * shift_hz * time_s)
    mixer = np.exp(1j * np.angle(np.vdot(expected, cut.array())))  # Its phase is arbitrary, but common to all.
    np.testing.assert_allclose(cut.array(), expected * mixer, atol=1e-3)
    assert (begins_s, cut.duration_s) == pytest.approx((start / RATE, (stop - start) / RATE), abs=1e-4)
    assert shift_hz == pytest.approx(70e3, abs=200)
    assert 160 <= cut.length < (stop - start) / 5


def test_extracted_band_keeps_the_transmitter_metadata():
    """Extraction keeps the propagation mode, updates the band, and leaves an unknown time or frequency unset."""
    stated = Transmitter(propagation="sky", band_hz=(0, 100e3))
    cut = Cutter(Capture(samples=np.ones((3, 9000), complex), sample_rate=RATE, transmitter=stated)).cut(
        (1e3, 9e3), 0, 9000
    )
    assert cut.transmitter == Transmitter(propagation="sky", band_hz=(-4e3, 4e3))
    assert (cut.center_frequency, cut.capture_time) == (None, None)
