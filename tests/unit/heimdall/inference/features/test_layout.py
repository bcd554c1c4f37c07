"""A multiple or a divisor of the declared channels is refused, and correct jobs that resemble one are not."""

import numpy as np
import pytest

import heimdall
from heimdall.numerics.signal.channel_multiples import holds_divisor, holds_multiple
from heimdall.simulation import accuracy
from heimdall.wire.geo import Receiver
from tests.support.networks import Layout, builtin
from tests.unit.heimdall.inference.quality.test_correct_and_wrong_jobs import (
    LENGTH,
    ORIGIN,
    RATE_HZ,
    heard,
    narrow,
    noise,
)


def ring(count):
    """Return a network whose delays span a few samples."""
    angles = 2.4 * np.arange(count)
    return Layout.of(8e3 * np.stack([np.cos(angles), np.sin(angles)], axis=1), (2e3, -1e3), ORIGIN)


def located(values, layout, count):
    """Locate an array's bytes as the samples of the first receivers."""
    receivers = [Receiver(**entry) for entry in layout.receivers(20.0)][:count]
    fields = {"sample_rate": RATE_HZ, "center_frequency": 434e6, "receivers": receivers}
    return builtin().request(heimdall.Capture(samples=values.tobytes(), **fields))


def bpsk(rng, symbol):
    """Return sharp symbols of so many samples."""
    return rng.choice([-1.0, 1.0], LENGTH // symbol).repeat(symbol)


def delayed(sent, delays_samples, rng, *, phases=True):
    """Return a signal at 30 dB with these delays."""
    turns = np.outer(delays_samples, np.fft.fftfreq(len(sent))) + phases * rng.random((len(delays_samples), 1))
    iq = np.fft.ifft(np.fft.fft(sent) * np.exp(-2j * np.pi * turns))
    return (iq / iq.std() + 0.03 * noise(rng, *iq.shape)).astype("c8")


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(("held", "listed"), [(6, 3), (8, 4), (9, 3), (2, 4), (3, 6), (2, 6)])
def test_multiple_or_divisor_of_the_channels_is_refused(held, listed, seed):
    """The same receivers are located if the dataset holds just them."""
    rng, layout = np.random.default_rng(seed), ring(max(held, listed))
    iq = heard(narrow(rng), layout, rng)
    assert accuracy.covers(located(iq[:listed].T, layout, listed), layout.truth, 0.95, 3.0)
    with pytest.raises(heimdall.LocalizationError, match="another number of channels"):
        located(iq[:held].T, layout, listed)


@pytest.mark.parametrize("seed", range(6))
def test_bpsk_of_receivers_back_to_back_is_refused(seed):
    """It is a real signal in both layouts, so both are measured as one."""
    rng, layout = np.random.default_rng(seed), ring(4)
    with pytest.raises(heimdall.LocalizationError, match=r"iq\.T\.tobytes"):
        located(heard(bpsk(rng, 4), layout, rng), layout, 4)


@pytest.mark.parametrize("symbol", [1, 2, 3, 6])
def test_signal_with_a_rhythm_of_its_own_is_no_multiple(symbol):
    """Nor is it with an echo, a spur that alternates, impulses, or its image at a quarter of the sample rate."""
    rng, time = np.random.default_rng(symbol), np.arange(LENGTH)
    iq = delayed(bpsk(rng, symbol), [0, 1, 2.5, -0.3], rng)
    impulses = 100 * np.eye(4, LENGTH)
    with_echo = iq + 0.7 * np.roll(iq, 1, axis=1) * np.exp(2j * np.pi * rng.random((4, 1)))
    shifted = iq * 1j**time
    images = [shifted + level * shifted.conj() for level in (0.05, 0.3, 1)]
    for samples in (iq, with_echo, iq + noise(rng, 4, 1) * (-1) ** time, iq + impulses, *images):
        assert not holds_multiple(samples.astype("c8"), range(4))


@pytest.mark.parametrize(("step", "phases"), [(0.5, True), (0.35, False), (0.0, False)])
def test_receivers_that_resemble_parts_of_one_are_no_divisor(step, phases):
    """Parts of one receiver have both the same phase, and a delay of half a sample."""
    rng, delays = np.random.default_rng(0), [step, 2 + step, 0, 2]
    assert not holds_divisor(delayed(narrow(rng), delays, rng, phases=phases), dict(enumerate(delays)))
