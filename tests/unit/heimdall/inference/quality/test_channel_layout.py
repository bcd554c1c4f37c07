"""A dataset whose receivers lie back to back is named as such, and correct ones that resemble it are not."""

import json

import numpy as np
import pytest

import heimdall
from heimdall.numerics.geo.wgs84 import distance_m

SITES = [(45.2137, 7.5212), (45.0342, 7.5028), (44.9261, 7.8538), (45.1823, 7.8814), (45.1017, 7.6931)]
TRANSMITTER = (45.06, 7.62)
RATE_HZ = 48_000
LENGTH = 8192


def recordings(delays_samples, *, width=0.25, snr_db=30.0, phases=True, burst=False):
    """Simulate IQ [receiver][sample] of one transmitter."""
    rng, frequencies = np.random.default_rng(1), np.fft.fftfreq(LENGTH)
    count = len(delays_samples)
    noise = rng.normal(size=(count + 1, LENGTH, 2)) @ [1, 1j]
    sent = np.fft.ifft(np.fft.fft(noise[-1]) * (abs(frequencies) < width / 2)) / width**0.5
    if burst:
        sent[: LENGTH // 2] = 0
    shifts = np.exp(-2j * np.pi * np.outer(delays_samples, frequencies))
    gains = np.exp(2j * np.pi * rng.random((count, 1)) * phases)
    return (gains * np.fft.ifft(np.fft.fft(sent) * shifts) + noise[:-1] * 10 ** (-snr_db / 20)) / 10


def true_delays(count):
    """Return the transmitter's delays at the first receivers, in samples."""
    return [distance_m(*TRANSMITTER, *site) / 2.997e8 * RATE_HZ for site in SITES[:count]]


@pytest.fixture
def locate(tmp_path):
    """Return a function that locates an array's bytes as a SigMF dataset."""

    def located(array, count, clock_errors_ns=(0,) * 5):
        receivers = [
            {"id": f"rx{index}", "geolocation": {"coordinates": site[::-1]}, "time_sigma_ns": 100, "time_error_ns": ns}
            for index, (site, ns) in enumerate(zip(SITES[:count], clock_errors_ns, strict=False))
        ]
        info = {"core:datatype": "cf32_le", "core:sample_rate": RATE_HZ, "core:num_channels": count}
        info |= {"core:extensions": [{"name": "heimdall", "version": "1.0.0"}], "heimdall:receivers": receivers}
        captures = [{"core:sample_start": 0, "core:frequency": 145.5e6}]
        (tmp_path / "a.sigmf-meta").write_text(json.dumps({"global": info, "captures": captures}))
        (tmp_path / "a.sigmf-data").write_bytes(array.astype("<c8").tobytes())
        return heimdall.locate(heimdall.load(tmp_path / "a.sigmf-meta"))

    return located


@pytest.mark.parametrize(
    ("count", "signal"),
    [(3, {}), (3, {"phases": False}), (3, {"width": 0.04, "snr_db": 10}), (3, {"burst": True}), (5, {"width": 0.1})],
)
def test_receivers_back_to_back_are_refused_with_the_cure(locate, count, signal):
    """The cure gives the right fix."""
    iq = recordings(true_delays(count), **signal)
    with pytest.raises(heimdall.LocalizationError, match=r"iq\.T\.tobytes\(\)"):
        locate(iq, count)
    right = locate(iq.T, count)
    assert distance_m(*TRANSMITTER, right.position.latitude, right.position.longitude) < 1000


@pytest.mark.parametrize(("held", "listed"), [(5, 4), (4, 3), (3, 4), (3, 5)])
def test_another_number_of_channels_is_refused(locate, held, listed):
    """The dataset's length fits both numbers."""
    iq = recordings(true_delays(held), width=0.1)[:, :7680]
    with pytest.raises(heimdall.LocalizationError, match="another number of channels"):
        locate(iq.T, listed)


def test_stated_clock_errors_do_not_hide_the_layout(locate):
    """They shift the reported delays off the ramp."""
    with pytest.raises(heimdall.LocalizationError, match="back to back"):
        locate(recordings(true_delays(3)), 3, clock_errors_ns=(9000, -4000, 0))


def test_a_transmitter_whose_delays_are_the_ramp_is_not_refused(locate):
    """Independent receivers differ in phase, which parts of one stream do not."""
    assert len(locate(recordings([2 / 3, 1 / 3, 0]).T, 3).receivers_used) == 3


@pytest.mark.parametrize("delays", [[0, 0, 0], [0, 1 / 3, 2 / 3], [0.9, 0.3, 0]])
def test_receivers_of_equal_phase_are_not_refused_off_the_ramp(locate, delays):
    """The samples of a narrow signal look alike in both layouts, so the delays must decide."""
    assert len(locate(recordings(delays, width=0.04, phases=False).T, 3).receivers_used) == 3


def test_receivers_whose_phases_are_nearly_a_third_of_a_turn_apart_are_not_refused(locate):
    """Their steps are nearly alike, and far from the step over a whole frame."""
    phases = np.exp(1j * np.array([[0], [2 * np.pi / 3 + 0.2], [4 * np.pi / 3 + 0.1]]))
    iq = phases * recordings([2 / 3, 1 / 3, 0], phases=False)
    assert len(locate(iq.T, 3).receivers_used) == 3
