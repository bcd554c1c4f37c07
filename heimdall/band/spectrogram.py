"""Spectrograms in units of each receiver's own noise, without steady lines. Pure.

A cell is the mean power of four frames that overlap by half, at every sample rate. Noise alone therefore gives cells
with mean 1 and nearly a gamma distribution of shape 4, and one set of thresholds serves all recordings.
"""

import math
from dataclasses import dataclass
from typing import Final, Self

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage, special

from heimdall.dsp.arrival.searching.levels import common
from heimdall.dsp.parallel import map_parts
from heimdall.dsp.spectra import pooled_power

Levels = NDArray[np.float32]
Samples = NDArray[np.complex64]

RECEIVERS_NEEDED: Final = 3
"""Fewer give no position."""
_FRAMES_PER_ROW: Final = 4
_BIN_HZ: Final = 1000.0
"""Resolves the gap between channels of 12.5 kHz, and gives rows of 2 ms, a fraction of a short packet."""
_BINS: Final = (128, 4096)
"""Fewest and most bins: enough to tell the noise floor from signals, and rows that stay long enough to be few."""
_BLACKMAN_HARRIS: Final = (0.35875, -0.48829, 0.14128, -0.01168)
"""Four terms, with side lobes 92 dB down (Harris, Proc. IEEE 66, 1978)."""
_DYNAMIC_RANGE: Final = 1e8
"""The floor is at most this far below the strongest bin, so that side lobes stay under it."""
_CACHED_SAMPLES: Final = 1 << 16
"""Transformed at once, so that they stay in the processor's cache."""
_BLOCK_ROWS: Final = 16
"""Rows that are averaged to find a bin's quiet level; noise then scatters by an eighth."""
_QUIET_SHARE: Final = 0.1
"""A channel that is free for this share of the time shows its noise."""
_QUIET_MARGIN: Final = 1.3
"""Lifts that quantile of noise just above its median, which is the better estimate where a channel is free."""
_NOISE_LIKE: Final = 1.5
"""Bins whose quiet level is within this factor of the floor are taken to hold noise alone."""
_NARROW_SHARE, _WIDE_SHARE = 1 / 3, 3 / 4
"""Shares of the band. What is narrower than the first is a signal; what is wider than the second, the passband."""
_LOBE_BINS: Final = 3
"""On either side of a line, the window's main lobe covers so many bins."""
_LINE_UNREST: Final = 2.0
"""A line is bare if its power varies at most this much more than noise makes it; AM at 20 dB gives about ten."""
_LINE_HEIGHT: Final = 4.0
"""Below 3.4 times the floor, a signal that is like noise would pass that test too."""
_LINE_SWING: Final = 4.0
"""A cell that exceeds its line by this factor holds something else, even if the line fades."""
_MEDIAN_SQUARE: Final = 0.455
"""Of a standard normal variable."""


