"""Resample to any rate, starting at any fraction of a sample, to align free-running receivers.

First, `scipy.signal.resample_poly` changes the rate by the nearest ratio of small integers. Band-limited interpolation
then applies the remaining rate change and the fractional start. Starting at a whole sample instead would cause a timing
error of up to half a sample, which at 12 kS/s is a range error of 12 km.
"""

from fractions import Fraction
from functools import cache, lru_cache
from typing import Final

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from heimdall.errors import CaptureError

MARGIN: Final = 24
"""Half-length of the interpolation filter, in samples. Samples beyond the ends of a signal count as zero."""
_KAISER_BETA: Final = 8.6  # About 90 dB, under the noise of 14 bits.
_TAPS_PER_PHASE: Final = 32
_MAX_FACTOR: Final = 1000
_CHUNK: Final = 2048
_DEGREE: Final = 8  # Of the polynomials that give the interpolation's weights, to single precision.
_WHOLE: Final = 1e-6  # Samples; this close to the grid, interpolation changes nothing in single precision.


def resample(  # noqa: PLR0913
    samples: NDArray[np.complex64],
    rate: float,
    new_rate: float,
    *,
    first: float = 0.0,
    count: int | None = None,
    late: NDArray[np.float64] | float = 0.0,
) -> NDArray[np.complex64]:
    """Resample a signal.

    Args:
        samples: the input, of shape (R channels, N samples).
        rate: the input sample rate, in hertz.
        new_rate: the output sample rate, in hertz. Frequencies above half of it are filtered out.
        first: position of the first output sample, in input samples.
        count: number of output samples. By default, the output covers all of the remaining input.
        late: an extra shift of each output sample's position, in input samples.

    Returns:
        (R, count) complex64; sample k lies at `first / rate + k / new_rate` seconds.

    Raises:
        CaptureError: `new_rate` is below a thousandth of `rate`, or no samples remain.
    """
    ratio = _coarse_ratio(rate, new_rate)
    coarse = _by_ratio(samples, ratio)
    start = first * float(ratio)
    step = rate * float(ratio) / new_rate
    if count is None:
        count = int((coarse.shape[1] - 1 - start + _WHOLE) / step) + 1
    if count < 1:
        raise CaptureError("the recording is too short: resampling leaves no sample")
    return _at(coarse, start + step * np.arange(count, dtype=np.float64) + late * float(ratio))


def _coarse_ratio(rate: float, new_rate: float) -> Fraction:
    # Use the ratio below one, so that neither number exceeds the limit.
    small = Fraction(min(rate, new_rate) / max(rate, new_rate)).limit_denominator(_MAX_FACTOR)
    if not small:
        raise CaptureError(
            f"cannot resample from {rate:g} to {new_rate:g} S/s: the rates may differ by at most a factor of "
            f"{_MAX_FACTOR}"
        )
    return small if new_rate <= rate else 1 / small


def _by_ratio(samples: NDArray[np.complex64], ratio: Fraction) -> NDArray[np.complex64]:
    if ratio == 1:
        return samples
    if ratio.numerator == 1:
        return _decimate(samples, ratio.denominator)
    # Takes a second to import, so do it only when resampling.
    from scipy.signal import resample_poly  # noqa: PLC0415

    up, down = ratio.numerator, ratio.denominator
    resampled: NDArray[np.complex64] = resample_poly(samples, up, down, axis=1, window=_low_pass(max(up, down)))
    return resampled.astype(np.complex64, copy=False)


def _decimate(samples: NDArray[np.complex64], factor: int) -> NDArray[np.complex64]:
    """Decimate by an integer factor. This matches `resample_poly`, but uses much faster matrix products."""
    count, half = -(-samples.shape[1] // factor), _TAPS_PER_PHASE // 2
    taps = np.pad(_low_pass(factor), (0, factor - 1)).reshape(-1, factor).astype(np.complex64)
    decimated = np.zeros((len(samples), count), np.complex64)
    for channel, out in zip(samples, decimated, strict=True):
        blocks = np.pad(channel, (half * factor, (count + half) * factor - len(channel))).reshape(-1, factor)
        for at in range(0, count, _CHUNK):
            part = out[at : at + _CHUNK]
            for delay, sums in enumerate(taps @ blocks[at : at + len(part) + _TAPS_PER_PHASE].T):
                part += sums[delay : delay + len(part)]
    return decimated


@lru_cache(maxsize=8)
def _low_pass(factor: int) -> NDArray[np.float32]:
    length = _TAPS_PER_PHASE * factor + 1
    taps = np.sinc((np.arange(length) - length // 2) / factor) * np.kaiser(length, _KAISER_BETA)
    return np.asarray(taps / taps.sum(), np.float32)


def _at(samples: NDArray[np.complex64], positions: NDArray[np.float64]) -> NDArray[np.complex64]:
    whole = np.rint(positions)
    inside = whole[0] >= 0 and whole[-1] < samples.shape[1]
    if inside and np.abs(positions - whole).max() < _WHOLE:
        return np.ascontiguousarray(samples[:, whole.astype(np.int64)])
    below = np.floor(positions)
    before, after = MARGIN + max(0, -int(below[0])), MARGIN + max(0, int(below[-1]) + 1 - samples.shape[1])
    planes = np.pad(np.stack([samples.real, samples.imag]), ((0, 0), (0, 0), (before, after)))
    neighbours = sliding_window_view(planes, 2 * MARGIN, axis=2)
    first = below.astype(np.int64) + before + 1 - MARGIN
    fractions = (2 * (positions - below) - 1).astype(np.float32)
    interpolated = np.empty((len(samples), len(positions)), np.complex64)
    for at in range(0, len(positions), _CHUNK):
        part = slice(at, at + _CHUNK)
        weights = np.polynomial.polynomial.polyvander(fractions[part], _DEGREE) @ _weight_polynomials()
        values = np.einsum("prmk,mk->prm", neighbours[:, :, first[part]], weights)
        interpolated.real[:, part], interpolated.imag[:, part] = values
    return interpolated


@cache
def _weight_polynomials() -> NDArray[np.float32]:
    """Return polynomials that give each windowed-sinc tap as a function of the fractional delay.

    The fractional delay is scaled to the range -1 to 1.
    """
    nodes = np.polynomial.chebyshev.chebpts1(4 * _DEGREE)
    distance = np.arange(1 - MARGIN, MARGIN + 1) - (nodes[:, np.newaxis] + 1) / 2
    window = np.i0(_KAISER_BETA * np.sqrt(1 - (distance / MARGIN) ** 2)) / np.i0(_KAISER_BETA)
    return np.polynomial.polynomial.polyfit(nodes, np.sinc(distance) * window, _DEGREE).astype(np.float32)
