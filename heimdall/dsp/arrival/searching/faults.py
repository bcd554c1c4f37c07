"""Faults of recordings that a look at their samples shows: clipping, one recording under two names, a mere pulse."""

from collections import defaultdict
from enum import IntFlag
from typing import Final

import numpy as np
import scipy.fft

from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, around

_SAMPLES: Final = 512
"""Samples of each recording that are looked at. Their 1,024 values show a share of 5 % to within a seventh."""
_CLIPPED_SHARE: Final = 0.05
"""Share of the values that lie at the extreme. Chosen so, because fewer distort a signal by less than -20 dB."""
_SHOULDER: Final = 0.75
"""A clipped signal has fewer values from this share of its extreme up than at the extreme; even a sine has more."""
_MIN_LEVELS: Final = 3
"""Pieces with fewer different samples, such as silence, are equal by chance."""
_PULSE_SAMPLES: Final = 1 << 16
_PULSE_LEVEL: Final = 40.0
"""Power of a clean pulse over the median. Noise reaches it in one sample of 10¹²."""
_PULSE_VALUES: Final = 30.0
"""Bandwidth times duration. A detection needs a score of about 20, and no score exceeds the number of values."""


class Fault(IntFlag):
    """What is wrong with a receiver's recording. Caches store these values."""

    CLIPPED = 1
    IDENTICAL = 2
    MIRRORED = 4
    AMBIGUOUS = 8
    NOT_SEARCHED = 16
    TOO_SHORT = 32
    CLOCK_OFFSET = 64


def sample_faults(recordings: AlignedRecordings, sample: int) -> dict[Fault, list[int]]:
    """The rows that are clipped, and those that equal another, around a sample."""
    # A copy may be stated with another clock error, so the samples are taken where they lie in their files.
    stored = AlignedRecordings.unaligned(recordings.iq, recordings.rate_hz, recordings.time_error_s)
    piece = stored.cut(*around(sample, _SAMPLES, (0, recordings.length)))
    return {Fault.CLIPPED: _clipped(piece), Fault.IDENTICAL: _identical(piece)}


def short_pulses(recordings: AlignedRecordings, sample: int) -> list[int]:
    """The rows whose signal around a sample is a clean pulse with too few independent values to be correlated."""
    found = []
    for row, samples in enumerate(recordings.cut(*around(sample, _PULSE_SAMPLES, (0, recordings.length)))):
        power = np.square(np.abs(samples), dtype=np.float64)
        is_on = power > max(_PULSE_LEVEL * np.median(power), power.max() / _PULSE_LEVEL)
        if is_on.any():
            spectrum = np.square(np.abs(scipy.fft.fft(samples * is_on)), dtype=np.float64)
            bandwidth = spectrum.sum() ** 2 / (spectrum @ spectrum) / len(spectrum)
            found += [row] * bool(bandwidth * is_on.sum() < _PULSE_VALUES)
    return found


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
    if len(set(piece[:, 0].tolist())) == len(piece):
        return []
    alike = defaultdict(list)
    for row, samples in enumerate(piece):
        alike[samples.tobytes()].append(row)
    return [
        row
        for rows in alike.values()
        if len(rows) > 1 and len(np.unique(piece[rows[0]])) >= _MIN_LEVELS
        for row in rows
    ]
