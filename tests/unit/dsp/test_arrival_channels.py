"""Cheap oscillators, motion and fading paths: delays belong to the first sample, and warnings name the right cause."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import scipy.fft

import heimdall
from heimdall.dsp.arrival import recordings
from heimdall.dsp.arrival.searching import search
from heimdall.dsp.arrival.searching.closure import has_second_transmitter
from heimdall.dsp.arrival.searching.segments import combined
from heimdall.dsp.arrival.searching.stretch import at_first_sample
from heimdall.simulation import accuracy, waveforms
from heimdall.simulation.situations import Situation, simulate
from tests.unit.dsp.test_arrival_search import assert_right, errors, measure, scene

LONG = {"receivers": 5, "frequency_hz": 435e6, "duration_s": 1.5}
CAR = Situation(receivers=5, spacing_m=(8e3, 25e3), frequency_hz=435e6, duration_s=1, fading=(2e-6, 20))
SKY = Situation(receivers=5, spacing_m=(400e3, 750e3), frequency_hz=7e6, sample_rate_hz=12e3, duration_s=0.5)
MODES = replace(SKY, duration_s=8, sky_wave_m=10e3, fading=(1e-3, 0.5), waveform=waveforms.ssb)


def located(situation, count):
    """Scenes with their fixes."""
    scenes = [simulate(situation, np.random.default_rng(seed)) for seed in range(count)]
    return [(one, heimdall.locate(one.capture, confidence=0.95)) for one in scenes]


def codes(situation, count):
    """The warnings of each scene that concern a second transmitter, with their words."""
    return [
        {one.code: one.detail for one in fix.warnings if "two_transmitters" in one.code or one.code == "lost_samples"}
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
def test_delays_belong_to_the_first_sample(changes, seed):
    """Whether or not the sampling shares the tuner's error. In the middle, they would be up to 1 to 15 µs later."""
    job, truth_ns = scene(seed, **LONG | changes)
    measured = measure(job)
    assert_right(measured, truth_ns, within_ns=250)
    assert (measured.faults, measured.jump, measured.second_transmitter) == ({}, None, 0)
    assert measured.columns["arrival_sigma_ns"].max() < 400


def test_a_stretch_is_taken_out_of_a_recording_in_parts(monkeypatch):
    """The offsets that are reported are the whole ones."""
    monkeypatch.setattr(recordings, "PART_SAMPLES", 1 << 16)
    job, truth_ns = scene(**LONG, crystal_ppm=20)
    measured = measure(job)
    assert_right(measured, truth_ns, within_ns=250)
    assert measured.signal.duration_s > 1.4
    assert 3000 < np.ptp(measured.columns["arrival_offset_hz"]) < 2 * 20 * 435


def test_the_ellipse_of_what_flies_holds_its_way_during_the_signal():
    """At 250 m/s, it is 190 m from its first place when it is measured."""
    flying = Situation(**LONG, speed_m_s=250, clock_sigma_ns=10, stated=heimdall.Transmitter(height_m=0))
    ((made, fix),) = located(flying, 1)
    assert accuracy.error_m(fix, made.transmitters[0]) < 60
    assert 150 < fix.ellipse.semi_minor_m <= fix.ellipse.semi_major_m < 600


def test_a_drift_that_nothing_explains_widens_the_sigmas():
    """Without a centre frequency, the crystals' offsets say nothing of their clocks."""
    job, truth_ns = scene(**LONG, crystal_ppm=0.5, snr_db=35)
    error_ns, in_sigmas = errors(measure(job, center_frequency_hz=None), truth_ns)
    assert 0 < np.abs(in_sigmas[np.abs(error_ns) > 150]).max() < 3


def test_parts_that_scatter_beyond_their_noise_widen_their_mean(monkeypatch):
    """Two lags are a microsecond apart in one part, and the other way round in the other."""
    parts = []
    monkeypatch.setattr(search, "combined", lambda found: parts.extend(found) or combined(found))
    measure(scene()[0])
    one = replace(parts[0], noise_s2=np.full(3, 1e-16), bias_s2=np.zeros(3))
    mean = combined([replace(one, lag_s=sign * np.array([5e-7, -5e-7, 0])) for sign in (1, -1)])
    assert np.sqrt(mean.variance_s2) == pytest.approx([5e-7, 5e-7, 1e-8 / np.sqrt(2)], rel=0.01)


