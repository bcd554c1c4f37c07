"""Faults of recordings that a look at their samples shows: clipping, and one recording under two names."""

from collections import defaultdict
from dataclasses import replace
from enum import IntFlag
from typing import Final

import numpy as np

from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, around

_SAMPLES: Final = 512
"""Samples of each recording that are looked at. Their 1,024 values show a share of 5 % to within a seventh."""
_CLIPPED_SHARE: Final = 0.05
"""Share of the values that lie at the extreme. Chosen so, because fewer distort a signal by less than -20 dB."""
_SHOULDER: Final = 0.75
"""A clipped signal has fewer values from this share of its extreme up than at the extreme; even a sine has more."""
_MIN_LEVELS: Final = 3
"""Pieces with fewer different samples, such as silence, are equal by chance."""


class Fault(IntFlag):
    """What is wrong with a receiver's recording. Caches store these values."""

    CLIPPED = 1
    IDENTICAL = 2
    MIRRORED = 4
    AMBIGUOUS = 8
    NOT_SEARCHED = 16


def sample_faults(recordings: AlignedRecordings, sample: int) -> dict[Fault, list[int]]:
    """The rows that are clipped, and those that equal another, around a sample."""
    # A copy may be stated with another clock error, so the samples are taken where they lie in their files.
    stored = replace(recordings, skipped=(0,) * len(recordings)) if any(recordings.skipped) else recordings
    piece = stored.cut(*around(sample, _SAMPLES, (0, recordings.length)))
    return {Fault.CLIPPED: _clipped(piece), Fault.IDENTICAL: _identical(piece)}


def _clipped(piece: Samples) -> list[int]:
    """The rows whose values pile up at their extreme, whether or not that is full scale."""
    size = np.abs(piece.view(np.float32))
    extreme, least = size.max(axis=-1, keepdims=True), _CLIPPED_SHARE * size.shape[-1]
    at_extreme = size == extreme
    if np.count_nonzero(at_extreme) < least:
        return []
    piled = at_extreme.sum(axis=-1)
    shoulder = (size > _SHOULDER * extreme).sum(axis=-1) - piled
    # A keyed signal without noise has nothing between its levels.
    return np.flatnonzero((piled >= least) & (piled > shoulder) & (shoulder > 0)).tolist()


def _identical(piece: Samples) -> list[int]:
    """The rows that equal another. Two receivers never have the same noise."""
    alike = defaultdict(list)
    for row, samples in enumerate(piece):
        alike[samples.tobytes()].append(row)
    return [
        row
        for rows in alike.values()
        if len(rows) > 1 and len(np.unique(piece[rows[0]])) >= _MIN_LEVELS
        for row in rows
    ]
