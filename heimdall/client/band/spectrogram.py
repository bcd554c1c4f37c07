"""Compute spectrograms that are normalised to each receiver's noise floor, with constant tones removed.

A cell is the mean power of four frames that overlap by half, at every sample rate. Noise alone therefore gives cells
with mean 1 and nearly a gamma distribution of shape 4, and one set of thresholds serves all recordings.
"""

import math
from dataclasses import dataclass
from typing import Final, Self

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage, special

from heimdall.numerics.arrival.searching.detection.levels import common
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.parallel import map_parts
from heimdall.numerics.signal.spectra import pooled_power

Levels = NDArray[np.float32]
Samples = NDArray[np.complex64]

_FRAMES_PER_ROW: Final = 4
_BIN_HZ: Final = 1000.0
"""Target width of a frequency bin.

Such bins resolve the gaps between 12.5 kHz channels. Each spectrogram row then lasts 2 ms, which resolves short
packets.
"""
_BINS: Final = (128, 4096)
"""Minimum and maximum number of frequency bins. The minimum suffices to tell the noise floor from signals."""
_BLACKMAN_HARRIS: Final = (0.35875, -0.48829, 0.14128, -0.01168)
"""Coefficients of the four-term Blackman-Harris window, with -92 dB side lobes (Harris, Proc. IEEE 66, 1978)."""
_DYNAMIC_RANGE: Final = 1e8
"""Maximum power ratio of the strongest frequency bin to the estimated noise floor.

The limit keeps the FFT window's side lobes below the floor, so that they are not detected as signals.
"""
_CACHED_SAMPLES: Final = 1 << 16
"""Number of samples transformed at a time, chosen to fit into the CPU cache."""
_BLOCK_ROWS: Final = 16
"""Number of spectrogram rows averaged to estimate a bin's power while its channel is idle.

16 rows hold 64 frames, so the standard deviation of the averaged noise is 1/√64 = 1/8 of its mean.
"""
_QUIET_SHARE: Final = 0.1
"""The quantile of a frequency bin's power over time that is used to estimate its noise power.

The estimate is valid if the channel is idle for at least this fraction of the time.
"""
_QUIET_MARGIN: Final = 1.3
"""Factor applied to a low quantile of a bin's power over time, when estimating the bin's noise power.

The estimate is the scaled quantile or the median, whichever is smaller. In an idle channel, this factor lifts the
quantile just above the median, so the more accurate median is used. In a busy channel, the median includes the signal,
so the scaled quantile is used.
"""
_NOISE_LIKE: Final = 1.5
"""Largest ratio of a bin's idle power to the noise floor at which the bin is assumed to contain only noise."""
_NARROW_SHARE, _WIDE_SHARE = 1 / 3, 3 / 4
"""Widths that classify a bump in the spectrum, as fractions of the band.

A bump narrower than `_NARROW_SHARE` is a signal. A bump wider than `_WIDE_SHARE` is the receiver's passband.
"""
_LOBE_BINS: Final = 3
"""Half-width of the window's main lobe, in bins."""
_LINE_UNREST: Final = 2.0
"""Threshold that distinguishes an unmodulated tone from a modulated signal.

The variance of a bin's power over time is divided by the variance expected of a steady tone in noise. Below this ratio,
the bin holds a tone. For comparison, AM at an SNR of 20 dB gives about 10.
"""
_LINE_HEIGHT: Final = 4.0
"""Minimum power of an unmodulated tone, relative to the noise floor.

Tones are recognised by their steady power. At a mean power M, the test accepts variances below 2·(2M - 1), and a
noise-like signal has the variance M². Such a signal would therefore pass as a tone if M were below 3.4.
"""
_LINE_SWING: Final = 4.0
"""Factor by which a fading tone may exceed its usual power. Any further power belongs to another signal."""
_MEDIAN_SQUARE: Final = 0.455
"""Median of the square of a standard normal variable."""


