"""Tests for the polyphase filter of the resampler."""

from fractions import Fraction

import numpy as np
import pytest
from scipy.signal import resample_poly

from heimdall.numerics.signal import resampling
from heimdall.numerics.signal.resampling import resample


def noise(length):
    """Return two channels of white noise."""
    return np.random.default_rng(0).standard_normal((2, 2 * length), np.float32).view(np.complex64)


@pytest.mark.parametrize("ratio", ["24/125", "1/2", "1/50", "999/1000", "160/147", "4"])
@pytest.mark.parametrize("length", [1, 777, 9_001])
def test_resampling_equals_that_of_scipy(ratio, length, monkeypatch):
    """The matrix products give the sums of `resample_poly`, also at the ends and where two pieces meet."""
    monkeypatch.setattr(resampling, "_CACHED_SAMPLES", 1)
    monkeypatch.setattr(resampling, "_FEWEST_PERIODS", 2)
    (up, down), samples = Fraction(ratio).as_integer_ratio(), noise(length)
    expected = resample_poly(samples, up, down, axis=1, window=resampling._low_pass(max(up, down)))
    np.testing.assert_allclose(resample(samples, down, up), expected, atol=1e-5)


def test_piece_of_a_recording_continues_the_grid_of_the_whole():
    """A piece that starts between two input samples gives the samples of the whole, up to the edge of the band."""
    samples, skipped, first = noise(6_000), 1_001, 313
    whole = resample(samples, 250e3, 48e3)
    piece = resample(samples[:, skipped:], 250e3, 48e3, first=first * 250 / 48 - skipped, count=500)
    np.testing.assert_allclose(piece, whole[:, first : first + 500], atol=1e-5)
