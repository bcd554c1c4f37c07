"""Find the boxes in time and frequency in which three receivers hear something. Pure.

The highest cell that is left becomes a seed. Its band and its span grow in turn until they settle; the box is then
erased, and the next seed taken. One transmitter has the same ratios between its levels at the receivers, whatever its
modulation. So a box is divided where these ratios change: there, another transmitter has taken over.

Levels are powers in units of the noise. Unless derived, the numbers were chosen on the scenes of `examples.band`.
"""

import math
from collections.abc import Iterator
from itertools import islice, pairwise
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from heimdall.band.spectrogram import Levels, Spectrograms, third_highest


class _Scale(NamedTuple):
    """Seeds are means over `rows` and `_SEED_BINS` that reach `level`."""

    rows: int
    level: float


_SCALES: Final = (_Scale(4, 2.2), _Scale(64, 1.35))
"""For bursts, then for long weak signals. Noise stays more than eight standard deviations below either level."""
_SEED_BINS: Final = 5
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
_VALLEY: Final = 3.0
"""A band ends in a valley after which the spectrum rises by this factor, plus `_VALLEY_SIGMAS` times its scatter."""
_VALLEY_SIGMAS: Final = 7.0
_SKIRT_LEVEL, _SKIRT_SHARE = 1.15, 1 / 3
"""Skirts are erased down to this level, but for at most this share of the band: more would swallow neighbours."""
_STRONG: Final = 30.0
"""From this level, a single row shows whether the signal is on."""
_LONG_ROWS, _DIP_ROWS = 48, 4
"""A span of the first length continues across gaps of the second, which clicks and fades leave."""
_CELL_PRODUCT: Final = 2
"""Bandwidth times duration of a cell."""
_LEAST_PRODUCT: Final = 40
"""Bandwidth times duration below which noise may be as coherent as a signal."""
_CHANGE_PRODUCT: Final = 150
"""Bandwidth times duration on either side of a change; a strong signal's ratios are then known to about 0.3 dB."""
_CHANGE_DB, _CHANGE_OVER_USUAL = 3.0, 4.0
"""A change of ratios must exceed both 3 dB and four times the box's usual one, which noise and fading cause."""
_HEARD: Final = 2.0
"""Level from which a receiver's ratio is more signal than noise."""
_PLATEAU: Final = 2.5
"""A floor that is raised by this factor may be a wide signal; receivers' passbands droop by less."""


class Box(NamedTuple):
    """Rows and bins of a spectrogram."""

    rows: slice
    bins: slice

    @property
    def product(self) -> int:
        """Bandwidth times duration."""
        return _CELL_PRODUCT * _size(self.rows) * _size(self.bins)


class Detection(NamedTuple):
    """A box, and the signal-to-noise ratio in it at the third best receiver."""

    box: Box
    snr_db: float


def detect(heard: Spectrograms, bins: slice, most: int) -> list[Detection]:
    """The emissions within some bins, at most `most`, the strongest first."""
    rest = heard.common()
    rest[:, : bins.start] = rest[:, bins.stop :] = 1
    boxes = (part for box in _boxes(rest) for part in _divided(heard.power, _within(box, bins)))
    found = [
        Detection(box, _snr_db(heard.power[:, box.rows, box.bins].mean(axis=(1, 2))))
        for box in islice((box for box in boxes if box.product >= _LEAST_PRODUCT), most)
    ]
    return [*found, *_plateaus(heard, bins)][:most]


