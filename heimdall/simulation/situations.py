"""Simulate recordings by randomly placed receivers, under ordinary and difficult conditions.

The default signal is 0.5 s of narrowband FM voice on 145.5 MHz, sampled at 48 kHz, with an SNR of 20 dB over the whole
band. Clock errors have a sigma of 100 ns. Neighbouring receivers are 50 to 150 km apart, anywhere between 60° S and 60°
N, and the transmitter lies among them.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import scipy.fft

from heimdall.inputs.job.capture import Capture
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S, SPEED_OF_LIGHT_M_S
from heimdall.numerics.geo.wgs84 import enu_to_wgs84, geodesic_distance_m
from heimdall.simulation.accidents import Accident, Samples
from heimdall.simulation.network import Array
from heimdall.simulation.waveforms import Waveform, fm, phasor
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.transmitter import Transmitter

Place = tuple[float, float]
"""Latitude and longitude, degrees."""

_EARTH_RADIUS_M: Final = 6_371_000.0
_LEVEL: Final = 0.05
"""Amplitude of the simulated recordings, low enough to stay below full scale with noise and interference."""
_GUARD_S: Final = 0.01
"""Extra time simulated before and after the recording, and then discarded, because FFT delays wrap around."""
_HALF_CHANNEL_HZ: Final = 8_000.0
_REFLECTION_M: Final = (200e3, 320e3)
_ECHO_AMPLITUDE: Final = (0.1, 0.5)
_SECOND_TRANSMITTER_DB: Final = 6.0
_PATH_POWERS: Final = (4 / 7, 2 / 7, 1 / 7)
_SCATTERERS: Final = 12
_OVERSAMPLING: Final = 32
"""Oversampling factor at which linear interpolation is accurate to -60 dB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Situation:
    """The parameters of a simulation. Values are drawn uniformly from any (low, high) range.

    Attributes:
        hearing: number of receivers that get the signal, or None for all.
        spacing_m: distance from each receiver to its nearest neighbour.
        longitudes: the longitude of the network's centre.
        outside: the transmitter's distance from the network's centre, in network radii. None places it inside.
        oscillator_hz: largest local-oscillator offset of a receiver.
        crystal_ppm: largest error of a crystal that drives both a receiver's tuner and its sample clock.
        speed_m_s: the transmitter's speed in a random direction. Ground truth is its position at the first sample.
        fading: if given, the signal takes three independently fading paths. The values are the largest excess delay in
            seconds and the largest Doppler shift in hertz.
        off_centre: whether the signal may be anywhere in the recorded band.
        burst: duration of each burst, as a fraction of the recording.
        bursts: number of bursts. The recording is divided into this many equal slots, with one burst in each.
        at_end: whether each burst lies at the end of its slot, rather than at a random time.
        echo_s: delay of one reflection per receiver, with 0.1 to 0.5 of the direct amplitude.
        second_transmitter: whether another transmitter shares the channel, within ±6 dB at each receiver.
        interferer_db: relative power of an FM interferer at a single receiver, anywhere in the band.
        sky_wave_m: if given, the signal is reflected once at 200 to 320 km, and this is the largest standard deviation
            of the reflection heights between paths.
        waveform: the transmitted waveform, from `heimdall.simulation.waveforms`.
        accident: a fault to apply to one recording, from `heimdall.simulation.accidents`.
        stated: the information about the transmitter to include in the capture.
    """

    receivers: int = 7
    hearing: int | None = None
    spacing_m: tuple[float, float] = (50e3, 150e3)
    longitudes: tuple[float, float] = (-180.0, 180.0)
    outside: tuple[float, float] | None = None
    frequency_hz: float = 145.5e6
    sample_rate_hz: float = 48_000.0
    duration_s: float = 0.5
    snr_db: float = 20.0
    clock_sigma_ns: float = 100.0
    oscillator_hz: float = 0.0
    crystal_ppm: float = 0.0
    speed_m_s: float = 0.0
    fading: tuple[float, float] | None = None
    off_centre: bool = False
    burst: float = 1.0
    bursts: int = 1
    at_end: bool = False
    echo_s: tuple[float, float] | None = None
    second_transmitter: bool = False
    interferer_db: float | None = None
    sky_wave_m: float | None = None
    waveform: Waveform = fm
    accident: Accident | None = None
    stated: Transmitter | None = None


@dataclass(frozen=True, slots=True)
class SimulatedCapture:
    """A simulated capture with its ground truth.

    Attributes:
        transmitters: the positions of the one or two transmitters.
        delays_s: the delay of the first transmitter's direct signal at each receiver, including clock errors.
    """

    capture: Capture
    transmitters: list[Place]
    delays_s: Array


