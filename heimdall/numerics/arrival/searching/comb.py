"""Find the period of a looped signal, and read the comb of equally spaced lines that forms its spectrum.

The period shows in the magnitude of each receiver's autocorrelation, which neither delay nor frequency offset changes.
"""

import math
from functools import lru_cache
from typing import Final, NamedTuple

import numpy as np
import scipy.fft
import scipy.special

from heimdall.numerics.arrival.bins import TINY, Floats, phasor, tapered, tukey
from heimdall.numerics.arrival.recordings import Samples
from heimdall.numerics.arrival.searching.detection.ambiguity import vertex
from heimdall.numerics.arrival.searching.detection.levels import Levels, quantile
from heimdall.numerics.arrival.searching.measurement.cells import Indices
from heimdall.numerics.arrival.spec import Band

MIN_SAMPLES: Final = 1024
"""Fewest samples in which a comb is looked for. A frame of half as many has two noise floors."""
_CHUNK: Final = 256
"""Number of neighbouring bins that share a noise floor. It follows the shape of a receiver's passband."""
_RAMP: Final = np.arange(_CHUNK, dtype=np.float32) / _CHUNK
_TONE_SHARE: Final = 1 / 6
"""Cap on a bin's power, as a share of the scatter of all bins' sum. A DC offset or a spur then cannot hide a comb."""
_MIN_CAP: Final = 4.0
"""Lowest such cap, in noise floors. A lower one would clip the noise too."""
_FALSE_ALARM: Final = 1e-4
"""Probability that white noise seems to have a period. Spurs raise it, but a false alarm costs only time."""
_FIRST_LAG: Final = 1 / 16
"""Shortest lag that is searched, as a share of the samples. The spectrum's shape fills the shorter ones."""
_SHORTEST_PERIOD: Final = 8
"""Fewest samples in a period. A shorter one has too few lines to be told from tones."""
_HANN_NOISE: Final = 1.25
"""With the Hann window, the autocorrelation of N samples of noise has a variance like this plus cos(2π·lag/N)."""
_LAG_RANGES: Final = 4
"""Number of ranges of lags that have a median of their own, because spurs change that variance."""
_FLOOR_STEP: Final = 4
"""Only every fourth bin enters a noise floor, because the Hann window makes neighbours alike."""
_DC_BINS: Final = 3
"""Reach of a receiver's DC offset: the Hann window's main lobe and first side lobe."""
_PADDING: Final = 4
"""Zero padding of the DFT from which the lines are read. A line then loses at most 0.1 dB."""


class Comb(NamedTuple):
    """The K spectral lines of R receivers, by ascending frequency. Lines outside the bands or at 0 Hz are 0.

    Attributes:
        frequency_hz: the lines' frequencies (R, K). Each receiver's comb is shifted by its own frequency offset.
        lines: their complex amplitudes in the middle of the samples (R, K).
        floor: the median power of the noise around each line (R, K).
    """

    period_s: float
    frequency_hz: Floats
    lines: Samples
    floor: Levels

    def snr(self, length: int) -> Levels:
        """Return each receiver's ratio of the lines' power to the noise's, in a recording of `length` samples."""
        # A bin holds 1.5 / length of the noise, and the floor is its median, or ln 2 of that. These factors cancel.
        return np.asarray((np.square(np.abs(self.lines)) / self.floor).sum(axis=1) / length)


