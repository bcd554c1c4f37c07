"""The Cramér-Rao bound for times of arrival, which is the lowest variance of any unbiased estimate.

For a known waveform with unknown phase and frequency, the variance of a delay is at least 1/(2·N·SNR·(2πβ)²).
Here N is the number of samples, and β is the signal's RMS bandwidth. The variance of the receiver's clock is added to
this bound. Multipath is not modelled.
"""

from typing import Final

import numpy as np

from heimdall.numerics.arrival.bins import arrival_window
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.simulation.network import Array, Network
from heimdall.simulation.propagation import distances_m, thermal_noise_dbm
from heimdall.simulation.scenes import FreshScene
from heimdall.simulation.simulator import SAMPLE_RATE_HZ, SAMPLES

DRAWS: Final = 50
_BAND_HZ: Final = 9_000.0


def rms_bandwidth_hz(scene: FreshScene) -> float:
    """Estimate the signal's RMS bandwidth at the receiver with the best signal, after subtracting the noise."""
    channels = scene.metadata["global"]["core:num_channels"]
    pairs = np.frombuffer(scene.body, "<i2").reshape(-1, channels, 2)
    # Without a taper, leakage from the ends of the recording would widen the spectrum and make the bound too low.
    tapered = (pairs[..., 0] + 1j * pairs[..., 1]).T * arrival_window("tukey", len(pairs))
    power = np.abs(np.fft.fft(tapered, axis=-1)) ** 2
    frequency_hz = np.fft.fftfreq(power.shape[-1], 1 / SAMPLE_RATE_HZ)
    inside = np.abs(frequency_hz) <= _BAND_HZ
    floor = np.median(power[:, ~inside], axis=-1) / np.log(2.0)
    best = int(np.argmax(power[:, inside].sum(axis=-1) / floor))
    density = np.maximum(power[best, inside] - floor[best], 0.0)
    share = density / density.sum()
    mean = share @ frequency_hz[inside]
    return float(np.sqrt(share @ (frequency_hz[inside] - mean) ** 2))


def bound_m2(network: Network, truth_m: Array, received_dbm: Array, clock_sigma_s: float, bandwidth_hz: float) -> Array:
    """Compute the Cramér-Rao bound on the position covariance, as a (2, 2) matrix in square metres.

    Args:
        network: the receivers.
        truth_m: east and north of the transmitter (2,).
        received_dbm: power at each receiver (R,), nan where it is absent.
        clock_sigma_s: standard deviation of each receiver's clock.
        bandwidth_hz: rms bandwidth of the transmission.
    """
    present = np.isfinite(received_dbm)
    snr = 10.0 ** ((received_dbm[present] - thermal_noise_dbm(SAMPLE_RATE_HZ)) / 10.0)
    offset = truth_m - network.site_positions_m[present, :2]
    slope = offset / distances_m(network, truth_m[np.newaxis])[0, present][:, np.newaxis]
    return position_bound_m2(slope, delay_bound_s2(SAMPLES * snr, bandwidth_hz) + clock_sigma_s**2)


def delay_bound_s2(energy: Array, bandwidth_hz: float) -> Array:
    """Compute the Cramér-Rao bound on each delay's variance. `energy` is the number of samples times the SNR."""
    return np.asarray(1.0 / (2.0 * energy * (2.0 * np.pi * bandwidth_hz) ** 2))


def position_bound_m2(slope: Array, variance_s2: Array) -> Array:
    """Convert arrival time variances (R,) to the Cramér-Rao bound on the position covariance (2, 2).

    `slope` (R, 2) is the gradient of each receiver's path length with respect to the transmitter's position.
    """
    weight = 1.0 / (SPEED_IN_AIR_M_S**2 * variance_s2)
    centred = slope - weight @ slope / weight.sum()
    return np.asarray(np.linalg.inv((centred * weight[:, np.newaxis]).T @ centred))


def errors_m(covariances_m2: Array, rng: np.random.Generator) -> Array:
    """Draw `DRAWS` random position errors from each covariance, and return their lengths in metres as a flat array."""
    factors = np.linalg.cholesky(covariances_m2)
    drawn = factors[:, np.newaxis] @ rng.standard_normal((len(factors), DRAWS, 2, 1))
    return np.asarray(np.hypot(drawn[..., 0, 0], drawn[..., 1, 0]).ravel())
