"""Tests for short captures, which have few spectrogram rows from which to estimate the noise floor."""

import numpy as np
import pytest

from heimdall import Capture, locate_all
from heimdall.inputs.job.capture import with_time_sigma
from tests.support import rooftops


@pytest.mark.parametrize("length", [1500, 3000, 4500, 9000, 18_000])
def test_bandwidth_is_measured_correctly_in_a_short_capture(tmp_path, length):
    """A 30 kHz bandwidth is measured correctly even though the noise floor drops by 2 dB at the band edges."""
    (tmp_path / "rx.csv").write_text(rooftops.TABLE)
    response = 10 ** (-0.1 * (2 * np.fft.fftfreq(length)) ** 8)
    iq = [rooftops.samples(0, name, length=length, paths=[(0.3, 0)]) for name in rooftops.SITES_M]
    capture = Capture(
        samples=np.fft.ifft(np.fft.fft(iq) * response),
        sample_rate=rooftops.RATE,
        center_frequency=145e6,
        receivers=tmp_path / "rx.csv",
    )
    (found,) = locate_all(with_time_sigma(capture, 50))
    assert found.band_hz == pytest.approx((-15e3, 15e3), abs=5e3)