def simulate(situation: Situation, rng: np.random.Generator) -> SimulatedCapture:
    """Simulate a capture with random positions, signal and noise."""
    count, rate = situation.receivers, situation.sample_rate_hz
    origin = rng.uniform(-60, 60), rng.uniform(*situation.longitudes)
    sites_m = _sites_m(count, situation.spacing_m, rng)
    latitude, longitude = enu_to_wgs84(*origin, *sites_m.T)
    n_samples, guard = round(situation.duration_s * rate), round(_GUARD_S * rate)
    total = scipy.fft.next_fast_len(n_samples + 2 * guard)
    time_s = (np.arange(total) - guard) / rate
    clocks_s = rng.normal(0, 1e-9 * situation.clock_sigma_ns, count)
    free_hz = max(rate / 2 - _HALF_CHANNEL_HZ, 0.0)
    channel_hz = rng.uniform(-free_hz, free_hz) if situation.off_centre else 0.0

    heard = np.zeros((count, total), np.complex64)
    transmitters, delays_s = [], []
    for index in range(1 + situation.second_transmitter):
        north, east = enu_to_wgs84(*origin, *_transmitter_m(sites_m, situation.outside, rng))
        transmitters.append((float(north), float(east)))
        travel_s = _travel_s(geodesic_distance_m(north, east, latitude, longitude), situation.sky_wave_m, rng)
        delays_s.append(travel_s - travel_s.mean() + clocks_s)
        sent = _station(situation.waveform, time_s, rate, channel_hz + index * rng.uniform(-200, 200), rng)
        if situation.burst < 1:
            sent *= _keyed(situation, time_s / situation.duration_s, rng)
        gain = 10 ** (index * rng.uniform(-_SECOND_TRANSMITTER_DB, _SECOND_TRANSMITTER_DB, (count, 1)) / 20)
        if situation.fading is None:
            paths = _propagated(sent, rate, delays_s[-1], situation.echo_s, rng)
        else:
            paths = _faded(sent, rate, delays_s[-1], situation.fading, rng)
        if situation.speed_m_s:
            away = enu_to_wgs84(north, east, *situation.speed_m_s * _direction(rng))
            before_m, after_m = (geodesic_distance_m(*at, latitude, longitude) for at in ((north, east), away))
            paths = _stretched(paths, time_s, (after_m - before_m) / SPEED_IN_AIR_M_S, situation.frequency_hz)
        heard += gain.astype(np.float32) * paths
    if situation.crystal_ppm:
        errors = 1e-6 * rng.uniform(-situation.crystal_ppm, situation.crystal_ppm, count)
        heard = _stretched(heard, time_s, errors, situation.frequency_hz)
    if situation.hearing is not None:
        heard[rng.permutation(count)[situation.hearing :]] = 0
    if situation.interferer_db is not None:
        local = _station(fm, time_s, rate, rng.uniform(-free_hz, free_hz), rng)
        heard[rng.integers(count)] += 10 ** (situation.interferer_db / 20) * local
    if situation.oscillator_hz:
        heard *= phasor(rng.uniform(-situation.oscillator_hz, situation.oscillator_hz, (count, 1)) * time_s)
    noise = rng.standard_normal((count, 2 * n_samples), np.float32).view(np.complex64)
    samples = heard[:, guard : guard + n_samples] + noise * np.float32(10 ** (-situation.snr_db / 20) / np.sqrt(2))
    samples *= _LEVEL / np.maximum(samples.std(axis=-1, keepdims=True), 1.0)
    if situation.accident is not None:
        situation.accident(samples, rng)
    receivers = [
        Receiver(id=f"rx{index}", geolocation=Point(coordinates=place), time_sigma_ns=situation.clock_sigma_ns)
        for index, place in enumerate(zip(longitude.tolist(), latitude.tolist(), strict=True))
    ]
    capture = Capture(
        samples=samples,
        sample_rate=rate,
        center_frequency=situation.frequency_hz,
        receivers=receivers,
        transmitter=situation.stated,
    )
    return SimulatedCapture(capture, transmitters, delays_s[0])


def _sites_m(count: int, spacing_m: tuple[float, float], rng: np.random.Generator) -> Array:
    """Draw random (east, north) receiver positions around the origin.

    Receivers are placed one at a time, each within `spacing_m` of two that have already been placed.
    """
    sites = np.zeros((1, 2))
    while len(sites) < count:
        site = sites[rng.integers(len(sites))] + rng.uniform(*spacing_m) * _direction(rng)
        distances = np.sort(np.linalg.norm(sites - site, axis=-1))
        if distances[0] >= spacing_m[0] and distances[:2].max() <= spacing_m[1]:
            sites = np.vstack([sites, site])
    return np.asarray(sites - sites.mean(axis=0))


def _transmitter_m(sites_m: Array, outside: tuple[float, float] | None, rng: np.random.Generator) -> Array:
    if outside is None:
        return np.asarray(rng.dirichlet(np.full(len(sites_m), 3 / len(sites_m))) @ sites_m)
    return np.asarray(np.linalg.norm(sites_m, axis=-1).max() * rng.uniform(*outside) * _direction(rng))


