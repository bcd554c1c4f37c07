"""Synthesise IQ recordings of narrowband FM voice in white noise, at the power that each receiver measured.

The campaign recorded 10,000 samples at 2 MS/s, which is 5 ms, and stored the power in a 6 kHz filter. This module makes
the same 5 ms at 100 kS/s, which keeps everything that the filter passed. Only the powers are real: the waveform is
synthetic, and arrival times carry no information (5 microseconds across the campus are half a sample).

Full scale is the same for all receivers and jobs: 0 dB of the data set is 0 dBFS.
"""

from typing import Final

import numpy as np
import numpy.typing as npt

from examples.powder.survey import Array
from heimdall.simulation.fm_voice import voice

Complex = npt.NDArray[np.complex128]

SAMPLE_RATE_HZ: Final = 100_000.0
SAMPLES: Final = 500
FILTER_HZ: Final = 6_000.0
DEVIATION_HZ: Final = 2_500.0  # Limit for FRS and GMRS: 47 CFR 95.575 and 95.1775.
CI16_FULL_SCALE: Final = 32_768


def band_power(iq: Complex) -> Array:
    """Return the mean power within the 6 kHz band around the centre frequency, reducing the last axis."""
    frequency_hz = np.abs(np.fft.fftfreq(iq.shape[-1], 1.0 / SAMPLE_RATE_HZ))
    # A bin on the filter's edge counts half.
    inside = np.where(np.isclose(frequency_hz, FILTER_HZ / 2), 0.5, frequency_hz < FILTER_HZ / 2)
    return np.asarray((np.abs(np.fft.fft(iq)) ** 2 @ inside) / iq.shape[-1] ** 2)


def receive(power_db: Array, noise_db: Array, rng: np.random.Generator) -> Complex:
    """Synthesise what the receivers record of one transmission.

    Args:
        power_db: measured power in the filter, signal plus noise (R,).
        noise_db: noise floor of each receiver in the filter, limited to the measured power (R,).
        rng: random generator for voice, phases and noise.

    Returns:
        Samples (R, SAMPLES), full scale 1, with exactly the measured power in the filter.
    """
    measured, floor = 10.0 ** (power_db / 10.0), 10.0 ** (np.minimum(noise_db, power_db) / 10.0)
    sent = np.exp(2j * np.pi * DEVIATION_HZ / SAMPLE_RATE_HZ * np.cumsum(voice(1, SAMPLES, SAMPLE_RATE_HZ, rng)))
    sent = sent / np.sqrt(band_power(sent))
    phase = np.exp(2j * np.pi * rng.random((power_db.size, 1)))
    noise = rng.standard_normal((power_db.size, SAMPLES, 2)) @ np.array([1.0, 1.0j]) / np.sqrt(2.0)
    # The noise is white over the whole band, and the filter passes only part of it.
    noise *= np.sqrt(floor * SAMPLE_RATE_HZ / FILTER_HZ)[:, np.newaxis]
    heard = np.sqrt(measured - floor)[:, np.newaxis] * phase * sent + noise
    return np.asarray(heard * np.sqrt(measured / band_power(heard))[:, np.newaxis])


def as_ci16(iq: Complex) -> bytes:
    """Encode samples in SigMF's `ci16_le` format, with the channels interleaved."""
    levels = np.rint(np.stack([iq.real, iq.imag], axis=-1).swapaxes(0, 1) * CI16_FULL_SCALE)
    return np.clip(levels, -CI16_FULL_SCALE, CI16_FULL_SCALE - 1).astype("<i2").tobytes()