def _boxes(rest: Levels) -> Iterator[Box]:
    """Grow a box around each seed, and erase it from `rest`."""
    for scale in _SCALES:
        left = rest.copy()
        seeds = _Seeds(left, scale)
        while (seed := seeds.highest()) is not None:
            box, skirts = _grow(left, *seed, scale)
            seeds.erase(skirts, seed)
            # Fragments stay for the next scale: together, they may be a signal that sweeps or keys fast.
            if box.product >= _LEAST_PRODUCT:
                rest[skirts] = 1
                yield box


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
        around_seed = _widened(_cell(*seed), self._scale.rows // 2, _SEED_BINS // 2)
        self._smooth[around_seed] = 0
        reached = _widened(box, *self._shape)
        needed = _widened(reached, *self._shape)
        smooth = ndimage.uniform_filter(self._rest[needed], self._shape)
        inner = tuple(slice(one.start - of.start, one.stop - of.start) for one, of in zip(reached, needed, strict=True))
        np.minimum(self._smooth[reached], smooth[inner], out=self._smooth[reached])
        for rows in (reached.rows, around_seed.rows):
            self._row_peaks[rows] = self._smooth[rows].max(axis=1)


def _grow(rest: Levels, row: int, column: int, scale: _Scale) -> tuple[Box, Box]:
    """The box around a seed, without and with its skirts."""
    box = _widened(_cell(row, column), scale.rows // 2, 0)
    for _ in range(_ROUNDS):
        spectrum = ndimage.uniform_filter1d(rest[box.rows].mean(axis=0), 3)
        near = _widened(_cell(row, column), 0, _SEED_BINS // 2 + 1).bins
        top = near.start + int(spectrum[near].argmax())
        if spectrum[top] < _FAINTEST:
            return Box(box.rows, slice(column, column)), _cell(row, column)
        valley = _VALLEY + _VALLEY_SIGMAS / math.sqrt(_size(box.rows))
        bins = _band(spectrum, top, _edge(spectrum[top], _BAND_EDGE, _BAND_DEPTH), valley)
        if bins == box.bins and _size(box.rows) > scale.rows + 1:
            break
        # The whole band's power decides, because FM shrinks to a line in the pauses of speech.
        smoothing = 1 if spectrum[top] > _STRONG and scale is _SCALES[0] else max(3, scale.rows // 2)
        box, before = Box(_span(ndimage.uniform_filter1d(rest[:, bins].mean(axis=1), smoothing), row), bins), box
        if box.rows == before.rows:
            break
    skirts, most = _band(spectrum, top, _SKIRT_LEVEL, valley / 1.5), int(_SKIRT_SHARE * _size(bins))
    low = np.clip(skirts.start, bins.start - most, bins.start)
    high = np.clip(skirts.stop, bins.stop, bins.stop + most)
    return box, _widened(Box(box.rows, slice(int(low), int(high))), 1, 1)


def _edge(peak: float, level: float, depth: float) -> float:
    """The level at which a signal ends."""
    return max(min(level, 1 + _WEAK_EDGE * (peak - 1)), peak / depth)


def _band(spectrum: Levels, top: int, edge: float, valley: float) -> slice:
    return slice(top + 1 - _reach(spectrum[top::-1], edge, valley), top + _reach(spectrum[top:], edge, valley))


def _reach(slope: Levels, edge: float, valley: float) -> int:
    """Bins from a peak to the edge, or to the bottom of a valley before it."""
    ended = (slope < edge) | (slope > valley * np.minimum.accumulate(slope))
    if not ended.any():
        return len(slope)
    end = int(ended.argmax())
    return max(1, end if slope[end] < edge else int(slope[:end].argmin()))


def _span(level: Levels, row: int) -> slice:
    """The rows around one in which the signal is on."""
    off = level < min(_edge(level[row], _SPAN_EDGE, _SPAN_DEPTH), level[row])
    span = _run(off, row)
    if _size(span) < _LONG_ROWS:
        return span
    return _run(ndimage.grey_opening(off, _DIP_ROWS + 1, mode="nearest"), row)


def _run(off: NDArray[np.bool_], index: int) -> slice:
    before, after = np.flatnonzero(off[:index]), np.flatnonzero(off[index:])
    return slice(int(before[-1]) + 1 if len(before) else 0, index + int(after[0]) if len(after) else len(off))


def _divided(power: Levels, box: Box) -> Iterator[Box]:
    """The parts of a box between which the transmitter changes."""
    if not box.product:
        return
    for first, last in _steady_runs(power[:, box.rows, box.bins].mean(axis=2), _size(box.bins)):
        yield Box(slice(box.rows.start + first, box.rows.start + last), box.bins)


def _steady_runs(levels: Levels, across: int) -> Iterator[tuple[int, int]]:
    """Divide levels (R, n), each the mean of `across` cells, where the ratios between receivers change."""
    count, width = levels.shape[1], max(3, math.ceil(_CHANGE_PRODUCT / (_CELL_PRODUCT * across)))
    if count < 3 * width:
        yield 0, count
        return
    # Means of logarithms, so that the change is greatest at the step itself, also between a strong and a weak signal.
    sums = np.cumsum(
        np.pad(10 * np.log10(np.maximum(levels - 1, (_HEARD - 1) / 2)), ((0, 0), (1, 0))), axis=1, dtype=float
    )
    means_db = (sums[:, width:] - sums[:, :-width]) / width
    before, after = means_db[:, :-width], means_db[:, width:]
    heard = np.minimum(before, after) > 10 * math.log10(_HEARD - 1)
    steps_db = after - before
    change_db = np.where(heard, steps_db, -np.inf).max(axis=0) - np.where(heard, steps_db, np.inf).min(axis=0)
    comparable = heard.sum(axis=0) > 1
    usual_db = np.median(change_db[comparable]) if comparable.any() else 0.0
    is_peak = change_db == ndimage.maximum_filter1d(change_db, 2 * width + 1)
    cuts = width + np.flatnonzero(is_peak & (change_db > max(_CHANGE_DB, _CHANGE_OVER_USUAL * usual_db)))
    for first, last in pairwise([0, *cuts.tolist(), count]):
        yield first + (first > 0), last - (last < count)  # What lies at a change holds both transmitters.


def _plateaus(heard: Spectrograms, bins: slice) -> Iterator[Detection]:
    """Signals that are so wide and steady that the floor has followed them."""
    raised = np.zeros(heard.plateau.shape[1], bool)
    raised[bins] = third_highest(heard.plateau)[bins] > _PLATEAU
    for (band,) in ndimage.find_objects(ndimage.label(raised)[0]):
        # If narrower signals carry most of the power, the plateau is made of their skirts.
        if third_highest(heard.power[:, :, band].mean(axis=(1, 2))) < _HEARD:
            yield Detection(Box(slice(0, heard.power.shape[1]), band), _snr_db(heard.plateau[:, band].mean(axis=1)))


def _snr_db(levels: Levels) -> float:
    """From each receiver's level of signal and noise; at least -30 dB."""
    return 10 * math.log10(max(float(third_highest(levels)) - 1, 1e-3))


def _cell(row: int, column: int) -> Box:
    return Box(slice(row, row + 1), slice(column, column + 1))


def _widened(box: Box, rows: int, bins: int) -> Box:
    """A box with margins. Its ends may lie beyond the spectrogram, as those of slices may."""
    return Box(*(slice(max(one.start - by, 0), one.stop + by) for one, by in zip(box, (rows, bins), strict=True)))


def _within(box: Box, bins: slice) -> Box:
    return Box(box.rows, slice(max(box.bins.start, bins.start), min(box.bins.stop, bins.stop)))


def _size(cells: slice) -> int:
    return max(0, int(cells.stop - cells.start))