def has_period(magnitude: Levels, rate_hz: float, bands: tuple[Band, ...] | None) -> bool:
    """Test cheaply whether several receivers have a comb, given their spectra from `frame_spectra`."""
    unpadded = magnitude[..., ::2]
    count, frames, size = unpadded.shape
    power = np.square(unpadded).sum(axis=1)
    height = _autocorrelation(_excess(power, _floor(power), _inside(size, rate_hz, bands), frames), size)
    variance, limit = _noise(count, size)
    ranges = (height[-len(variance) :] / variance).reshape(_LAG_RANGES, -1)
    ranges.sort()
    return bool((ranges[:, -1] > limit * ranges[:, ranges.shape[1] // 2]).any())


@lru_cache(maxsize=8)
def _noise(count: int, size: int) -> tuple[Levels, float]:
    """Return how the height of noise varies over the lags that `has_period` tests, and its threshold in medians."""
    lags = np.arange(int(_FIRST_LAG * size), size // 2 + 1, dtype=np.float32)
    lags = lags[len(lags) % _LAG_RANGES :]
    # A height is nearly a sum of count - 1 exponential variables, which has a gamma distribution.
    limit, median = scipy.special.gammainccinv(count - 1, [_FALSE_ALARM / len(lags), 0.5])
    variance = _HANN_NOISE + np.cos(lags * (2 * np.pi / size))
    return variance.astype(np.float32, copy=False), float(limit / median)


def find_comb(iq: Samples, rate_hz: float, bands: tuple[Band, ...] | None) -> Comb:
    """Return the lines of the most prominent period that fits eight times into the samples. It may be one of noise."""
    size = iq.shape[1]
    iq = tapered(iq, tukey(size, 1.0) / np.float32(size))
    power = scipy.fft.fftshift(np.square(np.abs(scipy.fft.fft(iq))), axes=-1)
    floor, inside = _floor(power), scipy.fft.fftshift(_inside(size, rate_hz, bands))
    period = _period(_autocorrelation(_excess(power, floor, inside, 1), 2 * size).astype(np.float64)) / 2
    spacing, most = size / period, int(period / 2) - 1
    # Each row of `combs` is one shift of the comb, in bins from 0 Hz. A receiver gets the one with the most power.
    combs = np.arange(-spacing / 2, spacing / 2, 1 / _PADDING)[:, None] + spacing * np.arange(-most, most + 1)
    # The logarithm tames tones as the cap does, but keeps the tops of strong lines.
    axis, level = np.arange(size) - size // 2, np.log1p(power / (_MIN_CAP * floor)) * inside
    bins = combs[[np.interp(combs, axis, row).sum(axis=1).argmax() for row in level]]
    places, nearest = np.rint(_PADDING * bins).astype(np.intp), np.rint(bins).astype(np.intp) + size // 2
    lines = np.array([scipy.fft.fft(row, _PADDING * size)[place] for row, place in zip(iq, places, strict=True)])
    # With the origin of time in the middle, a line has the same phase in all of its bins.
    lines *= phasor(places / (2 * _PADDING)) * inside[nearest] * (np.abs(bins) > _DC_BINS)
    return Comb(period / rate_hz, bins * (rate_hz / size), lines, np.take_along_axis(floor, nearest, axis=1))


@lru_cache(maxsize=8)
def _inside(size: int, rate_hz: float, bands: tuple[Band, ...] | None) -> Levels:
    """Return 1 for each bin within the bands, and 0 for the others, in the order of a DFT."""
    if bands is None:
        return np.ones(size, np.float32)
    bin_hz = scipy.fft.fftfreq(size, 1 / rate_hz)
    return np.asarray(np.any([(low <= bin_hz) & (bin_hz <= high) for low, high in bands], axis=0), np.float32)


def _floor(power: Levels) -> Levels:
    """Return the running median of spectra (R, bins). It is linear within each chunk, as steps would look periodic."""
    count, size = power.shape
    medians = quantile(power[:, : size - size % _CHUNK : _FLOOR_STEP].reshape(count, size // _CHUNK, -1), 0.5)
    roots = np.sqrt(medians.take(np.arange(-1, size // _CHUNK + 2), axis=1, mode="clip") + np.float32(TINY))
    edges = (roots[:, :-1] * roots[:, 1:])[..., None]
    floor: Levels = (edges[:, 1:] - edges[:, :-1]) * _RAMP
    floor += edges[:, :-1]
    return floor.reshape(count, -1)[:, :size]


def _excess(power: Levels, floor: Levels, inside: Levels, frames: int) -> Levels:
    """Whiten and cap power spectra that are sums over `frames` frames, and subtract their mean within the bands."""
    bins = max(float(inside.sum()), 1.0)
    level: Levels = floor * max(_TONE_SHARE * math.sqrt(bins / frames), _MIN_CAP)
    np.minimum(level, power, out=level)
    level /= floor
    level -= (level @ inside)[:, None] / bins
    level *= inside
    return level


def _autocorrelation(excess: Levels, n_fft: int) -> Levels:
    """Sum the receivers' squared autocorrelations. The highest is left out, as it may come from one's own spurs."""
    height = np.square(np.abs(scipy.fft.rfft(excess, n_fft)))
    return np.asarray(height.sum(axis=0) - height.max(axis=0))


def _period(height: Floats) -> float:
    """Return the period, given `_autocorrelation` for all lags of one sign. Both count in half samples."""
    # Every period that fits eight times has a multiple between 1/16 and 1/8 of the samples.
    first = int(2 * _FIRST_LAG * len(height))
    top = first + int(height[first : 2 * first + 1].argmax())
    multiple = float(_peaks(height, np.array([top]))[0])
    # Which fraction of that lag is the period? Half or twice the right number of peaks gives 0.7 of its score.
    noise = height[top // 2 : 3 * top // 2].mean()
    scores = [
        (height[np.rint(multiple / count * (np.arange(count) + count // 2 + 1)).astype(np.intp)].mean() - noise)
        * math.sqrt(count)
        for count in range(1, top // (2 * _SHORTEST_PERIOD) + 1)
    ]
    period = multiple / (int(np.argmax(scores)) + 1)
    # All peaks that the window leaves high refine it, by weighted least squares.
    numbers = np.arange(math.ceil(first / 2 / period), 4 * first / period)
    tops = np.rint(numbers * period).astype(np.intp)
    return float(np.average(_peaks(height, tops) / numbers, weights=height[tops] * np.square(numbers) + TINY))


def _peaks(height: Floats, near: Indices) -> Floats:
    """Return the precise places of peaks that are at most one step from the given ones."""
    places: Floats = near + vertex(height[near], height[[near - 1, near + 1]]).clip(-1, 1)
    return places
