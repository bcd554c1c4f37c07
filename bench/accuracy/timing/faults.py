"""Simulated faults that a model's checks should detect.

They include wrong clocks and positions, unexpected signal types, a receiver with no signal, and a spurious tone.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from heimdall.simulation.fm_voice import voice
from heimdall.simulation.scenes import FreshScene
from heimdall.simulation.simulator import Complex, Conditions, white_noise

EXACT: Final = Conditions(clock_sigma_s=0.0)
Tamper = Callable[[FreshScene, np.random.Generator], FreshScene]

AM_DEPTH: Final = 0.8
FAINT_DB: Final = -20.0


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that can be injected into a simulated job.

    Attributes:
        title: the fault's name in the table.
        flag: the flag that the worker should raise.
        conditions: conditions of the simulation.
        tamper: optional function that modifies the job.
    """

    title: str
    flag: str
    conditions: Conditions = EXACT
    tamper: Tamper | None = None


def am(count: int, samples: int, sample_rate_hz: float, rng: np.random.Generator) -> Complex:
    """Generate a unit-power carrier that is amplitude-modulated with voice."""
    envelope = 1.0 + AM_DEPTH * voice(count, samples, sample_rate_hz, rng)
    envelope /= np.sqrt(np.mean(envelope**2, axis=-1, keepdims=True))
    return np.asarray(envelope * np.exp(2j * np.pi * rng.random((count, 1))))


def cw(count: int, samples: int, sample_rate_hz: float, rng: np.random.Generator) -> Complex:  # noqa: ARG001
    """Generate an unmodulated carrier."""
    return np.repeat(np.exp(2j * np.pi * rng.random((count, 1))), samples, axis=1)


def faint(antenna: Complex, rng: np.random.Generator) -> Complex:
    """Make the transmission 20 dB weaker, with unchanged receiver noise."""
    floor_mw = _floor_mw(antenna)
    share = 10.0 ** (FAINT_DB / 20.0)
    rest = np.sqrt(floor_mw * (1.0 - share**2))
    return np.asarray(share * antenna + rest * white_noise(antenna.shape, rng))


def deaf(antenna: Complex, rng: np.random.Generator) -> Complex:
    """Replace one receiver's recording with noise at that receiver's noise floor."""
    row = int(rng.integers(len(antenna)))
    changed = antenna.copy()
    changed[row] = np.sqrt(_floor_mw(antenna)[row]) * white_noise(antenna[row].shape, rng)
    return changed


def spurious(antenna: Complex, rng: np.random.Generator) -> Complex:
    """Add a tone to one receiver, as strong as the transmission."""
    row = int(rng.integers(len(antenna)))
    power = np.mean(np.abs(antenna[row]) ** 2)
    changed = antenna.copy()
    turns = rng.uniform(-0.4, 0.4) * np.arange(antenna.shape[-1]) + rng.random()
    changed[row] += np.sqrt(power) * np.exp(2j * np.pi * turns)
    return changed


def clocks(scene: FreshScene, sigma_s: float, rng: np.random.Generator) -> FreshScene:
    """Add random clock errors to a scene, and record their standard deviation in the receivers' metadata.

    Only the metadata change, so one simulation can be reused for several clock accuracies.
    """
    receivers = _receivers(scene)
    for receiver, error_ns in zip(receivers, 1e9 * sigma_s * rng.standard_normal(len(receivers)), strict=True):
        receiver |= {"time_error_ns": float(error_ns), "time_sigma_ns": round(1e9 * sigma_s, 3)}
    return _with_receivers(scene, receivers)


def clock_off(error_ns: float) -> Tamper:
    """Add a positive or negative offset to one receiver's clock, without declaring it in the metadata."""

    def tamper(scene: FreshScene, rng: np.random.Generator) -> FreshScene:
        receivers = _receivers(scene)
        receiver = receivers[int(rng.integers(len(receivers)))]
        receiver["time_error_ns"] = receiver.get("time_error_ns", 0.0) + float(rng.choice([-1.0, 1.0]) * error_ns)
        return _with_receivers(scene, receivers)

    return tamper


def swapped(scene: FreshScene, rng: np.random.Generator) -> FreshScene:
    """Swap the recordings of two receivers."""
    receivers = _receivers(scene)
    first, second = rng.choice(len(receivers), 2, replace=False)
    receivers[first], receivers[second] = receivers[second], receivers[first]
    return _with_receivers(scene, receivers)


FAULTS: Final = (
    Fault("one clock off by 0.5 µs", "inconsistent", tamper=clock_off(500.0)),
    Fault("one clock off by 1 µs (10 sigma)", "inconsistent", tamper=clock_off(1000.0)),
    Fault("one clock off by 5 µs", "inconsistent", tamper=clock_off(5000.0)),
    Fault("two receivers swapped", "inconsistent", tamper=swapped),
    Fault("AM voice", "unfamiliar", Conditions(clock_sigma_s=0.0, waveform=am)),
    Fault("CW", "unfamiliar", Conditions(clock_sigma_s=0.0, waveform=cw)),
    Fault("20 dB weaker", "unfamiliar", Conditions(clock_sigma_s=0.0, disturbance=faint)),
    Fault("one receiver deaf", "unfamiliar", Conditions(clock_sigma_s=0.0, disturbance=deaf)),
    Fault("a tone at one receiver", "unfamiliar", Conditions(clock_sigma_s=0.0, disturbance=spurious)),
)


def _floor_mw(antenna: Complex) -> np.ndarray[Any, np.dtype[np.float64]]:
    """Estimate each receiver's noise power (R, 1) from the outer quarter of the spectrum, which has no signal."""
    spectrum = np.abs(np.fft.fft(antenna, axis=-1)) ** 2 / antenna.shape[-1]
    middle = antenna.shape[-1] // 2
    quarter = antenna.shape[-1] // 8
    return np.asarray(spectrum[:, middle - quarter : middle + quarter].mean(axis=-1, keepdims=True))


def _receivers(scene: FreshScene) -> list[dict[str, Any]]:
    return [dict(receiver) for receiver in scene.metadata["global"]["heimdall:receivers"]]


def _with_receivers(scene: FreshScene, receivers: list[dict[str, Any]]) -> FreshScene:
    described = scene.metadata["global"] | {"heimdall:receivers": receivers}
    return scene._replace(metadata=scene.metadata | {"global": described})
