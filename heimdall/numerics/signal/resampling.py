"""Resample to any rate, starting at any fraction of a sample, to align free-running receivers.

First, a polyphase filter changes the rate by the nearest ratio of small integers. Band-limited interpolation then
applies the remaining rate change and the fractional start. Starting at a whole sample instead would cause a timing
error of up to half a sample, which at 12 kS/s is a range error of 12 km.
"""

import itertools
import math
from fractions import Fraction
from functools import cache, lru_cache
from typing import Final, NamedTuple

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
_OUTPUTS_TOGETHER: Final = 16
"""Successive outputs that one matrix product computes. They fill a vector register, and more would add mostly zeros."""
_CACHED_SAMPLES: Final = 1 << 16
"""Input samples that are filtered at a time. They take 512 KiB, which fits into a CPU core's cache."""
_FEWEST_PERIODS: Final = 16
"""Periods that are filtered at a time however long they are, so that reading the filter's matrices pays."""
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
    lead = _lead(first, ratio)
    coarse = _by_ratio(samples, ratio, lead)
    start = (first + lead) * float(ratio)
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


def _lead(first: float, ratio: Fraction) -> int:
    """Return how many zeros before the input make an output of the polyphase filter fall nearest to `first`.

    A long recording is resampled in pieces. Each then continues the grid of the last, and needs no interpolation.
    """
    up, down = ratio.numerator, ratio.denominator
    return -round(first * up) * pow(up, -1, down) % down


class _Polyphase(NamedTuple):
    """A resampling filter as matrices. It repeats after a period of `inputs` samples, which give `outputs` samples.

    Attributes:
        before: the number of samples before a period that its first output depends on.
        starts: for each matrix, its first input, counted from those earlier samples.
        matrices: the weights of the inputs in successive outputs, of shape (matrices, inputs, `_OUTPUTS_TOGETHER`).
    """

    inputs: int
    outputs: int
    before: int
    starts: list[int]
    matrices: NDArray[np.float32]


@lru_cache(maxsize=4)
def _polyphase(up: int, down: int) -> _Polyphase:
    taps = up * _low_pass(max(up, down))
    half, width = len(taps) // 2, (len(taps) + (_OUTPUTS_TOGETHER - 1) * down) // up + 1
    # BLAS reads the inputs in place only if those of one period do not overlap those of the next.
    repeats = max(-(-width // down), _OUTPUTS_TOGETHER // up)
    # In samples of the input raised by `up`, output k lies at k·down, and input n at n·up.
    groups = -(-up * repeats // _OUTPUTS_TOGETHER)
    outputs_at = down * np.arange(groups * _OUTPUTS_TOGETHER).reshape(groups, 1, -1)
    first_inputs = -((half - outputs_at[:, :, :1]) // up)
    tap = half + outputs_at - up * (first_inputs + np.arange(width)[:, np.newaxis])
    matrices = np.pad(taps, 1).take(tap + 1, mode="clip")
    return _Polyphase(down * repeats, up * repeats, half // up, (first_inputs.ravel() + half // up).tolist(), matrices)


def _by_ratio(samples: NDArray[np.complex64], ratio: Fraction, lead: int) -> NDArray[np.complex64]:
    """Resample `lead` zeros and the samples. This matches scipy's `resample_poly`, but uses faster matrix products."""
    if ratio == 1:
        return samples
    inputs, outputs, before, starts, matrices = _polyphase(ratio.numerator, ratio.denominator)
    count, width = math.ceil((lead + samples.shape[1]) * ratio), matrices.shape[1]
    periods, step = -(-count // outputs), max(_CACHED_SAMPLES // inputs, _FEWEST_PERIODS)
    resampled = np.empty((len(samples), periods, outputs), np.complex64)
    for row, period in itertools.product(range(len(samples)), range(0, periods, step)):
        out = resampled[row, period : period + step]
        length = (len(out) - 1) * inputs + starts[-1] + width
        windows = sliding_window_view(_planes(samples[row], period * inputs - before - lead, length), width, axis=1)
        sums = [windows[:, start::inputs][:, : len(out)] @ each for start, each in zip(starts, matrices, strict=True)]
        out.real, out.imag = np.concatenate(sums, axis=-1)[..., :outputs]
    return resampled.reshape(len(samples), -1)[:, :count]


def _planes(samples: NDArray[np.complex64], first: int, length: int) -> NDArray[np.float32]:
    """Return I and Q of `length` samples from `first` as two rows, with zeros beyond the ends of the signal."""
    planes, inside = np.zeros((2, length), np.float32), samples[max(first, 0) : max(first + length, 0)]
    filled = planes[:, max(-first, 0) :][:, : len(inside)]
    filled[0], filled[1] = inside.real, inside.imag
    return planes


def _low_pass(factor: int) -> NDArray[np.float32]:
    length = _TAPS_PER_PHASE * factor + 1
    taps = np.sinc((np.arange(length) - length // 2) / factor) * np.kaiser(length, _KAISER_BETA)
    return np.asarray(taps / taps.sum(), np.float32)


def _at(samples: NDArray[np.complex64], positions: NDArray[np.float64]) -> NDArray[np.complex64]:
    whole = np.rint(positions)
    inside = whole[0] >= 0 and whole[-1] < samples.shape[1]
    if inside and np.abs(positions - whole).max() < _WHOLE:
        return samples.take(whole.astype(np.int64), axis=1)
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
