"""Tests for delay estimation with cheap oscillators, moving transmitters and fading channels.

Delays must refer to the time of the first sample, and warnings must give the right cause.
"""

from dataclasses import replace

import numpy as np
import pytest
import scipy.fft

import heimdall
from heimdall.numerics.arrival import recordings
from heimdall.numerics.arrival.searching import search
from heimdall.numerics.arrival.searching.measurement.closure import has_second_transmitter
from heimdall.numerics.arrival.searching.measurement.segments import combined
from heimdall.numerics.arrival.searching.measurement.stretch import at_first_sample
from heimdall.simulation import accuracy, waveforms
from heimdall.simulation.situations import Situation, simulate
from tests.unit.heimdall.numerics.arrival.searching.test_search import assert_right, errors, measure, scene

LONG = {"receivers": 5, "frequency_hz": 435e6, "duration_s": 1.5}
CAR = Situation(receivers=5, spacing_m=(8e3, 25e3), frequency_hz=435e6, duration_s=1, fading=(2e-6, 20))
SKY = Situation(receivers=5, spacing_m=(400e3, 750e3), frequency_hz=7e6, sample_rate_hz=12e3, duration_s=0.5)
MODES = replace(SKY, duration_s=8, sky_wave_m=10e3, fading=(1e-3, 0.5), waveform=waveforms.ssb)


def record_parts(monkeypatch):
    """Return a list that collects the per-chunk measurements which the search combines."""
    parts = []

    def record(measured):
        parts.extend(measured)
        return combined(measured)

    monkeypatch.setattr(search, "combined", record)
    return parts


def located(situation, count):
    """Simulate and locate `count` scenes, and return (scene, fix) pairs."""
    scenes = [simulate(situation, np.random.default_rng(seed)) for seed in range(count)]
    return [(simulated, heimdall.locate(simulated.capture, confidence=0.95)) for simulated in scenes]


def codes(situation, count):
    """Return each scene's warnings about a second transmitter or lost samples, as a dict from code to detail."""
    return [
        {
            warning.code: warning.detail
            for warning in fix.warnings
            if "two_transmitters" in warning.code or warning.code == "lost_samples"
        }
        for _, fix in located(situation, count)
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {"crystal_ppm": 1.5},
        {"crystal_ppm": 20},
        {"oscillator_hz": 600},
        {"oscillator_hz": 9000},
        {"speed_m_s": 250, "frequency_hz": 1e9},
    ],
    ids=["one TCXO", "one crystal", "tuners alone", "tuners far off", "aircraft"],
)
@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.slow
def test_delays_refer_to_the_time_of_the_first_sample(changes, seed):
    """Delays refer to the first sample, whether or not the sample clock shares the tuner's frequency error.

    Delays referred to the middle of the recording would differ by up to 15 µs.
    """
    job, truth_ns = scene(seed, **LONG | changes)
    measured = measure(job)
    assert_right(measured, truth_ns, within_ns=250)
    assert (measured.found.faults, measured.found.jump, measured.found.second_transmitter) == ({}, None, 0)
    assert measured.columns["arrival_sigma_ns"].max() < 400


def test_sample_clock_offset_is_compensated_when_processing_in_chunks(monkeypatch):
    """Chunked processing gives the correct delays and reports each receiver's full frequency offset."""
    monkeypatch.setattr(recordings, "PART_SAMPLES", 1 << 16)
    job, truth_ns = scene(**LONG, crystal_ppm=20)
    measured = measure(job)
    assert_right(measured, truth_ns, within_ns=250)
    assert measured.signal.duration_s > 1.4
    assert 3000 < np.ptp(measured.columns["arrival_offset_hz"]) < 2 * 20 * 435


def test_ellipse_of_an_aircraft_covers_its_movement_during_the_recording():
    """The ellipse allows for the 190 m that an aircraft at 250 m/s has flown by the middle of the recording."""
    flying = Situation(**LONG, speed_m_s=250, clock_sigma_ns=10, stated=heimdall.Transmitter(height_m=0))
    ((made, fix),) = located(flying, 1)
    assert accuracy.error_m(fix, made.transmitters[0]) < 60
    assert 150 < fix.ellipse.semi_minor_m <= fix.ellipse.semi_major_m < 600


def test_unexplained_delay_drift_increases_the_sigmas():
    """The sigmas grow to allow for clock drift if the job has no centre frequency.

    The centre frequency is needed to infer the drift from the measured frequency offsets.
    """
    job, truth_ns = scene(**LONG, crystal_ppm=0.5, snr_db=35)
    error_ns, in_sigmas = errors(measure(job, center_frequency_hz=None), truth_ns)
    assert 0 < np.abs(in_sigmas[np.abs(error_ns) > 150]).max() < 3


