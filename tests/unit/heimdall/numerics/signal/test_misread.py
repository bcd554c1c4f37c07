"""Real-valued and clipped signals are refused with another width, and accepted with their own."""

import numpy as np
import pytest

from heimdall.numerics.signal.misread import why_misread
from heimdall.wire.sigmf import Datatype

CHANNELS, LENGTH = 4, 4096


def bpsk(rng):
    """Return sharp symbols of four samples."""
    return rng.choice([-1, 1], LENGTH // 4).repeat(4)


def fsk(rng):
    """Return a constant envelope."""
    return np.exp(0.7j * np.cumsum(bpsk(rng)))


def stored(signal, level, datatype, seed):
    """Return the bytes of a signal at 20 dB, with a delay and a phase for each receiver, clipped at full scale."""
    rng, limits = np.random.default_rng(seed), np.iinfo(datatype.numpy_name)
    turns = np.outer(np.fft.fftfreq(LENGTH), rng.uniform(0, 10, CHANNELS)) + rng.random(CHANNELS)
    iq = np.fft.ifft(np.fft.fft(signal(rng))[:, np.newaxis] * np.exp(2j * np.pi * turns), axis=0)
    values = np.stack([iq.real, iq.imag], axis=-1) + rng.normal(0, 0.07, (LENGTH, CHANNELS, 2))
    return (level * values).round().clip(limits.min, limits.max).astype(datatype.numpy_name).tobytes()


@pytest.mark.parametrize(
    ("level", "true", "stated", "cause"),
    [
        (25, "ci8", "ci16_le", "pairs of 8-bit numbers"),
        (2000, "ci16_le", "ci32_le", "pairs of 16-bit numbers"),
        (30, "ci16_le", "ci8", "halves of wider numbers"),
    ],
)
def test_real_signal_is_refused_with_another_width(level, true, stated, cause):
    """I and Q of a real signal are unlike in the true reading too."""
    for seed in range(12):
        body = stored(bpsk, level, Datatype.parse(true), seed)
        assert why_misread(body, Datatype.parse(true), CHANNELS) is None
        assert cause in (why_misread(body, Datatype.parse(stated), CHANNELS) or "")


def test_clipped_signal_is_mostly_refused_as_8_bit():
    """The halves of its values need equally many bits, as I and Q do. About one scene in eight still passes."""
    ci16, ci8 = Datatype.parse("ci16_le"), Datatype.parse("ci8")
    bodies = [stored(fsk, 50_000, ci16, seed) for seed in range(12)]
    assert not any(why_misread(body, ci16, CHANNELS) for body in bodies)
    assert sum(why_misread(body, ci8, CHANNELS) is not None for body in bodies) >= 10
