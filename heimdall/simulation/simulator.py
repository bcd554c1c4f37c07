"""Simulate what the receivers of a scene record: complex baseband, quantised.

Each receiver hears the same transmission, delayed by its distance (carrier phase included), through its own clock and
oscillator, with its own thermal noise and gain.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

import numpy as np
import numpy.typing as npt

from heimdall.simulation.fm_voice import fm_voice
from heimdall.simulation.network import Array, Network
from heimdall.simulation.propagation import Scenes, thermal_noise_dbm, travel_times_s

SAMPLE_RATE_HZ: Final = 48_000.0
SAMPLES: Final = 4_096
# Samples to drop at both ends, because a delay by phase ramp is circular.
GUARD_SAMPLES: Final = 128

# Receivers disciplined by satellite time, and a transmitter on a temperature-compensated crystal.
CLOCK_SIGMA_S: Final = 100e-9
# Mean power of a receiver's echo to that of the direct path.
ECHO_DB: Final = -6.0
RECEIVER_SIGMA_PPM: Final = 0.1
TRANSMITTER_SIGMA_PPM: Final = 1.0
# Remaining error of a receiver's gain after calibration.
GAIN_ERROR_SIGMA_DB: Final = 0.3

# Automatic gain: steps of a switched attenuator that keep the input this far below full scale.
GAIN_STEP_DB: Final = 6.0
HEADROOM_DB: Final = 10.0
MIN_FULL_SCALE_DBM: Final = -96.0

Datatype = Literal["ci16_le", "ci8"]
_FULL_SCALE: Final[dict[Datatype, tuple[int, str]]] = {"ci16_le": (32_768, "<i2"), "ci8": (128, "i1")}


Complex = npt.NDArray[np.complex128]
Waveform = Callable[[int, int, float, np.random.Generator], Complex]
"""A function of (count, samples, sample rate, rng) that generates `count` rows of a unit-power signal."""
Disturbance = Callable[[Complex, np.random.Generator], Complex]
"""A function that modifies the signals at the antennas. They have one row per receiver, with |x|² in mW."""


@dataclass(frozen=True, slots=True)
class Conditions:
    """The impairments to simulate in addition to noise, and the waveform to transmit.

    Attributes:
        clock_sigma_s: standard deviation of each receiver's clock error. It is also written to the metadata.
        echo_s: mean of the exponentially distributed delay of one reflection per receiver, or 0 for no multipath. The
            reflection has a Rayleigh-distributed amplitude with mean power `ECHO_DB`, and a random phase.
        waveform: generates the transmissions.
        disturbance: optionally modifies the signals at the antennas of the receivers that are present.
    """

    clock_sigma_s: float = CLOCK_SIGMA_S
    echo_s: float = 0.0
    waveform: Waveform = fm_voice
    disturbance: Disturbance | None = None

    def __str__(self) -> str:
        """Describe the clock errors and multipath, for figures and tables."""
        echoes = f"one echo per receiver, {self.echo_s * 1e6:g} µs" if self.echo_s else "no echoes"
        return f"clocks {self.clock_sigma_s * 1e9:g} ns, {echoes}"


PLAIN: Final = Conditions()


@dataclass(frozen=True, slots=True)
class Reception:
    """What the receivers of one scene recorded.

    Attributes:
        codes: integer I and Q of every present receiver (R, samples, 2).
        full_scale_dbm: power at each antenna that corresponds to a full-scale tone (R,).
        present: which of the network's receivers took part (all receivers of the network).
    """

    codes: npt.NDArray[np.signedinteger]
    full_scale_dbm: Array
    present: npt.NDArray[np.bool_]


def delayed(signal: Complex, delay_s: Array, sample_rate_hz: float, carrier_hz: float) -> Complex:
    """Delay a baseband signal by any fraction of a sample, circularly, one row per delay.

    A delay τ multiplies the spectrum by exp(-2πjfτ) and turns the carrier's phase by -2π·f_c·τ (Oppenheim and Schafer,
    Discrete-Time Signal Processing, section 4.5).

    Args:
        signal: a one-dimensional baseband signal.
        delay_s: the R delays to apply.
        carrier_hz: the frequency that was mixed to zero.

    Returns:
        (R, samples).
    """
    frequency_hz = np.fft.fftfreq(signal.size, 1.0 / sample_rate_hz)
    turns = (frequency_hz + carrier_hz) * delay_s[:, np.newaxis]
    return np.fft.ifft(np.fft.fft(signal) * np.exp(-2j * np.pi * turns), axis=-1)


def shifted(signal: Complex, offset_hz: Array, sample_rate_hz: float) -> Complex:
    """Shift each row in frequency by its element of `offset_hz`."""
    seconds = np.arange(signal.shape[-1]) / sample_rate_hz
    return np.asarray(signal * np.exp(2j * np.pi * offset_hz[:, np.newaxis] * seconds))


def white_noise(shape: tuple[int, ...], rng: np.random.Generator) -> Complex:
    """Generate circular complex Gaussian noise of unit power."""
    return np.asarray(rng.standard_normal((*shape, 2)).view(np.complex128)[..., 0] * np.sqrt(0.5))


def automatic_full_scale_dbm(received_dbm: Array) -> Array:
    """Return the full-scale power that AGC selects: the next attenuator step above the input plus headroom."""
    wanted = np.ceil((received_dbm + HEADROOM_DB) / GAIN_STEP_DB) * GAIN_STEP_DB
    return np.maximum(wanted, MIN_FULL_SCALE_DBM)


def quantised(antenna: Complex, full_scale_dbm: Array, datatype: Datatype) -> npt.NDArray[np.signedinteger]:
    """Quantise antenna signals, whose |x|² is in mW, to integer I and Q of shape (receivers, samples, 2)."""
    scale, dtype = _FULL_SCALE[datatype]
    relative = antenna * 10.0 ** (-full_scale_dbm[:, np.newaxis] / 20.0)
    codes = np.rint(np.stack([relative.real, relative.imag], axis=-1) * scale)
    return np.clip(codes, 1 - scale, scale - 1).astype(dtype)


def with_echoes(heard: Complex, echo_s: float, rng: np.random.Generator) -> Complex:
    """Add one reflection to each row, with a complex Gaussian amplitude and an exponential delay of mean `echo_s`."""
    receivers = len(heard)
    delay_s = rng.exponential(echo_s, receivers)
    amplitude = 10.0 ** (ECHO_DB / 20.0) * white_noise((receivers, 1), rng)
    frequency_hz = np.fft.fftfreq(heard.shape[-1], 1.0 / SAMPLE_RATE_HZ)
    response = 1.0 + amplitude * np.exp(-2j * np.pi * frequency_hz * delay_s[:, np.newaxis])
    return np.asarray(np.fft.ifft(np.fft.fft(heard) * response))


def at_antennas(  # noqa: PLR0913 - a script's own parameters
    network: Network,
    truth_m: Array,
    received_dbm: Array,
    rng: np.random.Generator,
    *,
    samples: int = SAMPLES,
    conditions: Conditions = PLAIN,
) -> Complex:
    """Simulate the signal plus noise at each of a network's R receivers, scaled so that |x|² is in mW.

    Args:
        truth_m: east and north of the transmitter (2,).
        received_dbm: power at each antenna (R,).
        rng: random generator for waveform, clocks and noise.
        samples: number of samples to record.
    """
    receivers = len(network.sites)
    sent = conditions.waveform(1, samples + 2 * GUARD_SAMPLES, SAMPLE_RATE_HZ, rng)[0]
    delay_s = travel_times_s(network, truth_m)
    delay_s += conditions.clock_sigma_s * rng.standard_normal(receivers)
    heard = delayed(sent, delay_s, SAMPLE_RATE_HZ, network.frequency_hz)
    if conditions.echo_s:
        heard = with_echoes(heard, conditions.echo_s, rng)
    heard = heard[:, GUARD_SAMPLES:-GUARD_SAMPLES]
    ppm = TRANSMITTER_SIGMA_PPM * rng.standard_normal() + RECEIVER_SIGMA_PPM * rng.standard_normal(receivers)
    heard = shifted(heard, ppm * 1e-6 * network.frequency_hz, SAMPLE_RATE_HZ)
    noise_mw = 10.0 ** (thermal_noise_dbm(SAMPLE_RATE_HZ) / 10.0)
    amplitude = 10.0 ** (received_dbm[:, np.newaxis] / 20.0)
    return np.asarray(amplitude * heard + np.sqrt(noise_mw) * white_noise(heard.shape, rng))


def receive(  # noqa: PLR0913 - a script's own parameters
    network: Network,
    scenes: Scenes,
    index: int,
    rng: np.random.Generator,
    *,
    datatype: Datatype = "ci16_le",
    samples: int = SAMPLES,
    conditions: Conditions = PLAIN,
) -> Reception:
    """Simulate the quantised recordings of the scene `index`, for the receivers that are present in it."""
    present = scenes.present[index]
    received_dbm = scenes.received_dbm[index]
    antenna = at_antennas(network, scenes.truth_m[index], received_dbm, rng, samples=samples, conditions=conditions)
    if conditions.disturbance is not None:
        antenna[present] = conditions.disturbance(antenna[present], rng)
        received_dbm = 10.0 * np.log10(np.mean(np.abs(antenna) ** 2, axis=1))
    full_scale_dbm = automatic_full_scale_dbm(received_dbm)
    gain_error_db = GAIN_ERROR_SIGMA_DB * rng.standard_normal(received_dbm.shape)
    amplified = antenna * 10.0 ** (gain_error_db[:, np.newaxis] / 20.0)
    return Reception(quantised(amplified[present], full_scale_dbm[present], datatype), full_scale_dbm[present], present)
