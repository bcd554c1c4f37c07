"""Detect faults that are visible in raw samples: clipping, duplicate recordings, and very short pulses."""

from collections import defaultdict
from enum import IntFlag
from typing import Final

import numpy as np
import scipy.fft

from heimdall.numerics.arrival.recordings import AlignedRecordings, Samples, around

_SAMPLES: Final = 512
"""Number of samples inspected per recording. This measures a clipped fraction of 5 % to within ±0.7 %."""
_CLIPPED_SHARE: Final = 0.05
"""Fraction of I and Q values that must be at the maximum amplitude for a recording to count as clipped.

With less clipping, the distortion stays below -20 dB.
"""
_SHOULDER: Final = 0.75
"""Fraction of the maximum amplitude above which a sample counts as near the maximum in the clipping test.

A clipped signal has more samples at its maximum than near it. An unclipped signal has fewer, even if it is a sine wave.
"""
_MIN_LEVELS: Final = 3
"""Minimum number of distinct sample values that a recording needs to be checked for duplicates.

Without this minimum, two silent recordings would be reported as copies of each other.
"""
_PULSE_SAMPLES: Final = 1 << 16
_PULSE_LEVEL: Final = 40.0
"""Minimum power of a clean pulse, relative to the median power. Noise reaches it once in 10¹² samples."""
_PULSE_VALUES: Final = 30.0
"""Time-bandwidth product below which a pulse is too short to correlate.

Detection requires this product times the squared coherence to reach about 20, and coherence cannot exceed 1.
"""


class Fault(IntFlag):
    """Faults of a receiver's recording. The numeric values are stored in caches."""

    CLIPPED = 1
    IDENTICAL = 2
    MIRRORED = 4
    AMBIGUOUS = 8
    NOT_SEARCHED = 16
    TOO_SHORT = 32
    CLOCK_OFFSET = 64
    LOOPED = 128
    LOOP_TOO_SHORT = 256
    LOOP_SWEEPS = 512
    LOOP_IMPOSSIBLE = 1024
    LOOP_WITHOUT_DELAY = 2048
    BACK_TO_BACK = 4096
    OTHER_CHANNEL_COUNT = 8192
    PLANAR = 16384
    CONSTANT = 32768


def sample_faults(recordings: AlignedRecordings, sample: int) -> dict[Fault, list[int]]:
    """Return the receivers whose recordings are clipped or duplicated, judged by the samples around `sample`."""
    # Duplicates may have different clock errors, so the samples are compared without aligning them.
    stored = AlignedRecordings.unaligned(recordings.iq, recordings.rate_hz, recordings.time_error_s)
    piece = stored.cut(*around(sample, _SAMPLES, (0, recordings.length)))
    return {Fault.CLIPPED: _clipped(piece), Fault.IDENTICAL: _identical(piece)}


def short_pulses(recordings: AlignedRecordings, sample: int) -> list[int]:
    """Return the receivers whose signal around `sample` is a clean pulse that is too short to correlate."""
    rows = []
    for row, samples in enumerate(recordings.cut(*around(sample, _PULSE_SAMPLES, (0, recordings.length)))):
        power = np.square(np.abs(samples), dtype=np.float64)
        is_on = power > max(_PULSE_LEVEL * np.median(power), power.max() / _PULSE_LEVEL)
        if is_on.any():
            spectrum = np.square(np.abs(scipy.fft.fft(samples * is_on)), dtype=np.float64)
            bandwidth = spectrum.sum() ** 2 / (spectrum @ spectrum) / len(spectrum)
            if bandwidth * is_on.sum() < _PULSE_VALUES:
                rows.append(row)
    return rows


def _clipped(piece: Samples) -> list[int]:
    """Return the rows that are clipped: their values pile up at the maximum, which need not be full scale."""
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
    """Return the rows that duplicate another row. Two real receivers never record the same noise."""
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
