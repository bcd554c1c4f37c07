"""Tests for resampling, using tones whose exact value is known at every instant."""

import numpy as np
import pytest

from heimdall.errors import CaptureError
from heimdall.numerics.signal.resampling import resample


def tone(cycles_per_s: float, times_s: np.ndarray) -> np.ndarray:
    """Return a complex tone of shape (1, N)."""
    return np.exp(2j * np.pi * cycles_per_s * times_s)[np.newaxis].astype(np.complex64)


@pytest.mark.parametrize(
    ("rate", "new_rate", "first"),
    [
        (12001.0842, 12001.0256, 100.37),
        (12001.08, 12000.0, 5.5),
        (2.4e6, 48e3, 0.0),
        (240e3, 50001.0, 17.3),
        (48e3, 50e3, 3.25),
        (50e3, 50e3, 7.5),
    ],
)
@pytest.mark.parametrize("share", [-0.8, 0.1, 0.8])
def test_resampled_tone_matches_the_exact_tone(rate: float, new_rate: float, first: float, share: float) -> None:
    """The resampling error is below -80 dB for tones up to 80 % of the Nyquist frequency."""
    cycles_per_s = share * min(rate, new_rate) / 2
    resampled = resample(tone(cycles_per_s, np.arange(60_000) / rate), rate, new_rate, first=first)
    instants = first / rate + np.arange(resampled.shape[1]) / new_rate
    error = (resampled - tone(cycles_per_s, instants))[0, 60:-60]
    assert 20 * np.log10(np.abs(error).max()) < -80


def test_downsampling_suppresses_aliases() -> None:
    """Frequencies above the new band are removed."""
    resampled = resample(tone(40e3, np.arange(50_000) / 240e3), 240e3, 50e3)
    assert np.abs(resampled[0, 60:-60]).max() < 1e-3


def test_integer_shift_at_the_same_rate_is_bit_exact() -> None:
    """Samples are copied without interpolation if the rate is unchanged and the shift is a whole number."""
    samples = tone(1e3, np.arange(100) / 50e3)
    assert np.array_equal(resample(samples, 50e3, 50e3, first=10, count=20), samples[:, 10:30])


def test_output_length_scales_with_the_sample_rate() -> None:
    """The resampled signal spans the same time."""
    assert resample(np.ones((2, 1000), np.complex64), 50e3, 25e3).shape == (2, 500)


@pytest.mark.parametrize("new_rate", [1.0, 1e9])
def test_extreme_resampling_ratios_are_rejected(new_rate: float) -> None:
    """A rate given in the wrong unit raises an error instead of starting a very long computation."""
    with pytest.raises(CaptureError, match="cannot resample"):
        resample(np.ones((1, 100), np.complex64), 50e3, new_rate)
