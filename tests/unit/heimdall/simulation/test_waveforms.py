"""Tests for the simulated waveforms and recording faults (`accidents`)."""

import numpy as np
import pytest
from scipy.signal import periodogram

from heimdall.simulation import accidents, waveforms
from heimdall.simulation.situations import Situation, simulate


def _sent(waveform, rate_hz, duration_s):
    time_s = np.arange(round(rate_hz * duration_s)) / rate_hz
    signal = waveform(time_s, rate_hz, np.random.default_rng(0))
    assert signal.shape == time_s.shape
    return signal


def _frequency_hz(signal, rate_hz):
    return np.angle(signal[1:] * signal[:-1].conj()) * rate_hz / (2 * np.pi)


def _recorded(**situation):
    return simulate(Situation(receivers=3, duration_s=0.2, **situation), np.random.default_rng(0)).capture.array()


@pytest.mark.parametrize(
    ("waveform", "rate_hz", "duration_s", "width_hz"),
    [
        (waveforms.am, 48e3, 1, (0, 6e3)),
        (waveforms.ssb, 12e3, 2, (1e3, 2.7e3)),
        (waveforms.cw, 6e3, 5, (20, 200)),
        (waveforms.fsk, 6e3, 5, (850, 1100)),
        (waveforms.rtty, 6e3, 5, (170, 250)),
        (waveforms.ft8, 2400, 13, (40, 50)),
        (waveforms.ofdm, 1.92e6, 0.02, (1e6, 1.1e6)),
        (waveforms.hopping, 250e3, 0.5, (170e3, 187.5e3)),
        (waveforms.lora, 250e3, 0.2, (110e3, 125e3)),
        (waveforms.fmcw, 12e3, 1, (7e3, 8e3)),
        (waveforms.radar, 1e6, 0.02, (250e3, 500e3)),
    ],
)
def test_each_waveform_occupies_its_bandwidth(waveform, rate_hz, duration_s, width_hz):
    """The 95 % occupied bandwidth of each waveform is in the range expected for its type."""
    signal = _sent(waveform, rate_hz, duration_s)
    frequency_hz, power = np.fft.fftshift(periodogram(signal, rate_hz, detrend=False, return_onesided=False), axes=1)
    low, high = np.interp([0.025, 0.975], np.cumsum(power) / power.sum(), frequency_hz)
    assert width_hz[0] < high - low < width_hz[1]


def test_the_hopper_visits_fifteen_channels():
    """The frequency hopper uses all of its 15 channels within half a second."""
    channels = np.rint(_frequency_hz(_sent(waveforms.hopping, 250e3, 0.5), 250e3) / 12.5e3).astype(int)
    assert np.flatnonzero(np.bincount(channels + 10) > 1000).tolist() == list(range(3, 18))


def test_ft8_starts_with_its_costas_array():
    """The first seven tones are the FT8 synchronisation sequence 3, 1, 4, 0, 6, 5, 2."""
    signal = _sent(waveforms.ft8, 2400, 13)
    middles = _frequency_hz(signal[signal != 0], 2400)[192::384]
    assert np.rint(middles[:7] / 6.25 + 3.5).tolist() == [3, 1, 4, 0, 6, 5, 2]


@pytest.mark.parametrize(
    ("accident", "happened"),
    [
        (accidents.lose_samples, lambda after, before, _: np.array_equal(after[-100:-3], before[-97:])),
        (accidents.copy_recording, lambda after, _, clean: any(np.array_equal(after, other) for other in clean)),
        (accidents.clip, lambda after, *_: np.mean(np.abs(after.real) == 1) > 0.9),
        (accidents.swap_iq, lambda after, before, _: np.array_equal(after.real, before.imag)),
    ],
)
def test_simulated_fault_affects_exactly_one_receiver(accident, happened):
    """Each fault changes one receiver's samples in the expected way and leaves the rest unchanged."""
    clean, damaged = _recorded(), _recorded(accident=accident)
    (changed,) = np.flatnonzero((clean != damaged).any(axis=1))
    assert happened(damaged[changed], clean[changed], clean)


def test_at_end_option_puts_each_burst_at_the_end_of_its_interval():
    """Two bursts, each 10 % of the recording, end at its midpoint and at its end."""
    power = np.mean(np.abs(_recorded(burst=0.1, bursts=2, at_end=True)[0].reshape(10, -1)) ** 2, axis=1)
    assert np.flatnonzero(power > power.max() / 2).tolist() == [4, 9]
