"""The waveforms, channels and schedules of the stations in a simulated busy band."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import scipy.fft
from scipy.ndimage import gaussian_filter1d

from heimdall.simulation import waveforms
from heimdall.simulation.fm_voice import voice
from heimdall.simulation.network import Array
from heimdall.simulation.waveforms import Signal, Waveform, phasor

Span = tuple[float, float]

_USABLE: Final = 0.86
"""The fraction of the sampled bandwidth that holds stations. The rest is left for the receivers' filter roll-off."""
_RASTER: Final = 1.15
"""The minimum channel spacing, in signal bandwidths. It corresponds to 11 kHz signals in a 12.5 kHz raster."""


def speech(time_s: Array, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Generate FM speech with 2.5 kHz deviation. During pauses in the speech, only the carrier is transmitted."""
    syllables_s = np.arange(0, time_s[-1] + 0.2, 0.12)
    syllables = np.interp(time_s, syllables_s, rng.normal(0.6, 0.6, len(syllables_s)))
    audio = np.clip(2 * voice(1, len(time_s), rate_hz, rng)[0] * np.maximum(syllables, 0.02), -1, 1)
    return phasor(np.cumsum(2500 * audio) / rate_hz)


def gfsk(time_s: Array, rate_hz: float, rng: np.random.Generator, baud: float, tones_hz: tuple[float, ...]) -> Signal:
    """Generate a GFSK signal whose Gaussian filter has a bandwidth of half the symbol rate."""
    symbols = rng.choice(tones_hz, int(time_s[-1] * baud) + 1)[(time_s * baud).astype(int)]
    return phasor(np.cumsum(gaussian_filter1d(symbols, 0.265 * rate_hz / baud)) / rate_hz)


def qpsk(time_s: Array, rate_hz: float, rng: np.random.Generator, baud: float) -> Signal:
    """Generate root-raised-cosine QPSK with roll-off 0.35. The samples per symbol are rounded to an integer."""
    pulses, step = np.zeros(len(time_s), np.complex64), round(rate_hz / baud)
    pulses[::step] = 1j ** rng.integers(4, size=len(pulses[::step]))
    slope = np.clip((np.abs(scipy.fft.fftfreq(len(pulses)) * step) - 0.325) / 0.35, 0, 1)
    shaped = scipy.fft.ifft(scipy.fft.fft(pulses) * np.cos(np.pi / 2 * slope).astype(np.float32))
    return np.asarray(shaped / shaped.std())


class Mode(NamedTuple):
    """A waveform, its bandwidth, and a sample rate high enough for its spectral skirts."""

    name: str
    waveform: Waveform
    width_hz: float
    rate_hz: float


SPEECH: Final = Mode("speech", speech, 11e3, 40e3)
FM: Final = Mode("fm", waveforms.fm, 16e3, 40e3)
AM: Final = Mode("am", waveforms.am, 7e3, 20e3)
FOUR_FSK: Final = Mode("4fsk", partial(gfsk, baud=4800, tones_hz=(-1944, -648, 648, 1944)), 8e3, 40e3)
GMSK: Final = Mode("gmsk", partial(gfsk, baud=9600, tones_hz=(-2400, 2400)), 11e3, 60e3)
WIDE_FSK: Final = Mode("wide fsk", partial(gfsk, baud=4800, tones_hz=(-8e3, 8e3)), 24e3, 60e3)
QPSK: Final = Mode("qpsk", partial(qpsk, baud=15e3), 20e3, 60e3)
FAST_FSK: Final = Mode("fast fsk", partial(gfsk, baud=50e3, tones_hz=(-25e3, 25e3)), 90e3, 300e3)
LORA: Final = Mode("lora", waveforms.lora, 125e3, 300e3)
WIDE_QPSK: Final = Mode("wide qpsk", partial(qpsk, baud=150e3), 200e3, 300e3)
LTE: Final = Mode("lte", waveforms.ofdm, 1.1e6, 1.2e6)
CARRIER: Final = Mode("carrier", lambda time_s, _rate, _rng: np.ones(len(time_s), np.complex64), 2e3, 10e3)


@dataclass(frozen=True, slots=True)
class Station:
    """A simulated signal source: either a transmitter to be located, or a decoy that should be ignored.

    Attributes:
        channels: the time spans in which it transmits, keyed by frequency offset.
        snr_db: the SNR within its bandwidth, at the third best receiver.
        hearing: how many receivers can receive it, or None for all.
        place_m: its position as east + i·north from the network's centre, or None for a random position.
    """

    kind: str
    mode: Mode
    channels: dict[float, list[Span]]
    snr_db: float
    hearing: int | None = None
    place_m: complex | None = None

    @property
    def is_decoy(self) -> bool:
        """Whether the station is a decoy, which should not be located."""
        return self.kind == "decoy"


class _Plan:
    """An allocator of non-overlapping frequency channels."""

    def __init__(self, rate_hz: float, rng: np.random.Generator) -> None:
        self._half_hz, self._rng = _USABLE * rate_hz / 2, rng
        self._taken: list[tuple[float, float]] = []

    def channel(self, mode: Mode) -> float | None:
        """Allocate a free channel, often adjacent to an occupied one. Return None if the band is full."""
        reach_hz = _RASTER * mode.width_hz / 2
        for _ in range(200):
            middle_hz = self._rng.uniform(-self._half_hz, self._half_hz)
            if self._taken and self._rng.uniform() < 0.25:
                other_hz, other_reach_hz = self._taken[self._rng.integers(len(self._taken))]
                middle_hz = other_hz + self._rng.choice([-1.001, 1.001]) * (reach_hz + other_reach_hz)
            is_free = all(abs(middle_hz - other) >= reach_hz + reach for other, reach in self._taken)
            if is_free and abs(middle_hz) + reach_hz < self._half_hz:
                self._taken.append((middle_hz, reach_hz))
                return middle_hz
        return None


def stations(rate_hz: float, duration_s: float, rng: np.random.Generator, *, decoys_only: bool) -> Iterator[Station]:
    """Generate about ten transmitters, plus three decoy signals that should not be located.

    Each transmitter sends continuously, takes turns on a shared channel, sends packets, or hops in frequency.
    """
    plan, always, is_wide = _Plan(rate_hz, rng), [(0.0, duration_s)], rate_hz > 1e6

    def pick(*modes: Mode) -> Mode:
        return modes[rng.integers(len(modes))]

    def on_one_channel(kind: str, mode: Mode, schedules: list[list[Span]]) -> Iterator[Station]:
        if (middle_hz := plan.channel(mode)) is not None:
            for spans in filter(None, schedules):
                # The sidebands of AM, which alone carry timing, have a twentieth of its power.
                snr_db = rng.uniform(20 if mode is AM else 8, 38)
                yield Station(kind, mode, {middle_hz + rng.uniform(-200, 200): spans}, snr_db)

    if not decoys_only:
        first = pick(LTE, WIDE_QPSK, QPSK, FM) if is_wide else pick(QPSK, FM, SPEECH)
        yield from on_one_channel("continuous", first, [always])
        yield from on_one_channel("continuous", pick(FOUR_FSK, AM, SPEECH), [always])
        yield from on_one_channel("turns", pick(SPEECH, FM), _turns(3, duration_s, (0.03, 0.2), rng))
        yield from on_one_channel("no pause", pick(SPEECH, FOUR_FSK), _turns(2, duration_s, (0, 0), rng))
        mode = pick(LORA, FAST_FSK, GMSK) if is_wide else pick(GMSK, WIDE_FSK)
        lengths_s = (0.12, 0.2) if mode is LORA else (0.012, 0.05)
        yield from on_one_channel("packets", mode, _turns(2, duration_s, (0.05, 0.5), rng, lengths_s))
    for mode, hearing in ((CARRIER, None), (SPEECH, 1), (FOUR_FSK, 2)):
        if (middle_hz := plan.channel(mode)) is not None:
            yield Station("decoy", mode, {middle_hz: always}, rng.uniform(15, 35), hearing)
    mode = pick(GMSK, FAST_FSK) if is_wide else GMSK
    if not decoys_only and (free := [hop_hz for _ in range(6) if (hop_hz := plan.channel(mode)) is not None]):
        dwell_s, hops = rng.uniform(0.015, 0.05), dict[float, list[Span]]()
        for start_s in np.arange(rng.uniform(0, 0.3), duration_s - dwell_s, dwell_s * rng.uniform(1.1, 4)):
            hops.setdefault(rng.choice(free), []).append((start_s, start_s + dwell_s))
        yield Station("hopper", mode, hops, rng.uniform(8, 38))


def _turns(
    count: int, duration_s: float, pauses_s: Span, rng: np.random.Generator, lengths_s: Span = (0.3, 0.7)
) -> list[list[Span]]:
    """Draw the transmit times of several stations that take turns on one channel."""
    schedules: list[list[Span]] = [[] for _ in range(count)]
    start_s, turn = rng.uniform(0, 0.1), 0
    while (end_s := start_s + rng.uniform(*lengths_s)) < duration_s:
        schedules[turn % count].append((start_s, end_s))
        start_s, turn = end_s + rng.uniform(*pauses_s), turn + 1
    return schedules
