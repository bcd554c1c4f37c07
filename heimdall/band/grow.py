"""Grow boxes around what stands out of a spectrogram. Pure.

The highest cell that is left becomes a seed. Its band and its span grow in turn until they settle; the box is then
erased, and the next seed taken. Levels are powers in units of the noise. The numbers were chosen on the scenes of
`bench.accuracy.band`.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from heimdall.band.box import LEAST_PRODUCT, Box, size
from heimdall.band.ratios import CHANGE_DB, ratio_change_db
from heimdall.band.spectrogram import Levels


class _Scale(NamedTuple):
    """Seeds are means over `rows` and `_SEED_BINS` that reach `level`."""

    rows: int
    level: float


_SCALES: Final = (_Scale(4, 2.2), _Scale(64, 1.35))
"""For bursts, then for long weak signals. Noise stays far below either level."""
_SEED_BINS: Final = 5
"""About the narrowest signal, as the window widens it."""
_ROUNDS: Final = 8
"""Most boxes settle in two rounds; that of a chirp gains a little in each."""
_FAINTEST: Final = 1.3
"""A box whose spectrum has sunk below this has grown into the noise, and is given up."""
_BAND_EDGE, _SPAN_EDGE = 1.5, 4.0
"""Levels at which a strong signal's band and span end."""
_WEAK_EDGE: Final = 1 / 3
"""A weak signal ends at this share of its excess over the noise."""
_BAND_DEPTH, _SPAN_DEPTH = 10**2.5, 10**1.5
"""A band also ends 25 dB below its peak, and a span 15 dB below its seed."""
_STEEP_BINS: Final = 8
"""The edge of a channel lies within so many bins. Echoes change a wide signal's spectrum more slowly."""
_VALLEY, _DEEP_VALLEY = 3.0, 10.0
"""A band ends in a valley after which the spectrum rises steeply by the first factor, or at all by the second."""
_SHOULDER, _FOREIGN_DB = 0.5, 5.0
"""A bin is foreign if it is below this share of the peak, and its ratios have changed steeply by this."""
_SKIRT_LEVEL, _SKIRT_SHARE = 1.15, 1 / 3
"""Skirts are erased down to this level, but for at most this share of the band: more would swallow neighbours."""
_SKIRT_RISE: Final = 2.0
"""Where the spectrum has risen again by this factor, a neighbour begins."""
_STRONG: Final = 30.0
"""From this level, a single row shows whether the signal is on."""
_LONG_ROWS, _DIP_ROWS = 48, 4
"""A span of the first length continues across gaps of the second, which clicks and fades leave."""
_DISTURBING: Final = 0.5
"""Other emissions' power in a box, over its own level, from which a row is left out."""


def grown(power: Levels, common: Levels) -> Iterator[Box]:
    """Boxes in the level (rows, bins) that three receivers reach. `power` has each one's (R, rows, bins)."""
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
    """The spans of a box in which those that were erased before it are weak. A job would hold them too."""
    calm = total - own < _DISTURBING * own.mean()
    for (rows,) in ndimage.find_objects(ndimage.label(calm)[0]):
        yield Box(slice(box.rows.start + rows.start, box.rows.start + rows.stop), box.bins)


class _Seeds:
    """The smoothed spectrogram, kept up to date while boxes are erased."""

    def __init__(self, rest: Levels, scale: _Scale) -> None:
        self._rest, self._scale, self._shape = rest, scale, (scale.rows, _SEED_BINS)
        self._smooth: Levels = ndimage.uniform_filter(rest, self._shape)
        self._row_peaks = self._smooth.max(axis=1)

    def highest(self) -> tuple[int, int] | None:
        """Row and bin of the next seed, if there is one."""
        row = int(self._row_peaks.argmax())
        return (row, int(self._smooth[row].argmax())) if self._row_peaks[row] > self._scale.level else None

    def erase(self, box: Box, seed: tuple[int, int]) -> None:
        """Replace a box by noise. Its seed is never taken again, even if the box has grown away from it."""
        self._rest[box] = 1
        self._smooth[box] = 0
        around_seed = Box.of_cell(*seed).widened(self._scale.rows // 2, _SEED_BINS // 2)
        self._smooth[around_seed] = 0
        reached = box.widened(*self._shape)
        needed = reached.widened(*self._shape)
        smooth = ndimage.uniform_filter(self._rest[needed], self._shape)
        inner = tuple(slice(one.start - of.start, one.stop - of.start) for one, of in zip(reached, needed, strict=True))
        np.minimum(self._smooth[reached], smooth[inner], out=self._smooth[reached])
        for rows in (reached.rows, around_seed.rows):
            self._row_peaks[rows] = self._smooth[rows].max(axis=1)


def _grow(power: Levels, rest: Levels, row: int, column: int, scale: _Scale) -> tuple[Box, Box]:
    """The box around a seed, without and with its skirts."""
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
    """The level at which a signal ends."""
    return max(min(level, 1 + _WEAK_EDGE * (peak - 1)), peak / depth)


def _band(power: Levels, spectrum: Levels, top: int) -> slice:
    """The bins around the peak `top` of a span's spectrum that hold one transmitter. `power` is the span's."""
    wide, rows = _run(spectrum < _edge(spectrum[top], _BAND_EDGE, _BAND_DEPTH), top), power.shape[1]
    levels, peak = ndimage.uniform_filter1d(power[:, :, wide].mean(axis=1), 3), top - wide.start
    below, above = (_reach(spectrum[wide][side], levels[:, side], rows) for side in (np.s_[peak::-1], np.s_[peak:]))
    return slice(top + 1 - below, top + above)


def _reach(slope: Levels, levels: Levels, rows: int) -> int:
    """Bins from a peak to the first that is another transmitter's, or to the bottom of a valley before it.

    Args:
        slope: the common spectrum, from the peak outwards.
        levels: the same for each receiver (R, bins).
        rows: how many they are the mean of.
    """
    inwards = np.maximum(np.arange(len(slope)) - _STEEP_BINS, 0)
    # A rise at one receiver alone, such as a spur, ends no band: the estimator weighs it down by itself.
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
    """Bins beyond a band's last one in which its spectrum still falls."""
    falls = (slope[1:] > _SKIRT_LEVEL) & (slope[1:] < _SKIRT_RISE * np.minimum.accumulate(slope)[1:])
    return len(falls) if falls.all() else int(falls.argmin())


def _span(level: Levels, row: int) -> slice:
    """The rows around one in which the signal is on."""
    off = level < min(_edge(level[row], _SPAN_EDGE, _SPAN_DEPTH), level[row])
    span = _run(off, row)
    if size(span) < _LONG_ROWS:
        return span
    return _run(ndimage.grey_opening(off, _DIP_ROWS + 1, mode="nearest"), row)


def _run(off: NDArray[np.bool_], index: int) -> slice:
    before, after = np.flatnonzero(off[:index]), np.flatnonzero(off[index:])
    return slice(int(before[-1]) + 1 if len(before) else 0, index + int(after[0]) if len(after) else len(off))
