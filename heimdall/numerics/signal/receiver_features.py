"""Scalar features of each receiver: signal power, noise, and frequency of the peak.

X is the DFT of the N samples of one receiver, and P = |X|²/N, so that the mean of P is the mean of |x|²:

| feature        | formula                                                       |
|----------------|---------------------------------------------------------------|
| snr_db         | 10·lg(mean |x|² / median of the lowest 30 % of P)             |
| psd_dbm_hz     | 10·lg(max P / fs) + 30, where full scale is 1 W               |
| freq_offset_hz | signed frequency of the greatest P                            |
| power_dbm      | 10·lg(mean |x|²) + 30, where full scale is 1 W                |

Here fs is the sample rate. If an epsilon is configured, it is added to each power before the division or logarithm, as
in 10·lg((mean |x|² + ε) / (median + ε)) and 10·lg(max P / fs + ε) + 30. If the recording is divided into chunks, each
feature is averaged over the chunks.

Noise alone has an "snr" of +7.9 dB. P is then exponentially distributed, and the median of its lowest 30 %, which is
its 15th percentile, is -ln 0.85 = 0.1625 times its mean.
"""

from dataclasses import dataclass, fields
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import scipy.fft

_NOISE_FRACTION: Final = 0.3
# Keeps logarithms of silence finite: 300 dB below full scale, far below the quantisation noise of any datatype.
_POWER_FLOOR: Final = 1e-30
_DBM_PER_DBW: Final = 30.0


@dataclass(frozen=True, slots=True)
class MeasurementSpec:
    """How features are measured.

    Attributes:
        epsilon: added to powers before a logarithm or quotient, in units of |x|².
        epsilon_in_signal: whether it is also added to the numerator of the SNR.
        chunk_s: duration of a chunk in seconds, or None for a single DFT over all samples.
        max_chunks: number of chunks used, from the first sample on. None uses as many as fit.
    """

    epsilon: float = 0.0
    epsilon_in_signal: bool = True
    chunk_s: float | None = None
    max_chunks: int | None = None

    def chunk_samples(self, sample_rate_hz: float) -> int | None:
        """Return the number of samples per chunk (at least 1), or None if chunking is disabled."""
        return None if self.chunk_s is None else max(1, round(self.chunk_s * sample_rate_hz))


WHOLE: Final = MeasurementSpec()
"""The default settings: a single DFT over all samples, with no epsilon added."""


@dataclass(frozen=True, slots=True)
class ReceiverFeatures:
    """Features of R receivers, each float64 (R,).

    Attributes:
        snr_db: mean power over the noise floor.
        psd_dbm_hz: peak power spectral density.
        freq_offset_hz: frequency of the peak relative to the centre frequency; -fs/2 to fs/2.
        power_dbm: mean power.
    """

    snr_db: npt.NDArray[np.float64]
    psd_dbm_hz: npt.NDArray[np.float64]
    freq_offset_hz: npt.NDArray[np.float64]
    power_dbm: npt.NDArray[np.float64]

    def of(self, rows: npt.NDArray[np.intp]) -> ReceiverFeatures:
        """Return the features of the receivers with the given indices."""
        return ReceiverFeatures(*(getattr(self, field.name)[rows] for field in fields(self)))


def receiver_features(
    iq: npt.NDArray[np.complex64], sample_rate_hz: float, spec: MeasurementSpec = WHOLE
) -> ReceiverFeatures:
    """Compute each receiver's SNR, peak spectral density, peak frequency and power.

    Powers below 1e-30 count as 1e-30, so the features of silence are finite: 0 dB, a very low density, 0 Hz.

    Args:
        iq: complex64 of shape (receivers, samples), with at least one sample.
        sample_rate_hz: the recording's actual sample rate.
        spec: the settings for epsilon and chunking.

    Raises:
        ValueError: no samples, or fewer than one chunk.
    """
    size = spec.chunk_samples(sample_rate_hz)
    if size is None:
        return _features(iq, sample_rate_hz, spec)
    count = min(iq.shape[-1] // size, spec.max_chunks or iq.shape[-1])
    if count == 0:
        raise ValueError(f"the recording has only {iq.shape[-1]} samples, but one chunk needs {size}")
    found = _features(iq[:, : count * size].reshape(-1, size), sample_rate_hz, spec)
    return ReceiverFeatures(*(getattr(found, field.name).reshape(-1, count).mean(axis=-1) for field in fields(found)))


def _features(iq: npt.NDArray[np.complex64], sample_rate_hz: float, spec: MeasurementSpec) -> ReceiverFeatures:
    n_samples = iq.shape[-1]
    if n_samples == 0:
        raise ValueError("receiver features need at least one sample")
    power = np.square(np.abs(scipy.fft.fft(iq, axis=-1)))
    power /= n_samples
    peak = np.argmax(power, axis=-1)
    mean = mean_power(iq)
    power_db = _decibel(mean, spec.epsilon)
    signal_db = power_db if spec.epsilon_in_signal else _decibel(mean)
    # The epsilon of the density is in units of power per hertz.
    density_db = _decibel(power.max(axis=-1), spec.epsilon * sample_rate_hz) - 10.0 * np.log10(sample_rate_hz)
    return ReceiverFeatures(
        snr_db=signal_db - _decibel(_noise_power(power), spec.epsilon),
        psd_dbm_hz=density_db + _DBM_PER_DBW,
        freq_offset_hz=scipy.fft.fftfreq(n_samples, 1.0 / sample_rate_hz)[peak],
        power_dbm=power_db + _DBM_PER_DBW,
    )


def mean_power(iq: npt.NDArray[np.complex64]) -> npt.NDArray[np.float64]:
    """Return each receiver's mean power |x|² as float64, for selecting the strongest receivers."""
    mean: npt.NDArray[np.float64] = np.mean(np.square(np.abs(iq)), axis=-1, dtype=np.float64)
    return mean


def _noise_power(power: npt.NDArray[np.float32]) -> npt.NDArray[np.float32]:
    """Estimate each row's noise power as the median of its lowest 30 % of values."""
    lowest = max(1, int(_NOISE_FRACTION * power.shape[-1]))
    middle = lowest // 2
    # One order statistic instead of a sort. numpy is ten times slower if it partitions around two of them.
    partitioned = np.partition(power, middle, axis=-1)
    upper: npt.NDArray[np.float32] = partitioned[:, middle]
    if lowest % 2:
        return upper
    lower: npt.NDArray[np.float32] = partitioned[:, :middle].max(axis=-1)
    return (lower + upper) / np.float32(2.0)


def _decibel(power: npt.NDArray[np.floating[Any]], epsilon: float = 0.0) -> npt.NDArray[np.float64]:
    return 10.0 * np.log10(np.maximum(power.astype(np.float64) + epsilon, _POWER_FLOOR))
