"""Find the boxes in time and frequency in which three receivers hear something. Pure.

The highest cell that is left becomes a seed. Its band and its span grow in turn until they settle; the box is then
erased, and the next seed taken. One transmitter has the same ratios between its levels at the receivers, whatever its
modulation. So a box is divided where these ratios change: there, another transmitter has taken over.

Levels are powers in units of the noise. Unless derived, the numbers were chosen on the scenes of `examples.band`.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import islice, pairwise
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from heimdall.band.spectrogram import Levels, Spectrograms, third_highest

Flags = NDArray[np.bool_]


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
_STEEP_BINS: Final = 8
"""The edge of a channel lies within so many bins. Echoes change a wide signal's spectrum more slowly."""
_VALLEY, _DEEP_VALLEY = 3.0, 10.0
"""A band ends in a valley after which the spectrum rises steeply by the first factor, or at all by the second."""
_SYLLABLE_PRODUCT: Final = 1000
"""Bandwidth times duration up to which a box is also joined across a pause, because it gives a poor fix alone."""
_HULL, _ALIKE_DB = 2.0, 10.0
"""Boxes are joined only if that enlarges them by at most this factor, and their levels differ by less than this."""
_SKIRT_RISE: Final = 2.0
"""Where the spectrum has risen again by this factor, a neighbour begins."""
_SKIRT_LEVEL, _SKIRT_SHARE = 1.15, 1 / 3
"""Skirts are erased down to this level, but for at most this share of the band: more would swallow neighbours."""
_STRONG: Final = 30.0
"""From this level, a single row shows whether the signal is on."""
_LONG_ROWS, _DIP_ROWS = 48, 4
"""A span of the first length continues across gaps of the second, which clicks and fades leave."""
_DISTURBING: Final = 0.5
"""Other emissions' power in a box, over its own level, from which a row is left out."""
_CELL_PRODUCT: Final = 2
"""Bandwidth times duration of a cell."""
_LEAST_PRODUCT: Final = 40
"""Bandwidth times duration below which noise may be as coherent as a signal."""
_CHANGE_PRODUCT: Final = 150
"""Bandwidth times duration on either side of a change; a strong signal's ratios are then known to about 0.3 dB."""
_CHANGE_DB, _CHANGE_OVER_USUAL = 3.0, 4.0
"""A change of ratios must exceed both 3 dB and four times the box's usual one, which noise and fading cause."""
_LASTING_ROWS: Final = 100
"""0.2 s or more: longer than a syllable or a dash of Morse code."""
_SHOULDER, _FOREIGN_DB = 0.5, 5.0
"""A bin is foreign if it is below this share of the peak, and its ratios have changed steeply by this."""
_SIGNIFICANT: Final = 2.0
"""Four standard deviations of the noise in a cell."""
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
    common = heard.common()
    common[:, : bins.start] = common[:, bins.stop :] = 1
    grown = _joined(heard.power, (_within(box, bins) for box in islice(_boxes(heard.power, common), most)))
    boxes = (part for box in grown for part in _divided(heard.power, box) if part.product >= _LEAST_PRODUCT)
    found = [Detection(box, _snr_db(heard.power[:, box.rows, box.bins].mean(axis=(1, 2)))) for box in boxes]
    return sorted([*found, *_plateaus(heard, bins)], key=lambda one: -one.snr_db)[:most]