@pytest.mark.parametrize(("between", "is_second"), [(0.49, False), (0.05, True)])
def test_two_receivers_that_each_hear_another_of_the_references_signals(between, is_second):
    """Their closure is real. One transmitter would give them at least the product of their coherences with it."""
    coherence = np.tile(np.array([[1, 0.7, 0.7], [0.7, 1, between], [0.7, between, 1]], complex), (8, 1, 1))
    spectra = SimpleNamespace(coherence=coherence, values=np.full(8, 200.0))
    assert has_second_transmitter(spectra, np.ones((3, 3)), np.ones((8, 3, 3))) == is_second


@pytest.mark.parametrize(
    "situation",
    [CAR, MODES],
    ids=["car", "short wave"],
)
@pytest.mark.slow
def test_fading_is_not_taken_for_a_second_transmitter(situation):
    """Rarely, it is said to be either."""
    found = codes(situation, 8)
    assert {code for one in found for code in one} <= {"fading_or_two_transmitters"}
    assert sum(map(bool, found)) <= 2


@pytest.mark.slow
def test_two_transmitters_are_named_on_steady_paths_and_suspected_on_fading_ones():
    """Only the first warning advises a search."""
    for one in codes(replace(CAR, fading=None, second_transmitter=True), 6):
        assert "--all" in one["two_transmitters"]
    for one in codes(replace(MODES, second_transmitter=True), 6):
        assert "--all" not in one["fading_or_two_transmitters"]


def test_the_sky_waves_ellipse_holds_with_heights_that_differ_widely():
    """By up to 60 km, 30 km on average; and it is of some use."""
    found = located(replace(SKY, sky_wave_m=60e3), 60)
    assert np.mean([accuracy.covers(fix, one.transmitters[0], 0.95) for one, fix in found]) >= 0.9
    assert np.median([fix.ellipse.semi_major_m for _, fix in found]) < 400e3


@pytest.mark.parametrize(("pulse", "words"), [(1.0, "too short to correlate"), (0.0, "the transmitter was on")])
def test_a_clean_short_pulse_is_refused_as_such(pulse, words):
    """Noise alone is not."""
    made = simulate(Situation(receivers=4, hearing=0, snr_db=40, duration_s=0.2), np.random.default_rng(0))
    time_s = scipy.fft.fftfreq(made.capture.length, 48e3 / made.capture.length)
    pulses = np.exp(-np.square((np.roll(time_s, 4000) - made.delays_s[:, None]) / 1e-4))
    with pytest.raises(heimdall.LocalizationError, match=words):
        heimdall.locate(replace(made.capture, samples=(made.capture.array() + 0.1 * pulse * pulses).astype("c8")))


def test_a_stretch_that_the_lags_cannot_decide_widens_their_variances(monkeypatch):
    """With the prior chance of a third, the lags move by a third of it, and 2/9 of its square is their doubt."""
    parts = []
    monkeypatch.setattr(search, "combined", lambda found: parts.extend(found) or combined(found))
    measure(scene()[0])
    count = len(parts[0].rows)
    vague = parts[0].blocks._replace(
        time_s=np.array([0.5, 1.5]), weight=np.ones((count, 2)), score=np.zeros((count, 2))
    )
    part, stretch = replace(parts[0], blocks=vague, drift_s2=np.zeros(count)), np.linspace(-1e-6, 1e-6, count)
    moved = at_first_sample([part], stretch, np.zeros(count), may_fly=False)
    np.testing.assert_allclose(part.lag_s - moved.lag_s, stretch / 3, atol=1e-12)
    np.testing.assert_allclose(moved.bias_s2 - part.bias_s2, 2 / 9 * stretch**2, atol=1e-18)
