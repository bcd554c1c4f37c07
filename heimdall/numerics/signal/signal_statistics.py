"""Describe a job's signals by a few numbers, to tell whether they resemble a model's training data.

Each figure is computed per receiver, from segments of the samples x that are spread over the recording. P is the mean
power spectrum of these segments, and p = P/ΣP is that spectrum normalised to a sum of 1:

| figure           | formula                                                                           |
|------------------|-----------------------------------------------------------------------------------|
| level_db         | 10·lg(mean|x|²)                                                                   |
| snr_db           | 10·lg(mean P / mean of the lowest 30 % of P)                                      |
| kurtosis         | ln(mean|x|⁴/(mean|x|²)²): 0 for a constant envelope, ln 2 for noise               |
| entropy          | -Σ p·ln p / ln(number of bins): 1 for white noise                                 |
| centroid         | Σ f·p, f from -1/2 to 1/2 of the sample rate                                      |
| bandwidth        | ln of the rms of f relative to the centroid                                       |
| correlation      | |Σ x[n+1]·x*[n]| / Σ|x|²                                                          |
| entropy_db       | 10·lg(entropy)                                                                    |
| decorrelation_db | 10·lg(1 - correlation)                                                            |

New out-of-distribution checks use `entropy_db` and `decorrelation_db`, which are clipped at -40 dB. Unlike the linear
`entropy` and `correlation`, they clearly separate a carrier from narrowband voice. The linear figures remain for model
contracts that name them.

A job has three statistics for each figure: the mean over its receivers, their standard deviation, and the largest
deviation of any receiver from the mean (`worst`).
"""

from itertools import product
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

Floats = npt.NDArray[np.float64]

FIGURES: Final = (
    "level_db",
    "snr_db",
    "kurtosis",
    "entropy",
    "centroid",
    "bandwidth",
    "correlation",
    "entropy_db",
    "decorrelation_db",
)
OVER_RECEIVERS: Final = ("mean", "std", "worst")
STATISTICS: Final = tuple(f"{figure}.{over}" for over, figure in product(OVER_RECEIVERS, FIGURES))
"""Names of the statistics, in the order of `job_statistics`."""
CURRENT: Final = tuple(name for name in STATISTICS if not name.startswith(("entropy.", "correlation.")))
"""Names of the signal statistics to use when creating a new out-of-distribution check for a model."""

SEGMENT: Final = 128
_SEGMENTS: Final = 16
_FLOOR_SHARE: Final = 0.3
_MIN_POWER: Final = 1e-30
_MIN_SPREAD: Final = 1e-6
_MIN_SHARE: Final = 1e-4


def job_statistics(samples: npt.NDArray[np.complex64]) -> Floats:
    """Compute a job's signal statistics, in the order of `STATISTICS`.

    `samples` has one row per receiver, with at least `SEGMENT` samples each.
    """
    return over_receivers(signal_figures(samples))


def over_receivers(figures: Floats) -> Floats:
    """Reduce figures of shape (…, receivers, FIGURES) to statistics of shape (…, STATISTICS)."""
    mean = figures.mean(axis=-2)
    worst = np.abs(figures - mean[..., np.newaxis, :]).max(axis=-2)
    return np.concatenate([mean, figures.std(axis=-2), worst], axis=-1)


def signal_figures(samples: npt.NDArray[np.complex64]) -> Floats:
    """Compute the signal features named in `FIGURES`, with one row per receiver.

    Each receiver needs at least `SEGMENT` samples.
    """
    segments = _segments(samples)
    power = np.square(np.abs(segments))
    mean = np.maximum(power.mean(axis=(1, 2), dtype=np.float64), _MIN_POWER)
    fourth = np.square(power / mean[:, None, None].astype(np.float32)).mean(axis=(1, 2), dtype=np.float64)
    steps = np.abs((segments[:, :, 1:] * segments[:, :, :-1].conj()).mean(axis=(1, 2), dtype=np.complex128))
    density = np.square(np.abs(scipy.fft.fft(segments, axis=-1))).mean(axis=1, dtype=np.float64)
    lowest = np.sort(density, axis=-1)[:, : int(_FLOOR_SHARE * SEGMENT)].mean(axis=-1)
    snr = np.maximum(density.mean(axis=-1), _MIN_POWER) / np.maximum(lowest, _MIN_POWER)
    entropy, centroid, bandwidth = _shape(density)
    correlation = steps / mean
    kurtosis = np.log(np.maximum(fourth, 1.0))
    level_db, snr_db = 10 * np.log10([mean, snr])
    entropy_db, decorrelation_db = 10 * np.log10(np.maximum([entropy, 1 - correlation], _MIN_SHARE))
    linear = [kurtosis, entropy, centroid, bandwidth, correlation]
    return np.stack([level_db, snr_db, *linear, entropy_db, decorrelation_db], axis=-1)


def _segments(samples: npt.NDArray[np.complex64]) -> npt.NDArray[np.complex64]:
    """Return up to 16 evenly spaced segments of each recording, with shape (receivers, segments, SEGMENT)."""
    count = samples.shape[-1] // SEGMENT
    whole = samples[:, : count * SEGMENT].reshape(len(samples), count, SEGMENT)
    return whole[:, np.unique(np.linspace(0, count - 1, min(count, _SEGMENTS)).astype(int))]


def _shape(density: Floats) -> tuple[Floats, Floats, Floats]:
    """Return the entropy, centroid and log RMS bandwidth of each receiver's power spectrum."""
    share = density / np.maximum(density.sum(axis=-1, keepdims=True), _MIN_POWER)
    frequency = scipy.fft.fftfreq(SEGMENT)
    entropy = -(share * np.log(np.maximum(share, _MIN_POWER))).sum(axis=-1) / np.log(SEGMENT)
    centroid = share @ frequency
    variance = share @ np.square(frequency) - np.square(centroid)
    return entropy, centroid, 0.5 * np.log(np.maximum(variance, _MIN_SPREAD))
