"""Real-valued and clipped signals are refused with another width, and accepted with their own."""

import numpy as np
import pytest

from heimdall.numerics.signal.code_length import resolution
from heimdall.numerics.signal.misread import why_misread
from heimdall.wire.sigmf import Datatype

CHANNELS, LENGTH = 4, 4096


def bpsk(rng):
    """Return sharp symbols of four samples."""
    return rng.choice([-1, 1], LENGTH // 4).repeat(4)


def fsk(rng):
    """Return a constant envelope."""
    return np.exp(0.7j * np.cumsum(bpsk(rng)))


def ook(rng):
    """Return pulses with silence between them."""
    return rng.choice([0, 1], LENGTH // 32).repeat(32)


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


def test_clipped_unsigned_signal_is_refused_as_8_bit():
    """Both halves of its values pile up at 0 and 255, as an overdriven receiver's I and Q do."""
    ci16, cu16, cu8 = map(Datatype.parse, ("ci16_le", "cu16_le", "cu8"))
    for seed in range(6):
        body = (np.frombuffer(stored(bpsk, 130_000, ci16, seed), "<u2") ^ 0x8000).tobytes()
        assert why_misread(body, cu16, CHANNELS) is None
        assert "halves of wider numbers" in (why_misread(body, cu8, CHANNELS) or "")


def test_clipped_pulses_are_accepted():
    """Their steady phase clips I and Q unequally, or both at once."""
    ci8 = Datatype.parse("ci8")
    assert [seed for seed in range(32) if why_misread(stored(ook, 400, ci8, seed), ci8, CHANNELS)] == []


def test_signal_that_is_nearly_always_at_the_rails_has_no_other_byte_order():
    """32767 and -32768 are -129 and 128 in that order."""
    ci16 = Datatype.parse("ci16_le")
    assert [seed for seed in range(12) if why_misread(stored(bpsk, 300_000, ci16, seed), ci16, CHANNELS)] == []


def test_sparse_values_have_no_resolution_although_some_recur():
    """Clipping repeats them. On a grid, they have its step."""
    sparse = np.random.default_rng(0).integers(1 << 31, size=1000).astype(float)
    assert resolution(np.append(sparse, sparse[:20])) is None
    assert resolution(np.append(sparse, sparse[:20]) // (1 << 20) * 256) == 256
