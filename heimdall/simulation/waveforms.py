"""Generate common radio waveforms as complex baseband, using the parameters of their standards.

Each generator takes the sample times, the sample rate and a random generator. Its signal has random content, starts at
a random point in its frame, and has a power of about 1 while it is on. The sample rate must exceed the bandwidth given
in the generator's docstring.
"""

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import scipy.fft
from scipy.ndimage import gaussian_filter1d, uniform_filter1d

from heimdall.simulation.fm_voice import fm_voice, voice
from heimdall.simulation.network import Array

Signal = npt.NDArray[np.complexfloating[Any, Any]]
Waveform = Callable[[Array, float, np.random.Generator], Signal]

_AM_DEPTH: Final = 0.85
_SYLLABLE_S: Final = 0.2
_DOT_S: Final = 0.06
"""Duration of a Morse dot at 20 words per minute."""
_KEYING_EDGE_S: Final = 0.005
_RTTY_BAUD: Final = 45.45
_FT8_BAUD: Final = 6.25
_FT8_COSTAS: Final = (3, 1, 4, 0, 6, 5, 2)
_FT8_SYMBOLS, _FT8_SYNC_AT = 79, (0, 36, 72)
_LTE_SPACING_HZ: Final = 15e3
_LTE_CARRIERS: Final = 72
_LTE_PREFIX: Final = 9 / 128
_HOP_S: Final = 0.005
_HOP_CHANNELS, _HOP_SPACING_HZ = 15, 12.5e3
_LORA_BANDWIDTH_HZ: Final = 125e3
_LORA_CHIPS: Final = 2**10
_SWEEP_S, _SWEEP_HZ = 0.1, 8e3
_PULSE_RATE_HZ, _PULSE_S = 10e3, 4e-6


