"""Simulate recordings of a busy band by imperfect receivers.

Each receiver has its own gain, filter, clock error, oscillator error, DC offset, spurs and IQ imbalance. Samples are
quantised to 16 bits.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

import numpy as np
import scipy.fft
from scipy.ndimage import uniform_filter1d

from bench.accuracy.band.stations import Span, Station, stations
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.iq import encode
from heimdall.inputs.receivers.listed import receiver
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from heimdall.simulation.network import Array
from heimdall.simulation.waveforms import Signal, phasor

Channel = Literal["direct", "echoes", "fading"]

_CLOCK_SIGMA_NS: Final = 50.0
_RAMP_S: Final = 0.0005


@dataclass(frozen=True, slots=True)
class Setting:
    """The parameters of a simulated scene.

    Attributes:
        channel: `echoes` adds two reflections to each path, delayed by 1 to 10 µs and with a relative amplitude of 0.1
            to 0.4. `fading` is Rician with K = 6 dB and a Doppler shift of up to 5 Hz.
        origin: latitude and longitude of the network, or None for a random position.
        network: seed for the receivers' positions, so that several scenes can share them.
    """

    rate_hz: float = 240e3
    duration_s: float = 6.0
    channel: Channel = "direct"
    decoys_only: bool = False
    receivers: int = 5
    origin: tuple[float, float] | None = None
    network: int | None = None


class Placed(NamedTuple):
    """A simulated transmitting station, with its latitude and longitude in degrees."""

    station: Station
    latitude: float
    longitude: float


class Scene(NamedTuple):
    """A recording, and the transmitters that can be located in it."""

    capture: Capture
    transmitters: list[Placed]


def simulate(setting: Setting, rng: np.random.Generator, chosen: Sequence[Station] | None = None) -> Scene:
    """Simulate a scene with receivers on a ring of about 18 km, and random or given transmitters inside the ring."""
    count, size = setting.receivers, round(setting.rate_hz * setting.duration_s)
    origin = setting.origin or (rng.uniform(-60, 60), rng.uniform(-180, 180))
    own = rng if setting.network is None else np.random.default_rng(setting.network)
    sites_m = own.uniform(14e3, 22e3, count) * phasor((np.arange(count) + own.uniform(-0.25, 0.25, count)) / count)
    latitude, longitude = enu_to_wgs84(*origin, sites_m.real, sites_m.imag)
    clocks_s = rng.normal(0, 1e-9 * _CLOCK_SIGMA_NS, count)
    spectrum, placed = _noise((count, size), rng), []
    drawn = stations(setting.rate_hz, setting.duration_s, rng, decoys_only=setting.decoys_only)
    for station in drawn if chosen is None else chosen:
        place_m = 13e3 * np.sqrt(rng.uniform()) * np.exp(2j * np.pi * rng.uniform())
        place_m = place_m if station.place_m is None else station.place_m
        north, east = map(float, enu_to_wgs84(*origin, place_m.real, place_m.imag))
        delays_s = travel_time_s((north, east, 0.0), (latitude, longitude, 0.0)) + clocks_s
        levels_db = rng.normal(0, 4, count) - 20 * np.log10(np.abs(sites_m - place_m) + 3e3)
        levels_db += station.snr_db - np.sort(levels_db)[-3]
        levels_db[rng.permutation(count)[station.hearing or count :]] = -np.inf
        _add(spectrum, station, 10 ** (levels_db / 20), delays_s, setting, rng)
        placed.append(Placed(station, north, east))
    capture = Capture(
        samples=encode(np.array([_received(channel, setting.rate_hz, rng) for channel in spectrum]), "ci16_le"),
        datatype="ci16_le",
        sample_rate=setting.rate_hz,
        center_frequency=145.4e6 if setting.rate_hz < 1e6 else 433.9e6,
        capture_time="2026-03-01T12:00:00Z",
        receivers=[
            receiver(f"rx{index + 1}", latitude=north, longitude=east, time_sigma_ns=_CLOCK_SIGMA_NS)
            for index, (north, east) in enumerate(zip(latitude, longitude, strict=True))
        ],
    )
    return Scene(capture, [transmitter for transmitter in placed if not transmitter.station.is_decoy])


def _add(  # noqa: PLR0913, PLR0917
    spectrum: Signal, station: Station, gains: Array, delays_s: Array, setting: Setting, rng: np.random.Generator
) -> None:
    """Add a station's signal to the receivers' spectra (R, N), which are scaled to unit noise power.

    The signal is generated at the station's own, lower sample rate.
    """
    mode, count = station.mode, len(gains)
    time_s = np.arange(round(mode.rate_hz * setting.duration_s)) / mode.rate_hz
    bins = np.rint(scipy.fft.fftfreq(len(time_s)) * len(time_s)).astype(int)
    paths = [(gains * phasor(rng.uniform(size=count)), delays_s)]
    for _ in range(2 if setting.channel == "echoes" else 0):
        echoes = gains * rng.uniform(0.1, 0.4, count) * phasor(rng.uniform(size=count))
        paths.append((echoes, delays_s + rng.uniform(1e-6, 10e-6, count)))
    fading = _fading(time_s, count, rng) if setting.channel == "fading" else np.float32(1)
    for middle_hz, spans in station.channels.items():
        sent = _keyed(station, spans, len(time_s), rng) * fading
        shifted = bins + round(middle_hz * setting.duration_s)
        frequency_hz = shifted / setting.duration_s
        response = sum(
            gain.astype(np.complex64)[:, None] * phasor(-np.outer(late, frequency_hz)) for gain, late in paths
        )
        density = np.float32(np.sqrt(mode.width_hz / mode.rate_hz))
        spectrum[:, shifted % spectrum.shape[1]] += scipy.fft.fft(sent, norm="ortho") * density * response


def _keyed(station: Station, spans: list[Span], size: int, rng: np.random.Generator) -> Signal:
    rate_hz, sent = station.mode.rate_hz, np.zeros(size, np.complex64)
    for start_s, end_s in spans:
        part = sent[round(start_s * rate_hz) : round(end_s * rate_hz)]
        ramp = uniform_filter1d(np.ones(len(part)), round(2 * _RAMP_S * rate_hz), mode="constant") * 2 - 1
        part += station.mode.waveform(np.arange(len(part)) / rate_hz, rate_hz, rng) * np.sin(np.pi / 2 * ramp) ** 2
    return sent


def _fading(time_s: Array, count: int, rng: np.random.Generator) -> Signal:
    """Return Rician fading gains (R, N), made of one steady path and eight Doppler-shifted paths."""
    coarse_s = np.arange(0, time_s[-1] + 0.01, 0.005)
    doppler_hz = rng.uniform(1, 5) * np.cos(rng.uniform(0, np.pi, (count, 8, 1)))
    gains = np.sqrt(0.8) + np.sqrt(0.2 / 8) * phasor(doppler_hz * coarse_s + rng.uniform(size=(count, 8, 1))).sum(
        axis=1
    )
    return np.array([np.interp(time_s, coarse_s, gain) for gain in gains], np.complex64)


def _received(spectrum: Signal, rate_hz: float, rng: np.random.Generator) -> Signal:
    """Convert the spectrum at a receiver's antenna to the samples that the receiver records."""
    size = len(spectrum)
    frequency = scipy.fft.fftfreq(size).astype(np.float32)
    response = (1 + rng.uniform(-0.2, 0.2) * frequency) / np.sqrt(
        1 + np.abs(frequency / rng.uniform(0.42, 0.5)) ** int(rng.choice([8, 16, 32]))
    )
    tuned = np.roll(spectrum, round(rng.uniform(-60, 60) * size / rate_hz)) * response
    for spur in (0.0, *rng.uniform(-0.45, 0.45, 3), 0.2):  # The last comes from a clock that all receivers have.
        tuned[round(spur * size)] += np.sqrt(size * 1e3 / rate_hz) * 10 ** (rng.uniform(10, 30) / 20)
    samples = scipy.fft.ifft(tuned, norm="ortho", overwrite_x=True)
    samples += np.complex64(10 ** (rng.uniform(-45, -30) / 20) * np.exp(2j * np.pi * rng.uniform())) * samples.conj()
    return np.asarray(samples * np.float32(rng.uniform(0.2, 0.9) / np.abs(samples).max()))


def _noise(shape: tuple[int, int], rng: np.random.Generator) -> Signal:
    pairs = rng.standard_normal((shape[0], 2 * shape[1]), np.float32) * np.float32(0.5**0.5)
    return np.asarray(pairs.view(np.complex64))
