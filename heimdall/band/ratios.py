"""Tell transmitters apart by the ratios between their levels at the receivers. Pure.

The ratios depend on a transmitter's place, and not on its modulation. So boxes with equal ratios are joined, and a box
is divided where they change. Levels are powers in units of the noise. Unless derived, the numbers were chosen on the
scenes of `bench.accuracy.band`.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from heimdall.band.box import CELL_PRODUCT, Box, size
from heimdall.band.spectrogram import Levels, snr_db

HEARD: Final = 2.0
"""Level from which a receiver's ratio is more signal than noise."""
_SIGNIFICANT: Final = 2.0
"""Four standard deviations of the noise in a cell."""
_CHANGE_PRODUCT: Final = 150
"""Bandwidth times duration on either side of a change; a strong signal's ratios are then known to about 0.3 dB."""
CHANGE_DB, _CHANGE_OVER_USUAL = 3.0, 4.0
"""A change of ratios must exceed both 3 dB and four times the box's usual one, which noise and fading cause."""
_LASTING_ROWS: Final = 100
"""0.2 s or more: longer than a syllable or a dash of Morse code."""
_DASH_PRODUCT: Final = 150
"""Bandwidth times duration up to which a box is also joined across a pause: a dash of Morse code gives no fix."""
_TOUCHING_ROWS: Final = 4
"""Growth leaves gaps of up to so many rows between the boxes of one signal."""
_HULL, _ALIKE_DB = 2.0, 10.0
"""Boxes are joined only if that enlarges them by at most this factor, and their levels differ by less than this."""


def ratio_change_db(before: Levels, after: Levels, cells: float = math.inf, rising: int = 1) -> Levels:
    """By how much `rising` receivers have gained on the one that gained least. Levels (R, …) are means of `cells`."""
    least = max(HEARD - 1, _SIGNIFICANT / math.sqrt(cells))
    steps_db = 10 * np.log10(np.maximum(after - 1, least) / np.maximum(before - 1, least))
    # Where a receiver hears nothing, its step is only known to be at least as large.
    highest = np.sort(np.where(after - 1 > least, steps_db, -np.inf), axis=0)[-rising]
    return np.asarray(highest - steps_db.min(axis=0, where=before - 1 > least, initial=np.inf))


def joined(power: Levels, boxes: Iterable[Box]) -> list[Box]:
    """Join boxes that follow each other in one band and are alike: growth stalls in chirps and in keying."""
    done: list[Box] = []
    running: list[Box] = []
    for first in sorted(boxes, key=lambda box: box.rows.start):
        done += [one for one in running if one.rows.stop + _LASTING_ROWS < first.rows.start]
        running = [one for one in running if one.rows.stop + _LASTING_ROWS >= first.rows.start]
        box = first
        while (other := next((one for one in running if _are_alike(power, one, box)), None)) is not None:
            running.remove(other)
            box = box.hull(other)
        running.append(box)
    return done + running


def _are_alike(power: Levels, one: Box, other: Box) -> bool:
    if one.bins.stop <= other.bins.start or other.bins.stop <= one.bins.start:
        return False
    gap = max(one.rows.start, other.rows.start) - min(one.rows.stop, other.rows.stop)
    if gap > _TOUCHING_ROWS and min(one.product, other.product) > _DASH_PRODUCT:
        return False
    if not one.within(other.bins).product or one.hull(other).product > _HULL * (one.product + other.product):
        return False
    before, after = (power[:, box.rows, box.bins].mean(axis=(1, 2)) for box in (one, other))
    cells = min(one.product, other.product) // CELL_PRODUCT
    has_same_ratios = bool(ratio_change_db(before, after, cells) < CHANGE_DB)
    return has_same_ratios and abs(snr_db(before) - snr_db(after)) < _ALIKE_DB


def divided(power: Levels, box: Box) -> Iterator[Box]:
    """The parts of a box between which the transmitter changes. `power` is (R, rows, bins)."""
    width = max(3, math.ceil(_CHANGE_PRODUCT / (CELL_PRODUCT * max(size(box.bins), 1))))
    if not box.product or size(box.rows) < 3 * width:
        yield box
        return
    cuts = _changes(power[:, box.rows, box.bins].mean(axis=2), width)
    for first, last in pairwise([0, *cuts, size(box.rows)]):
        # The rows at a change hold both transmitters.
        yield Box(slice(box.rows.start + first + (first > 0), box.rows.start + last - (last in cuts)), box.bins)


def _changes(levels: Levels, width: int) -> list[int]:
    """The rows at which levels (R, rows) change, judged by `width` rows on either side."""
    # Means of logarithms, so that the change is greatest at the step itself, also between a strong and a weak signal.
    excess_db = 10 * np.log10(np.maximum(levels - 1, (HEARD - 1) / 2), dtype=np.float64)
    sums_db = np.pad(excess_db, ((0, 0), (1, 0))).cumsum(axis=1)
    means_db = (sums_db[:, width:] - sums_db[:, :-width]) / width
    before, after = means_db[:, :-width], means_db[:, width:]
    heard = np.minimum(before, after) > 10 * math.log10(HEARD - 1)
    steps_db = after - before
    highest_db = steps_db.max(axis=0, where=heard, initial=-np.inf)
    lowest_db = steps_db.min(axis=0, where=heard, initial=np.inf)
    cuts = set(width + _outstanding(highest_db - lowest_db, width))
    # A step of all levels alike may be modulation, unless it lasts.
    steps = width + _outstanding(np.maximum(highest_db, -lowest_db), width)
    lasting = np.diff([-_LASTING_ROWS, *steps, levels.shape[1] + _LASTING_ROWS]) >= _LASTING_ROWS
    cuts |= {step for step in steps[lasting[:-1] & lasting[1:]] if all(abs(step - cut) > width for cut in cuts)}
    return sorted(map(int, cuts))


def _outstanding(change_db: NDArray[np.float64], width: int) -> NDArray[np.intp]:
    """Where changes stand out of the usual ones, and of those within a width. Negative ones are unknown."""
    known = change_db > 0
    usual_db = np.median(change_db[known]) if known.any() else 0.0
    is_peak = change_db == ndimage.maximum_filter1d(change_db, 2 * width + 1)
    return np.flatnonzero(is_peak & (change_db > max(CHANGE_DB, _CHANGE_OVER_USUAL * usual_db)))
