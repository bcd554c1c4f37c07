"""Find signals in a spectrogram by region growing.

The strongest remaining cell becomes the seed of a box. The box grows alternately in frequency and in time until it
stops changing. It is then erased from the spectrogram, and the next seed is taken.

A "level" is a power relative to the noise. The thresholds were tuned on the scenes of `bench.accuracy.band`.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from heimdall.client.band.box import LEAST_PRODUCT, Box, size
from heimdall.client.band.ratios import CHANGE_DB, ratio_change_db
from heimdall.client.band.spectrogram import Levels


class _Scale(NamedTuple):
    """The smoothing and the threshold with which to find seeds, the starting cells for region growing.

    Power is averaged over `rows` time rows and `_SEED_BINS` frequency bins. At a seed, this average exceeds `level`.
    """

    rows: int
    level: float


_SCALES: Final = (_Scale(4, 2.2), _Scale(64, 1.35))
"""The smoothing length (in spectrogram rows) and power threshold of each pass that searches for signals.

The first pass finds bursts, and the second finds long, weak signals. Both thresholds are far above the fluctuations of
the smoothed noise.
"""
_SEED_BINS: Final = 5
"""Number of frequency bins averaged to find a starting cell for region growing.

This is about the width of the narrowest signal after windowing.
"""
_ROUNDS: Final = 8
"""Maximum number of iterations to grow a box. Most boxes converge in two, but a chirp's box keeps growing."""
_FAINTEST: Final = 1.3
"""Minimum peak power of a candidate signal's spectrum, relative to the noise.

A weaker candidate is discarded, because its region of the spectrogram has expanded into noise.
"""
_BAND_EDGE, _SPAN_EDGE = 1.5, 4.0
"""Powers, relative to the noise, that define the edges of a strong signal in frequency and in time."""
_WEAK_EDGE: Final = 1 / 3
"""Power threshold that defines the edge of a weak signal.

The edge is where the power falls to noise + `_WEAK_EDGE`·(peak - noise).
"""
_BAND_DEPTH, _SPAN_DEPTH = 10**2.5, 10**1.5
"""Power ratios that limit the extent of a strong signal in the spectrogram.

Its band ends where the power is 25 dB below the spectral peak. Its time span ends where the power is 15 dB below the
power at the starting cell.
"""
_STEEP_BINS: Final = 8
"""Maximum number of frequency bins over which a change in the spectrum counts as a channel edge.

A more gradual change may be multipath fading within one wideband signal.
"""
_VALLEY, _DEEP_VALLEY = 3.0, 10.0
"""Power ratios for deciding that a dip in the spectrum separates two signals.

Beyond the dip, the spectrum must rise steeply by the factor `_VALLEY`, or at any slope by the factor `_DEEP_VALLEY`.
"""
_SHOULDER, _FOREIGN_DB = 0.5, 5.0
"""Thresholds for attributing a frequency bin to another transmitter.

The bin's power must be below `_SHOULDER` times the peak, and the power ratios between the receivers must have changed
abruptly by `_FOREIGN_DB`.
"""
_SKIRT_LEVEL, _SKIRT_SHARE = 1.15, 1 / 3
"""Limits on how much of a detected signal's spectral skirts is erased from the spectrogram.

Each signal is erased before the next one is searched for. Erasing too much would remove its neighbours.

`_SKIRT_LEVEL` is the lowest power erased, relative to the noise. `_SKIRT_SHARE` is the greatest width erased, as a
fraction of the signal's bandwidth.
"""
_SKIRT_RISE: Final = 2.0
"""Factor by which the spectrum must rise beyond a signal's edge to indicate a neighbouring signal."""
_STRONG: Final = 30.0
"""Power, relative to the noise, above which a signal's start and end are found without smoothing in time."""
_LONG_ROWS, _DIP_ROWS = 48, 4
"""Limits for bridging the short gaps that clicks or fades leave in a long signal.

If a signal lasts at least `_LONG_ROWS` spectrogram rows, gaps of up to `_DIP_ROWS` rows do not end it.
"""
_DISTURBING: Final = 0.5
"""Interference-to-signal power ratio above which a spectrogram row is excluded from a box."""