def test_disagreement_between_chunks_increases_the_variance_of_the_mean_lag(monkeypatch):
    """Lags of +0.5 µs in one chunk and -0.5 µs in the other give a sigma of 0.5 µs, far above their noise."""
    parts = record_parts(monkeypatch)
    measure(scene()[0])
    part = replace(parts[0], noise_s2=np.full(3, 1e-16), bias_s2=np.zeros(3))
    mean = combined([replace(part, lag_s=sign * np.array([5e-7, -5e-7, 0])) for sign in (1, -1)])
    assert np.sqrt(mean.variance_s2) == pytest.approx([5e-7, 5e-7, 1e-8 / np.sqrt(2)], rel=0.01)


@pytest.mark.parametrize(("between", "is_second"), [(0.49, False), (0.05, True)])
def test_low_coherence_between_two_receivers_reveals_a_second_transmitter(between, is_second):
    """A second transmitter is detected from coherence magnitudes even if the closure phase is zero.

    With one transmitter, the coherence between two receivers is at least the product of their coherences with the
    reference receiver.
    """
    coherence = np.tile(np.array([[1, 0.7, 0.7], [0.7, 1, between], [0.7, between, 1]], complex), (8, 1, 1, 1))
    ones = np.ones((1, 3, 3))
    assert has_second_transmitter(coherence, np.full((8, 1), 200.0), ones, ones) == [is_second]


@pytest.mark.parametrize(
    "situation",
    [CAR, MODES],
    ids=["car", "shortwave"],
)
@pytest.mark.slow
def test_fading_is_not_mistaken_for_a_second_transmitter(situation):
    """Fading never gives the `two_transmitters` warning, and only rarely `fading_or_two_transmitters`."""
    found = codes(situation, 8)
    assert {code for warnings in found for code in warnings} <= {"fading_or_two_transmitters"}
    assert sum(map(bool, found)) <= 2


@pytest.mark.slow
def test_second_transmitter_warning_mentions_fading_only_if_the_signal_fades():
    """A second transmitter gives the warning `two_transmitters` only if there is no fading.

    That warning suggests the `--all` option. The less certain `fading_or_two_transmitters` does not.
    """
    for warnings in codes(replace(CAR, fading=None, second_transmitter=True), 6):
        assert "--all" in warnings["two_transmitters"]
    for warnings in codes(replace(MODES, second_transmitter=True), 6):
        assert "--all" not in warnings["fading_or_two_transmitters"]


def test_sky_wave_ellipse_keeps_its_coverage_when_reflection_heights_vary():
    """With reflection heights up to 60 km apart, ellipses contain the transmitter and remain usefully small."""
    found = located(replace(SKY, sky_wave_m=60e3), 60)
    assert np.mean([accuracy.covers(fix, simulated.transmitters[0], 0.95) for simulated, fix in found]) >= 0.9
    assert np.median([fix.ellipse.semi_major_m for _, fix in found]) < 400e3


@pytest.mark.parametrize(("pulse", "words"), [(1.0, "too short for correlation"), (0.0, "the transmitter was on")])
def test_strong_short_pulse_is_rejected_as_too_short_to_correlate(pulse, words):
    """A pulse that is too short to correlate gives a different error message than pure noise."""
    made = simulate(Situation(receivers=4, hearing=0, snr_db=40, duration_s=0.2), np.random.default_rng(0))
    time_s = scipy.fft.fftfreq(made.capture.length, 48e3 / made.capture.length)
    pulses = np.exp(-np.square((np.roll(time_s, 4000) - made.delays_s[:, None]) / 1e-4))
    with pytest.raises(heimdall.LocalizationError, match=words):
        heimdall.locate(replace(made.capture, samples=(made.capture.array() + 0.1 * pulse * pulses).astype("c8")))


def test_undetermined_sample_clock_offset_increases_the_lag_variances(monkeypatch):
    """The lag variances grow if the data cannot show whether the sample clocks are offset.

    Let c be the lag correction that an offset would require. The prior probability of an offset is p = 1/3. The lag is
    therefore shifted by p·c = c/3, and its variance grows by p·(1 - p)·c² = 2c²/9.
    """
    parts = record_parts(monkeypatch)
    measure(scene()[0])
    count = len(parts[0].rows)
    vague = parts[0].blocks._replace(
        time_s=np.array([0.5, 1.5]), weight=np.ones((count, 2)), score=np.zeros((count, 2))
    )
    part, stretch = replace(parts[0], blocks=vague, drift_s2=np.zeros(count)), np.linspace(-1e-6, 1e-6, count)
    moved = at_first_sample([part], stretch, np.zeros(count), may_fly=False)
    np.testing.assert_allclose(part.lag_s - moved.lag_s, stretch / 3, atol=1e-12)
    np.testing.assert_allclose(moved.bias_s2 - part.bias_s2, 2 / 9 * stretch**2, atol=1e-18)
