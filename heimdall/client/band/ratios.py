"""Tell transmitters apart by the ratios between their received powers at different receivers.

These ratios depend on a transmitter's position but not on its modulation. Time-frequency boxes with equal ratios are
therefore joined, and a box is split where the ratios change.

A "level" is a power relative to the noise. Empirical thresholds were tuned on the scenes of `bench.accuracy.band`.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from heimdall.client.band.box import CELL_PRODUCT, Box, size
from heimdall.client.band.spectrogram import Levels, snr_db

HEARD: Final = 2.0
"""Power, relative to the noise, above which a receiver has more signal than noise."""
_SIGNIFICANT: Final = 2.0
"""Smallest significant signal power in one spectrogram cell, relative to the mean noise power.

The noise in a cell has a standard deviation of half its mean, so this equals four standard deviations.
"""
_CHANGE_PRODUCT: Final = 150
"""Size of the averaging windows that detect a change of transmitter, as a time-bandwidth product.

The power ratios between receivers are compared in two windows, before and after the possible change. This size measures
a strong signal's ratios to about 0.3 dB.
"""
CHANGE_DB, _CHANGE_OVER_USUAL = 3.0, 4.0
"""Thresholds for detecting a change in the power ratios between receivers.

A change must exceed 3 dB. It must also exceed four times the usual variation that noise and fading cause.
"""
_LASTING_ROWS: Final = 100
"""Minimum duration of a significant step in power, in spectrogram rows.

This is at least 0.2 s, so that the syllables of speech do not count as steps.
"""
_DASH_PRODUCT: Final = 150
"""Time-bandwidth product up to which a short burst is joined to its neighbour across a pause.

Such a burst, for example a single Morse dash, is too short to be located by itself.
"""
_TOUCHING_ROWS: Final = 4
"""Largest time gap, in spectrogram rows, at which two detections count as touching.

The detector can leave gaps this long between the fragments of one signal.
"""
_HULL, _ALIKE_DB = 2.0, 10.0
"""Limits for joining two time-frequency boxes.

The joined box may cover at most `_HULL` times their total area. Their SNRs may differ by at most `_ALIKE_DB`.
"""


def ratio_change_db(before: Levels, after: Levels, cells: float = math.inf, rising: int = 1) -> Levels:
    """Return how much the power ratios between receivers change from `before` to `after`.

    Each receiver's change in signal power is computed in decibels. The result is the largest change that at least
    `rising` receivers reach, minus the smallest change. It is therefore 0 if all receivers change equally.

    Both inputs have shape (receivers, …), and are averages over `cells` spectrogram cells.
    """
    least = max(HEARD - 1, _SIGNIFICANT / math.sqrt(cells))
    steps_db = 10 * np.log10(np.maximum(after - 1, least) / np.maximum(before - 1, least))
    # Where a receiver hears nothing, its step is only known to be at least as large.
    highest = np.sort(np.where(after - 1 > least, steps_db, -np.inf), axis=0)[-rising]
    return np.asarray(highest - steps_db.min(axis=0, where=before - 1 > least, initial=np.inf))


def joined(power: Levels, boxes: Iterable[Box]) -> list[Box]:
    """Join similar time-frequency boxes that follow each other in the same band.

    This is needed because the detector breaks chirps and keyed signals into several boxes.
    """
    done: list[Box] = []
    running: list[Box] = []
    for first in sorted(boxes, key=lambda box: box.rows.start):
        done += [earlier for earlier in running if earlier.rows.stop + _LASTING_ROWS < first.rows.start]
        running = [earlier for earlier in running if earlier.rows.stop + _LASTING_ROWS >= first.rows.start]
        box = first
        while (other := next((earlier for earlier in running if _are_alike(power, earlier, box)), None)) is not None:
            running.remove(other)
            box = box.hull(other)
        running.append(box)
    return done + running


def _are_alike(power: Levels, first: Box, second: Box) -> bool:
    if first.bins.stop <= second.bins.start or second.bins.stop <= first.bins.start:
        return False
    gap = max(first.rows.start, second.rows.start) - min(first.rows.stop, second.rows.stop)
    if gap > _TOUCHING_ROWS and min(first.product, second.product) > _DASH_PRODUCT:
        return False
    if not first.within(second.bins).product or first.hull(second).product > _HULL * (first.product + second.product):
        return False
    before, after = (power[:, box.rows, box.bins].mean(axis=(1, 2)) for box in (first, second))
    cells = min(first.product, second.product) // CELL_PRODUCT
    has_same_ratios = bool(ratio_change_db(before, after, cells) < CHANGE_DB)
    return has_same_ratios and abs(snr_db(before) - snr_db(after)) < _ALIKE_DB


def divided(power: Levels, box: Box) -> Iterator[Box]:
    """Split a box at the times when the transmitter changes. `power` has shape (receivers, rows, bins)."""
    width = max(3, math.ceil(_CHANGE_PRODUCT / (CELL_PRODUCT * max(size(box.bins), 1))))
    if not box.product or size(box.rows) < 3 * width:
        yield box
        return
    cuts = _changes(power[:, box.rows, box.bins].mean(axis=2), width)
    for first, last in pairwise([0, *cuts, size(box.rows)]):
        # The rows at a change hold both transmitters.
        yield Box(slice(box.rows.start + first + (first > 0), box.rows.start + last - (last in cuts)), box.bins)


def _changes(levels: Levels, width: int) -> list[int]:
    """Return the rows at which the received powers change, comparing `width` rows before and after each row.

    `levels` has shape (receivers, rows).
    """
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
    """Return the indices where `change_db` is unusually large and is the maximum within `width` elements.

    Negative values stand for unknown changes.
    """
    known = change_db > 0
    usual_db = np.median(change_db[known]) if known.any() else 0.0
    is_peak = change_db == ndimage.maximum_filter1d(change_db, 2 * width + 1)
    return np.flatnonzero(is_peak & (change_db > max(CHANGE_DB, _CHANGE_OVER_USUAL * usual_db)))