@dataclass(frozen=True, slots=True)
class Grid:
    """The rows and bins of a spectrogram. Bins ascend from minus half the sample rate."""

    rate_hz: float
    bins: int

    @classmethod
    def of(cls, rate_hz: float) -> Self:
        """Return the spectrogram grid for a sample rate."""
        return cls(rate_hz, int(np.clip(2 ** round(math.log2(rate_hz / _BIN_HZ)), *_BINS)))

    @property
    def row_samples(self) -> int:
        """The number of samples from one spectrogram row to the next."""
        return _FRAMES_PER_ROW * self.bins // 2

    def rows(self, samples: int) -> int:
        """Return the number of complete spectrogram rows that the given number of samples yields."""
        return max(0, (samples - self.bins // 2) // self.row_samples)

    def sample(self, row: int) -> int:
        """Return the index of the sample at which a spectrogram row begins.

        A row averages several FFT frames. It begins half a frame step before the centre of the first frame.
        """
        return row * self.row_samples + self.bins // 4

    def edge_hz(self, index: int) -> float:
        """Return the lower edge of a bin, relative to the centre frequency."""
        return max(index - 0.5 - self.bins / 2, -self.bins / 2) * self.rate_hz / self.bins

    def bins_within(self, band_hz: tuple[float, float]) -> slice:
        """Return the bins whose centres lie in a band, or the nearest bin if there are none."""
        low, high = (edge_hz * self.bins / self.rate_hz + self.bins / 2 for edge_hz in band_hz)
        first = min(max(math.ceil(low), 0), self.bins - 1)
        return slice(first, min(max(math.floor(high), first) + 1, self.bins))


@dataclass(frozen=True, slots=True, eq=False)
class Spectrograms:
    """The noise-normalised spectrograms of all receivers.

    Attributes:
        power: power relative to the noise floor, of shape (receivers, rows, bins).
        plateau: ratio of the noise floor to a smoother, lower estimate of it, of shape (receivers, bins). Values above
            1 indicate either a wideband signal or the shape of the receiver's passband.
    """

    power: Levels
    plateau: Levels

    @classmethod
    def of(cls, iq: Samples, grid: Grid) -> Self:
        """Compute spectrograms from IQ of shape (receivers, samples), which must be long enough for one row."""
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
        """Return the power that at least three receivers reach in each cell, scaled so that noise gives 1."""
        count = len(self.power)
        # The third highest of many noisy cells lies above their mean. Blom's rule gives its quantile.
        quantile = (count - FEWEST_RECEIVERS + 1 - 0.375) / (count + 0.25)
        of_noise = special.gammaincinv(_FRAMES_PER_ROW, quantile) / _FRAMES_PER_ROW
        step = max(1, _CACHED_SAMPLES // (2 * self.power.shape[2]))
        level = np.empty(self.power.shape[1:], np.float32)
        for rows in (slice(first, first + step) for first in range(0, len(level), step)):
            np.divide(third_highest(self.power[:, rows]), np.float32(of_noise), out=level[rows])
        return level


def third_highest(levels: Levels) -> Levels:
    """Return the third highest value along the first axis."""
    return common(levels, FEWEST_RECEIVERS)


def snr_db(levels: Levels) -> float:
    """Return the SNR at the third strongest receiver, at least -30 dB, from powers relative to the noise."""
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
    """Estimate each frequency bin's power during its quiet periods.

    This is the noise power, plus the power of any signal that never switches off.
    """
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
    """Estimate the noise floor by removing spectral peaks that are narrower than the fraction `share` of the band.

    This uses a morphological opening, which follows the slopes of the receiver's filter. A sliding quantile would not,
    and those slopes would then be detected as signals.
    """
    opened = ndimage.grey_opening(ndimage.median_filter(quiet, 3, mode="wrap"), int(share * len(quiet)), mode="wrap")
    above = quiet / opened  # The opening follows the troughs of the noise, and must be lifted to its mean.
    return np.asarray(opened * np.median(above[above < _NOISE_LIKE]), np.float32)


def _remove_lines(power: Levels, quiet: Levels) -> None:
    """Remove spurs, DC and unmodulated carriers from a spectrogram, in place.

    These tones carry no timing information, and would cause one signal to be detected as several.

    Such tones are recognised by their steady power. With the noise power scaled to 1, a tone whose bin has the mean
    power M has a variance of 2M - 1 from frame to frame. Modulation raises the variance, even if the bins are too wide
    to show the sidebands.

    The variance is estimated from the median squared difference between consecutive rows, so that fading and bursts do
    not affect it.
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