def fm(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate narrowband FM voice, 16 kHz wide."""
    return np.asarray(fm_voice(1, len(time_s), rate_hz, rng)[0])


def am(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate air-band AM voice with 85 % modulation, 6 kHz wide."""
    return np.asarray(1 + _AM_DEPTH * voice(1, len(time_s), rate_hz, rng)[0], np.complex128)


def ssb(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate upper-sideband voice from 300 to 3,000 Hz, with syllables of varying loudness."""
    levels = _held(lambda count: rng.rayleigh(size=count), time_s, 1 / _SYLLABLE_S, rng)
    audio = voice(1, len(time_s), rate_hz, rng)[0] * uniform_filter1d(levels, round(_SYLLABLE_S / 4 * rate_hz))
    upper = scipy.fft.ifft(scipy.fft.rfft(audio), len(audio))
    return np.asarray(upper / upper.std())


def cw(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate Morse code at 20 words per minute with 5 ms edges, 200 Hz wide."""

    def dots(count: int) -> Array:
        # Marks and gaps alternate, and each lasts one dot or three.
        return np.repeat(np.resize([1.0, 0.0], count), rng.choice([1, 3], count))

    keyed = uniform_filter1d(_held(dots, time_s, 1 / _DOT_S, rng), max(round(_KEYING_EDGE_S * rate_hz), 1))
    return np.asarray(np.sin(np.pi / 2 * keyed) ** 2, np.complex128)


def fsk(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate continuous-phase binary FSK at 75 baud with an 850 Hz shift, 1.1 kHz wide."""
    return _swept(850 * _held(lambda count: rng.integers(2, size=count) - 0.5, time_s, 75, rng), rate_hz)


def rtty(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate amateur RTTY, 250 Hz wide: 45.45 baud, 170 Hz shift, and 1 start, 5 data and 1.5 stop bits."""

    def half_bits(count: int) -> Array:
        bits = np.column_stack([np.zeros(count), rng.integers(2, size=(count, 5)), np.ones(count)])
        return np.asarray(np.repeat(bits, [2] * 6 + [3], axis=1).ravel() - 0.5, np.float64)

    return _swept(170 * _held(half_bits, time_s, 2 * _RTTY_BAUD, rng), rate_hz)


def ft8(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate one 12.64 s FT8 frame, 50 Hz wide: 79 symbols of 8-GFSK at 6.25 baud with three Costas arrays."""
    tones = rng.integers(8, size=_FT8_SYMBOLS)
    tones[np.add.outer(_FT8_SYNC_AT, range(len(_FT8_COSTAS)))] = _FT8_COSTAS
    start_s = rng.uniform() * (time_s[-1] - _FT8_SYMBOLS / _FT8_BAUD)
    symbol = np.floor((time_s - start_s) * _FT8_BAUD).astype(int)
    frequency_hz = _FT8_BAUD * (tones.take(symbol, mode="clip") - 3.5)
    on = (symbol >= 0) & (symbol < _FT8_SYMBOLS)
    return np.asarray(_swept(_gaussian(frequency_hz, 2.0 * _FT8_BAUD, rate_hz), rate_hz) * on)


def ofdm(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate LTE's narrowest OFDM channel, which is 1.1 MHz wide and sampled at 1.92 MS/s.

    It has 72 QPSK subcarriers, 15 kHz apart, and a cyclic prefix.
    """
    size = round(rate_hz / _LTE_SPACING_HZ)
    prefix = round(size * _LTE_PREFIX)
    grid = np.zeros((len(time_s) // size + 2, size), np.complex64)
    carriers = np.r_[-_LTE_CARRIERS // 2 : 0, 1 : _LTE_CARRIERS // 2 + 1]
    grid[:, carriers] = np.array([1, 1j, -1, -1j])[rng.integers(4, size=(len(grid), _LTE_CARRIERS))]
    symbols = scipy.fft.ifft(grid) * (size / _LTE_CARRIERS**0.5)
    return np.asarray(symbols[:, np.arange(-prefix, size)].ravel()[rng.integers(size) :][: len(time_s)])


def hopping(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate 4,800-baud GFSK that hops 200 times a second among 15 channels of 12.5 kHz (187.5 kHz in total)."""
    hops = _held(lambda count: rng.integers(_HOP_CHANNELS, size=count), time_s, 1 / _HOP_S, rng)
    bits = _held(lambda count: rng.choice([-1.0, 1.0], count), time_s, 4800, rng)
    # A synthesiser starts each hop at any phase.
    jumps = np.diff(hops, prepend=hops[0]).astype(bool).cumsum()
    phases = np.exp(2j * np.pi * rng.uniform(size=jumps[-1] + 1))[jumps]
    channel_hz = _HOP_SPACING_HZ * (hops - (_HOP_CHANNELS - 1) / 2)
    return np.asarray(_swept(channel_hz + 2400 * _gaussian(bits, 0.5 * 4800, rate_hz), rate_hz) * phases)


def lora(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate the start of a LoRa packet, 125 kHz wide, at spreading factor 10 (8.2 ms per symbol).

    Eight up-chirps of preamble and two of sync word are followed by 2.25 down-chirps, then by data.
    """
    symbols = (time_s - time_s[0]) * _LORA_BANDWIDTH_HZ / _LORA_CHIPS
    down = (symbols >= 10) & (symbols < 12.25)
    symbols = np.where(symbols < 12.25, symbols, symbols - 0.25)
    shifts = np.r_[np.zeros(8), 24, 32, 0, 0, rng.integers(_LORA_CHIPS, size=int(symbols[-1]) + 1)] / _LORA_CHIPS
    rising = (symbols + shifts[symbols.astype(int)] * ~down) % 1 - 0.5
    return _swept(_LORA_BANDWIDTH_HZ * np.where(down, -rising, rising), rate_hz)


def fmcw(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate an HF radar signal that sweeps upwards over 8 kHz, ten times a second."""
    return _swept(_SWEEP_HZ * ((time_s / _SWEEP_S + rng.uniform()) % 1 - 0.5), rate_hz)


def radar(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate coherent 4 µs radar pulses at 10 kHz, with one-sample edges. The main lobe is 500 kHz wide."""
    from_middle_s = np.abs((time_s * _PULSE_RATE_HZ + rng.uniform()) % 1 - 0.5) / _PULSE_RATE_HZ
    return np.asarray(np.clip((_PULSE_S / 2 - from_middle_s) * rate_hz + 0.5, 0, 1), np.complex128)


def phasor(turns: Array) -> npt.NDArray[np.complex64]:
    """Return exp(2πi·turns). Whole turns are removed first, so that faster single precision is accurate enough."""
    angle = (2 * np.pi * (turns - np.rint(turns))).astype(np.float32)
    return np.asarray(np.cos(angle) + np.complex64(1j) * np.sin(angle))


def _held(draw: Callable[[int], npt.ArrayLike], time_s: Array, baud: float, rng: np.random.Generator) -> Array:
    """Return the value of a random symbol stream at each sample time. `draw(n)` must give at least n symbols."""
    symbol = ((time_s - time_s[0]) * baud + rng.uniform()).astype(int)
    return np.asarray(np.take(draw(int(symbol[-1]) + 1), symbol), np.float64)


def _gaussian(values: Array, bandwidth_hz: float, rate_hz: float) -> Array:
    """Apply GFSK's Gaussian low-pass filter, with its -3 dB point at `bandwidth_hz`."""
    return np.asarray(gaussian_filter1d(values, np.sqrt(np.log(2)) / (2 * np.pi * bandwidth_hz) * rate_hz))


def _swept(frequency_hz: Array, rate_hz: float) -> Signal:
    """Return a unit-amplitude, continuous-phase signal with the given instantaneous frequency."""
    return phasor(np.cumsum(frequency_hz) / rate_hz)