def _boxes(power: Levels, common: Levels) -> Iterator[Box]:
    """Grow a box around each seed."""
    rest = common.copy()
    for scale in _SCALES:
        left = rest.copy()
        seeds = _Seeds(left, scale)
        while (seed := seeds.highest()) is not None:
            box, skirts = _grow(power, left, *seed, scale)
            # Fragments stay for the next scale: together, they may be a signal that sweeps or keys fast.
            if box.product >= _LEAST_PRODUCT:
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
        around_seed = _widened(_cell(*seed), self._scale.rows // 2, _SEED_BINS // 2)
        self._smooth[around_seed] = 0
        reached = _widened(box, *self._shape)
        needed = _widened(reached, *self._shape)
        smooth = ndimage.uniform_filter(self._rest[needed], self._shape)
        inner = tuple(slice(one.start - of.start, one.stop - of.start) for one, of in zip(reached, needed, strict=True))
        np.minimum(self._smooth[reached], smooth[inner], out=self._smooth[reached])
        for rows in (reached.rows, around_seed.rows):
            self._row_peaks[rows] = self._smooth[rows].max(axis=1)


def _grow(power: Levels, rest: Levels, row: int, column: int, scale: _Scale) -> tuple[Box, Box]:
    """The box around a seed, without and with its skirts."""
    box = _widened(_cell(row, column), scale.rows // 2, _SEED_BINS // 2 + 1)
    near = box.bins
    for _ in range(_ROUNDS):
        spectrum = ndimage.uniform_filter1d(rest[box.rows].mean(axis=0), 3)
        top = near.start + int(spectrum[near].argmax())
        if spectrum[top] < _FAINTEST:
            return Box(box.rows, slice(column, column)), _cell(row, column)
        bins = _band(power[:, box.rows], spectrum, top)
        # The whole band's power decides, because FM shrinks to a line in the pauses of speech.
        smoothing = 1 if spectrum[top] > _STRONG and scale is _SCALES[0] else max(3, scale.rows // 2)
        box, before = Box(_span(ndimage.uniform_filter1d(rest[:, bins].mean(axis=1), smoothing), row), bins), box
        if box.rows == before.rows:
            break
    most = int(_SKIRT_SHARE * _size(bins))
    below, above = _skirt(spectrum[bins.start :: -1][: most + 1]), _skirt(spectrum[bins.stop - 1 :][: most + 1])
    return box, _widened(Box(box.rows, slice(bins.start - below, bins.stop + above)), 1, 1)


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
        risen &= ratio_change_db(levels[:, :1], levels, rows) > _CHANGE_DB
    if not (ended := foreign | risen).any():
        return len(slope)
    end = int(ended.argmax())
    return max(1, int(slope[:end].argmin()) if risen[end] else end)


def ratio_change_db(before: Levels, after: Levels, cells: int, rising: int = 1) -> Levels:
    """By how much `rising` receivers have gained on the one that gained least. Levels (R, …) are means of `cells`."""
    least = max(_HEARD - 1, _SIGNIFICANT / math.sqrt(cells))
    steps_db = 10 * np.log10(np.maximum(after - 1, least) / np.maximum(before - 1, least))
    # Where a receiver hears nothing, its step is only known to be at least as large.
    highest = np.sort(np.where(after - 1 > least, steps_db, -np.inf), axis=0)[-rising]
    return np.asarray(highest - steps_db.min(axis=0, where=before - 1 > least, initial=np.inf))


def _joined(power: Levels, boxes: Iterable[Box]) -> list[Box]:
    """Join boxes that follow each other in one band and are alike: growth stalls in chirps, and in pauses of speech."""
    joined: list[Box] = []
    running: list[Box] = []
    for first in sorted(boxes, key=lambda box: box.rows.start):
        joined += [one for one in running if one.rows.stop + _LASTING_ROWS < first.rows.start]
        running = [one for one in running if one.rows.stop + _LASTING_ROWS >= first.rows.start]
        box = first
        while (other := next((one for one in running if _are_alike(power, one, box)), None)) is not None:
            running.remove(other)
            box = _hull(box, other)
        running.append(box)
    return joined + running


def _are_alike(power: Levels, one: Box, other: Box) -> bool:
    gap = max(one.rows.start, other.rows.start) - min(one.rows.stop, other.rows.stop)
    if gap > _DIP_ROWS and min(one.product, other.product) > _SYLLABLE_PRODUCT:
        return False
    if not _within(one, other.bins).product or _hull(one, other).product > _HULL * (one.product + other.product):
        return False
    before, after = (power[:, box.rows, box.bins].mean(axis=(1, 2)) for box in (one, other))
    cells = min(one.product, other.product) // _CELL_PRODUCT
    return abs(_snr_db(before) - _snr_db(after)) < _ALIKE_DB and bool(
        ratio_change_db(before, after, cells) < _CHANGE_DB
    )


def _hull(one: Box, other: Box) -> Box:
    return Box(*(slice(min(a.start, b.start), max(a.stop, b.stop)) for a, b in zip(one, other, strict=True)))


def _skirt(slope: Levels) -> int:
    """Bins beyond a band's last one in which its spectrum still falls."""
    falls = (slope[1:] > _SKIRT_LEVEL) & (slope[1:] < _SKIRT_RISE * np.minimum.accumulate(slope)[1:])
    return len(falls) if falls.all() else int(falls.argmin())


def _span(level: Levels, row: int) -> slice:
    """The rows around one in which the signal is on."""
    off = level < min(_edge(level[row], _SPAN_EDGE, _SPAN_DEPTH), level[row])
    span = _run(off, row)
    if _size(span) < _LONG_ROWS:
        return span
    return _run(ndimage.grey_opening(off, _DIP_ROWS + 1, mode="nearest"), row)


def _run(off: Flags, index: int) -> slice:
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
    highest_db = steps_db.max(axis=0, where=heard, initial=-np.inf)
    lowest_db = steps_db.min(axis=0, where=heard, initial=np.inf)
    cuts = set(width + _outstanding(highest_db - lowest_db, width))
    # A step of all levels alike may be modulation, unless it lasts.
    steps = width + _outstanding(np.maximum(highest_db, -lowest_db), width)
    lasting = np.diff([-_LASTING_ROWS, *steps, count + _LASTING_ROWS]) >= _LASTING_ROWS
    cuts |= {step for step in steps[lasting[:-1] & lasting[1:]] if all(abs(step - cut) > width for cut in cuts)}
    for first, last in pairwise([0, *sorted(map(int, cuts)), count]):
        yield first + (first > 0), last - (last < count)  # What lies at a change holds both transmitters.


def _outstanding(change_db: NDArray[np.float64], width: int) -> NDArray[np.intp]:
    """Where changes stand out of the usual ones, and of those within a width. Negative ones are unknown."""
    known = change_db > 0
    usual_db = np.median(change_db[known]) if known.any() else 0.0
    is_peak = change_db == ndimage.maximum_filter1d(change_db, 2 * width + 1)
    return np.flatnonzero(is_peak & (change_db > max(_CHANGE_DB, _CHANGE_OVER_USUAL * usual_db)))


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