@dataclass(frozen=True, slots=True)
class Grid:
    """The rows and bins of a spectrogram. Bins ascend from minus half the sample rate."""

    rate_hz: float
    bins: int

    @classmethod
    def of(cls, rate_hz: float) -> Self:
        """The grid for a sample rate."""
        return cls(rate_hz, int(np.clip(2 ** round(math.log2(rate_hz / _BIN_HZ)), *_BINS)))

    @property
    def row_samples(self) -> int:
        """Samples from one row to the next."""
        return _FRAMES_PER_ROW * self.bins // 2

    def rows(self, samples: int) -> int:
        """Number of whole rows in so many samples."""
        return max(0, (samples - self.bins // 2) // self.row_samples)

    def sample(self, row: int) -> int:
        """The sample at which a row begins: half a hop before the middle of its first frame."""
        return row * self.row_samples + self.bins // 4

    def edge_hz(self, index: int) -> float:
        """The lower edge of a bin, from the centre frequency."""
        return max(index - 0.5 - self.bins / 2, -self.bins / 2) * self.rate_hz / self.bins

    def bins_within(self, band_hz: tuple[float, float]) -> slice:
        """The bins whose middles lie in a band, or the nearest one."""
        low, high = (edge_hz * self.bins / self.rate_hz + self.bins / 2 for edge_hz in band_hz)
        first = min(max(math.ceil(low), 0), self.bins - 1)
        return slice(first, min(max(math.floor(high), first) + 1, self.bins))


@dataclass(frozen=True, slots=True, eq=False)
class Spectrograms:
    """What R receivers hear.

    Attributes:
        power: (R, rows, bins), over the floor.
        plateau: (R, bins), the floor over a lower one. Above 1, the floor is either a wide signal or the receiver's.
    """

    power: Levels
    plateau: Levels

    @classmethod
    def of(cls, iq: Samples, grid: Grid) -> Self:
        """Transform recordings (R, N) of at least one row."""
        power = np.empty((len(iq), grid.rows(iq.shape[1]), grid.bins), np.float32)
        plateau = np.empty((len(iq), grid.bins), np.float32)

        def fill(index: int) -> None:
            _transform(iq[index], grid, out=power[index])
            quiet = _quiet_level(power[index])
            floor = _floor(quiet, _NARROW_SHARE)
            power[index] /= floor
            _remove_lines(power[index], quiet / floor)
            plateau[index] = floor / _floor(quiet, _WIDE_SHARE)

        map_parts(fill, range(len(iq)))
        return cls(power, plateau)

    def common(self) -> Levels:
        """The level (rows, bins) that three receivers reach, scaled so that noise gives 1."""
        count = len(self.power)
        # The third highest of many noisy cells lies above their mean. Blom's rule gives its quantile.
        quantile = (count - RECEIVERS_NEEDED + 1 - 0.375) / (count + 0.25)
        of_noise = special.gammaincinv(_FRAMES_PER_ROW, quantile) / _FRAMES_PER_ROW
        step = max(1, _CACHED_SAMPLES // (2 * self.power.shape[2]))
        level = np.empty(self.power.shape[1:], np.float32)
        for rows in (slice(first, first + step) for first in range(0, len(level), step)):
            np.divide(third_highest(self.power[:, rows]), np.float32(of_noise), out=level[rows])
        return level


def third_highest(levels: Levels) -> Levels:
    """The third highest along the first axis."""
    return common(levels, RECEIVERS_NEEDED)


def snr_db(levels: Levels) -> float:
    """The third best signal-to-noise ratio, from each receiver's level (R,); at least -30 dB."""
    return 10 * math.log10(max(float(third_highest(levels)) - 1, 1e-3))


def _transform(samples: Samples, grid: Grid, out: Levels) -> None:
    turns = np.arange(grid.bins) / grid.bins
    window = sum(term * np.cos(2 * np.pi * order * turns) for order, term in enumerate(_BLACKMAN_HARRIS))
    centring = np.asarray(window * (-1.0) ** np.arange(grid.bins), np.float32)  # Moves 0 Hz to the middle bin.
    step, hop = max(1, _CACHED_SAMPLES // (_FRAMES_PER_ROW * grid.bins)), grid.bins // 2
    for row in range(0, len(out), step):
        piece = samples[None, row * grid.row_samples : (row + step) * grid.row_samples + hop]
        np.divide(pooled_power(piece, centring, hop, _FRAMES_PER_ROW)[0], _FRAMES_PER_ROW, out=out[row : row + step])


def _quiet_level(power: Levels) -> Levels:
    """The level of each bin while its channel is free, or else of what is always there."""
    # The quantile of shorter blocks would lie far below the noise, which would then pass for a signal.
    rows = min(len(power), _BLOCK_ROWS)
    blocks = power[: len(power) // rows * rows].reshape(-1, rows, power.shape[1]).mean(axis=1)
    recorded = blocks[blocks.any(axis=1)]  # Lost samples are filled with zeros.
    if not len(recorded):
        recorded = np.ones_like(blocks)
    low, median = np.quantile(np.sort(recorded.T), [_QUIET_SHARE, 0.5], axis=1)  # Sorting first is faster.
    lowest = max(recorded.max() / _DYNAMIC_RANGE, np.finfo(np.float32).tiny)
    return np.asarray(np.maximum(np.minimum(median, _QUIET_MARGIN * low), lowest), np.float32)


def _floor(quiet: Levels, share: float) -> Levels:
    """The quiet level without peaks narrower than a share of the band.

    An opening keeps the slopes of the receiver's filter, which a sliding quantile would turn into signals.
    """
    opened = ndimage.grey_opening(ndimage.median_filter(quiet, 3, mode="wrap"), int(share * len(quiet)), mode="wrap")
    above = quiet / opened  # The opening follows the troughs of the noise, and must be lifted to its mean.
    return np.asarray(opened * np.median(above[above < _NOISE_LIKE]), np.float32)


def _remove_lines(power: Levels, quiet: Levels) -> None:
    """Level spurs, DC and bare carriers with the bins beside them. They have no timing, and would divide signals.

    A tone in noise of power 1 gives frames whose power has a mean M and the variance 2M - 1. Modulation adds to that,
    even where the bins are too wide to show its sidebands. Medians of steps from row to row ignore fading and bursts.
    """
    peaks = np.flatnonzero((quiet == ndimage.maximum_filter1d(quiet, 3, mode="wrap")) & (quiet > _LINE_HEIGHT))
    if len(power) < _BLOCK_ROWS:
        return
    around = power.take(np.add.outer(peaks, np.arange(-1, 2)), axis=1, mode="wrap")
    variance = np.median(np.square(np.diff(around, axis=0)), axis=0) / (2 * _MEDIAN_SQUARE)
    is_bare = variance < _LINE_UNREST * (2 * np.median(around, axis=0) - 1) / _FRAMES_PER_ROW
    is_line = np.isin(np.arange(len(quiet)), peaks[is_bare.all(axis=1)])
    in_lobe = ndimage.maximum_filter1d(is_line, 2 * _LOBE_BINS + 1, mode="wrap") & (quiet > _NOISE_LIKE)
    for (lobe,) in ndimage.find_objects(ndimage.label(in_lobe)[0]):
        beside = power.take([lobe.start - 1, lobe.stop], axis=1, mode="wrap").min(axis=1, keepdims=True)
        cells = power[:, lobe]
        np.minimum(cells, np.maximum(beside, cells - _LINE_SWING * quiet[lobe]), out=cells)