def grown(power: Levels, common: Levels) -> Iterator[Box]:
    """Yield a time-frequency box for each signal in a spectrogram.

    Args:
        power: each receiver's spectrogram, of shape (receivers, rows, bins).
        common: the power that at least three receivers reach, of shape (rows, bins).
    """
    rest = common.copy()
    for scale in _SCALES:
        left = rest.copy()
        seeds = _Seeds(left, scale)
        while (seed := seeds.highest()) is not None:
            box, skirts = _grow(power, left, *seed, scale)
            # Fragments stay for the next scale: together, they may be a signal that sweeps or keys fast.
            if box.product >= LEAST_PRODUCT:
                yield from _undisturbed(box, own=left[box].mean(axis=1), total=common[box].mean(axis=1))
                rest[skirts] = 1
            seeds.erase(skirts, seed)


def _undisturbed(box: Box, own: Levels, total: Levels) -> Iterator[Box]:
    """Yield the time spans of a box that are free of strong interference from emissions found earlier."""
    calm = total - own < _DISTURBING * own.mean()
    for (rows,) in ndimage.find_objects(ndimage.label(calm)[0]):
        yield Box(slice(box.rows.start + rows.start, box.rows.start + rows.stop), box.bins)


class _Seeds:
    """Finds the strongest remaining cells of a smoothed spectrogram, from which to grow signal regions.

    The smoothed spectrogram is updated whenever a detected signal is erased.
    """

    def __init__(self, rest: Levels, scale: _Scale) -> None:
        self._rest, self._scale, self._shape = rest, scale, (scale.rows, _SEED_BINS)
        self._smooth: Levels = ndimage.uniform_filter(rest, self._shape)
        self._row_peaks = self._smooth.max(axis=1)

    def highest(self) -> tuple[int, int] | None:
        """Return the row and bin of the strongest remaining seed, or None if no cell exceeds the threshold."""
        row = int(self._row_peaks.argmax())
        return (row, int(self._smooth[row].argmax())) if self._row_peaks[row] > self._scale.level else None

    def erase(self, box: Box, seed: tuple[int, int]) -> None:
        """Overwrite a detected region of the spectrogram with the noise level, so that it is not found again.

        The cell from which the region was grown is erased too, even if the region no longer contains it.
        """
        self._rest[box] = 1
        self._smooth[box] = 0
        around_seed = Box.of_cell(*seed).widened(self._scale.rows // 2, _SEED_BINS // 2)
        self._smooth[around_seed] = 0
        reached = box.widened(*self._shape)
        needed = reached.widened(*self._shape)
        smooth = ndimage.uniform_filter(self._rest[needed], self._shape)
        inner = tuple(
            slice(part.start - whole.start, part.stop - whole.start)
            for part, whole in zip(reached, needed, strict=True)
        )
        np.minimum(self._smooth[reached], smooth[inner], out=self._smooth[reached])
        for rows in (reached.rows, around_seed.rows):
            self._row_peaks[rows] = self._smooth[rows].max(axis=1)


def _grow(power: Levels, rest: Levels, row: int, column: int, scale: _Scale) -> tuple[Box, Box]:
    """Expand a time-frequency box from one spectrogram cell until it covers the signal there.

    Return the box, and a wider box that also includes the signal's spectral skirts.
    """
    box = Box.of_cell(row, column).widened(scale.rows // 2, _SEED_BINS // 2 + 1)
    near = box.bins
    for _ in range(_ROUNDS):
        spectrum = ndimage.uniform_filter1d(rest[box.rows].mean(axis=0), 3)
        top = near.start + int(spectrum[near].argmax())
        if spectrum[top] < _FAINTEST:
            return Box(box.rows, slice(column, column)), Box.of_cell(row, column)
        bins = _band(power[:, box.rows], spectrum, top)
        # The whole band's power decides, because FM shrinks to a line in the pauses of speech.
        smoothing = 1 if spectrum[top] > _STRONG and scale is _SCALES[0] else max(3, scale.rows // 2)
        box, before = Box(_span(ndimage.uniform_filter1d(rest[:, bins].mean(axis=1), smoothing), row), bins), box
        if box.rows == before.rows:
            break
    most = int(_SKIRT_SHARE * size(bins))
    below, above = _skirt(spectrum[bins.start :: -1][: most + 1]), _skirt(spectrum[bins.stop - 1 :][: most + 1])
    return box, Box(box.rows, slice(bins.start - below, bins.stop + above)).widened(1, 1)


def _edge(peak: float, level: float, depth: float) -> float:
    """Return the power threshold that marks the edge of a signal with the given peak power."""
    return max(min(level, 1 + _WEAK_EDGE * (peak - 1)), peak / depth)


def _band(power: Levels, spectrum: Levels, top: int) -> slice:
    """Return the range of bins that one transmitter occupies, given that its spectral peak is at bin `top`.

    `spectrum` and the receivers' spectrograms, `power`, must cover the same time span.
    """
    wide, rows = _run(spectrum < _edge(spectrum[top], _BAND_EDGE, _BAND_DEPTH), top), power.shape[1]
    levels, peak = ndimage.uniform_filter1d(power[:, :, wide].mean(axis=1), 3), top - wide.start
    below, above = (_reach(spectrum[wide][side], levels[:, side], rows) for side in (np.s_[peak::-1], np.s_[peak:]))
    return slice(top + 1 - below, top + above)


def _reach(slope: Levels, levels: Levels, rows: int) -> int:
    """Return how many bins a signal extends to one side of its spectral peak.

    The signal ends at the first bin of another transmitter, or at the bottom of a dip before that bin.

    Args:
        slope: the spectrum common to the receivers, from the peak outwards.
        levels: each receiver's spectrum in the same bins, of shape (receivers, bins).
        rows: number of spectrogram rows that were averaged into these spectra.
    """
    inwards = np.maximum(np.arange(len(slope)) - _STEEP_BINS, 0)
    # A rise at a single receiver, such as a spur, does not end the band: the delay estimator downweights it.
    foreign = ratio_change_db(levels[:, inwards], levels, rows, rising=2) > _FOREIGN_DB
    foreign &= slope < _SHOULDER * slope[0]
    lowest_near = ndimage.minimum_filter1d(slope, _STEEP_BINS + 1, mode="nearest", origin=_STEEP_BINS // 2)
    risen = (slope > _VALLEY * lowest_near) | (slope > _DEEP_VALLEY * np.minimum.accumulate(slope))
    if rows < _LONG_ROWS:  # Chirps and keying leave valleys in the spectrum of a short span.
        risen &= ratio_change_db(levels[:, :1], levels, rows) > CHANGE_DB
    if not (ended := foreign | risen).any():
        return len(slope)
    end = int(ended.argmax())
    return max(1, int(slope[:end].argmin()) if risen[end] else end)


def _skirt(slope: Levels) -> int:
    """Return the number of bins beyond a band's edge over which the spectrum keeps falling."""
    falls = (slope[1:] > _SKIRT_LEVEL) & (slope[1:] < _SKIRT_RISE * np.minimum.accumulate(slope)[1:])
    return len(falls) if falls.all() else int(falls.argmin())


def _span(level: Levels, row: int) -> slice:
    """Return the range of rows around `row` in which the signal is present."""
    off = level < min(_edge(level[row], _SPAN_EDGE, _SPAN_DEPTH), level[row])
    span = _run(off, row)
    if size(span) < _LONG_ROWS:
        return span
    return _run(ndimage.grey_opening(off, _DIP_ROWS + 1, mode="nearest"), row)


def _run(off: NDArray[np.bool_], index: int) -> slice:
    before, after = np.flatnonzero(off[:index]), np.flatnonzero(off[index:])
    return slice(int(before[-1]) + 1 if len(before) else 0, index + int(after[0]) if len(after) else len(off))
