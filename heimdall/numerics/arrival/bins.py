"""Window functions, phasors and frequency-bin helpers shared by both time-of-arrival estimators."""

import math
import operator
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.spec import ArrivalWindow, Band

Floats = npt.NDArray[np.float64]

TINY: Final = 1e-30
"""A small value that prevents division by zero. Its reciprocal does not overflow in single precision."""
TUKEY_SHARE: Final = 0.25
"""Tapered fraction of the `tukey` window, as defined by the model contract."""
_EDGE: Final = 1e-9
"""Rounding tolerance in bins, so that a bin exactly on a band's edge counts as inside the band."""
_QUARTER_TURN: Final = np.array([[0.0], [0.25]])
"""Phase offsets of 0° and 90°, in cycles. Adding them to a phase gives both its phasor z and j·z."""
_MAX_CACHED: Final = 1 << 15
"""Length of the longest window that is cached, so that the cache stays below 4 MiB."""


def largest(values: Floats) -> float:
    """Return the largest magnitude in a short vector. For a few values, Python is faster than numpy."""
    numbers: list[float] = values.tolist()
    return max(map(abs, numbers))


def spread(values: Floats) -> float:
    """Return the maximum minus the minimum of a short vector."""
    numbers: list[float] = values.tolist()
    return max(numbers) - min(numbers)


def centred(values: Floats) -> Floats:
    """Subtract the mean from a short vector."""
    mean: float = sum(values.tolist()) / len(values)
    return values - mean


def chi2_about_mean(values: Floats, weight: Floats) -> float:
    """Return Σ weight·(value - weighted mean)² for a short vector."""
    numbers, weights = values.tolist(), weight.tolist()
    mean = sum(map(operator.mul, weights, numbers, strict=True)) / (sum(weights) or TINY)
    rests = [number - mean for number in numbers]
    return float(sum(map(operator.mul, weights, map(operator.mul, rests, rests, strict=True), strict=True)))


def phasors(start: npt.NDArray[np.float64], step: npt.NDArray[np.float64], count: int) -> npt.NDArray[np.complex64]:
    """Return the phasors e^{j2π(start + k·step)} for k = 0 … count - 1.

    Computed as a product of two short series, which is faster than exponentials.

    Args:
        start: initial phases in turns, of any shape (…).
        step: phase increments in turns, of the same shape.
        count: number of phasors per row.

    Returns:
        complex64 (…, count).
    """
    inner = max(1, int(np.sqrt(count)))
    outer = -(-count // inner)
    coarse = phasor(start[..., None] + step[..., None] * (inner * np.arange(outer)))
    fine = phasor((step[..., None] * np.arange(inner))[..., None, :] + _QUARTER_TURN)
    # (a + jb)·z = a·z + b·jz, as a product of real matrices: twice as fast as broadcasting.
    product = coarse.view(np.float32).reshape(*coarse.shape, 2) @ fine.view(np.float32)
    return np.reshape(product.view(np.complex64), (*start.shape, -1))[..., :count]


def phasor(turns: Floats) -> npt.NDArray[np.complex64]:
    """Return e^{j2π·turns}. Single-precision sine and cosine are ten times faster than a complex exponential."""
    angle = (2 * np.pi * (turns - np.rint(turns))).astype(np.float32)
    result = np.empty(turns.shape, np.complex64)
    result.real, result.imag = np.cos(angle), np.sin(angle)
    return result


def arrival_window(window: ArrivalWindow, n_samples: int) -> Floats:
    """Return the named window function as float64, symmetric about the middle of the recording.

    `hann` is 0.5 - 0.5·cos(2π(n+½)/N). `tukey` is flat, with a raised cosine over an eighth of N at either end.
    """
    if window == "boxcar":
        return np.ones(n_samples)
    place = (np.arange(n_samples) + 0.5) / n_samples
    if window == "tukey":
        place = np.minimum(np.minimum(place, 1 - place) / TUKEY_SHARE, 0.5)
    taper: Floats = 0.5 - 0.5 * np.cos(2 * np.pi * place)
    return taper


def tukey(n_samples: int, share: float) -> npt.NDArray[np.float32]:
    """Return a Tukey window whose tapers cover the fraction `share` of its length. A share of 1 gives Hann.

    The array may be cached, so do not modify it.
    """
    return (_cached_tukey if n_samples <= _MAX_CACHED else _tukey)(n_samples, share)


def _tukey(n_samples: int, share: float) -> npt.NDArray[np.float32]:
    place = (np.arange(n_samples, dtype=np.float32) + 0.5) / n_samples
    window: npt.NDArray[np.float32] = np.square(np.sin(np.pi * np.minimum(np.minimum(place, 1 - place) / share, 0.5)))
    return window


_cached_tukey = lru_cache(maxsize=32)(_tukey)


def tapered(iq: npt.NDArray[np.complex64], window: npt.NDArray[np.float32]) -> npt.NDArray[np.complex64]:
    """Multiply IQ by a window along the last axis, which must be contiguous.

    The samples are viewed as real numbers, which is twice as fast as a complex product.
    """
    return (iq.view(np.float32) * window.repeat(2)).view(np.complex64)


def bins_within(
    bands: Sequence[Band], n_fft: int, sample_rate_hz: float, multiple: int = 1
) -> tuple[int, npt.NDArray[np.float32]]:
    """Find the consecutive bins that cover the bands, rounding their count up to a multiple of `multiple`.

    Returns:
        The number of the first bin, and for each bin 1 if it is inside a band, else 0.
    """
    spans = [span for band in bands if (span := bin_span(band, n_fft, sample_rate_hz / n_fft))]
    low, high = (spans[0][0], spans[-1][1]) if spans else (0, 1)
    count = -(-(high - low) // multiple) * multiple
    low -= (count - (high - low)) // 2
    inside = np.zeros(count, np.float32)
    for first, last in spans:
        inside[first - low : last - low] = 1
    return low, inside


def take_bins(spectra: npt.NDArray[np.complex64], first_bin: int, bins: int) -> npt.NDArray[np.complex64]:
    """Copy consecutive bins from DFTs along the last axis. Negative bins are negative frequencies."""
    parts = bin_slices(first_bin, first_bin + bins, spectra.shape[-1])
    return np.concatenate([spectra[..., part] for part in parts], axis=-1)


def bin_span(band: Band, n_fft: int, spacing_hz: float) -> tuple[int, int] | None:
    """Return the half-open range of bin numbers within a band, or None if the band contains no bin."""
    low = max(math.ceil(band[0] / spacing_hz - _EDGE), -(n_fft // 2))
    high = min(math.floor(band[1] / spacing_hz + _EDGE), (n_fft - 1) // 2) + 1
    return (low, high) if high > low else None


def bin_slices(low: int, high: int, n_fft: int) -> list[slice]:
    """Return the slices of a DFT's output that hold the bins `low` to `high - 1`."""
    negative = slice(low + n_fft, min(high, 0) + n_fft)
    positive = slice(max(low, 0), high)
    return [part for part in (negative, positive) if part.stop > part.start]