def _direction(rng: np.random.Generator) -> Array:
    angle = rng.uniform(0, 2 * np.pi)
    return np.array([np.cos(angle), np.sin(angle)])


def _travel_s(ground_m: Array, sky_wave_m: float | None, rng: np.random.Generator) -> Array:
    """Return the travel times of a ground wave, or of a one-hop sky wave over a spherical Earth.

    These formulas are deliberately independent of the solver's, because they are used to test it.
    """
    if sky_wave_m is None:
        return ground_m / SPEED_IN_AIR_M_S
    top_m = _EARTH_RADIUS_M + rng.normal(rng.uniform(*_REFLECTION_M), rng.uniform(0, sky_wave_m), len(ground_m))
    cosine = np.cos(ground_m / (2 * _EARTH_RADIUS_M))
    return np.asarray(
        2 * np.sqrt(_EARTH_RADIUS_M**2 + top_m**2 - 2 * _EARTH_RADIUS_M * top_m * cosine) / SPEED_OF_LIGHT_M_S
    )


def _keyed(situation: Situation, share: Array, rng: np.random.Generator) -> Array:
    """Return an envelope that is 1 during bursts and 0 otherwise. `share` is time as a fraction of the recording."""
    slack = 1 / situation.bursts - situation.burst
    late = np.full(situation.bursts, slack) if situation.at_end else rng.uniform(0, slack, situation.bursts)
    starts = (np.arange(situation.bursts) / situation.bursts + late)[:, np.newaxis]
    return np.asarray(((share >= starts) & (share < starts + situation.burst)).any(axis=0), np.float64)


def _station(
    waveform: Waveform, time_s: Array, rate_hz: float, frequency_hz: float, rng: np.random.Generator
) -> Samples:
    return np.asarray(waveform(time_s, rate_hz, rng) * phasor(frequency_hz * time_s), np.complex64)


def _propagated(
    sent: Samples, rate_hz: float, delays_s: Array, echo_s: tuple[float, float] | None, rng: np.random.Generator
) -> Samples:
    """Return the signal at each receiver, with its delay, a random phase and optionally one reflection."""
    frequency_hz, shape = scipy.fft.fftfreq(len(sent), 1 / rate_hz), (len(delays_s), 1)
    channel = phasor(rng.uniform(size=shape) - frequency_hz * delays_s[:, None])
    if echo_s is not None:
        echo = phasor(rng.uniform(size=shape) - frequency_hz * rng.uniform(*echo_s, shape))
        channel *= 1 + rng.uniform(*_ECHO_AMPLITUDE, shape).astype(np.float32) * echo
    return np.asarray(scipy.fft.ifft(scipy.fft.fft(sent) * channel, overwrite_x=True))


def _faded(
    sent: Samples, rate_hz: float, delays_s: Array, fading: tuple[float, float], rng: np.random.Generator
) -> Samples:
    """Return the signal at each receiver after three paths with Rayleigh fading (Clarke 1968)."""
    heard, coarse = np.zeros((len(delays_s), len(sent)), np.complex64), np.arange(0, len(sent) + 32, 32)
    for index, power in enumerate(_PATH_POWERS):
        late_s = rng.uniform(0, fading[0] if index else 0.0, len(delays_s))
        for row, path in zip(heard, _propagated(sent, rate_hz, delays_s + late_s, None, rng), strict=True):
            shifts_hz, phases = fading[1] * np.cos(rng.uniform(0, np.pi, _SCATTERERS)), rng.uniform(size=_SCATTERERS)
            gain = phasor(np.outer(coarse / rate_hz, shifts_hz) + phases).sum(axis=-1) * np.sqrt(power / _SCATTERERS)
            row[:] += path * np.interp(np.arange(len(sent)), coarse, gain)
    return heard


def _stretched(heard: Samples, time_s: Array, shares: Array, frequency_hz: float) -> Samples:
    """Simulate a sample-clock offset or Doppler effect by applying a delay that grows linearly with time.

    `shares` holds each receiver's rate of growth, in seconds per second. The delay also shifts the carrier's phase.
    """
    steps = np.arange(len(time_s) * _OVERSAMPLING) / _OVERSAMPLING
    fine_s, half = time_s[0] + (time_s[1] - time_s[0]) * steps, len(time_s) // 2
    rows = []
    for spectrum, share in zip(scipy.fft.fft(heard), shares, strict=True):
        padded = np.insert(spectrum, half, np.zeros(len(steps) - len(time_s)))
        late = np.interp(time_s * (1 - share), fine_s, scipy.fft.ifft(padded) * _OVERSAMPLING)
        rows.append(late * phasor(-frequency_hz * share * time_s))
    return np.array(rows, np.complex64)
