"""Compare the delays of a signal's parts and bursts, and combine the consistent ones.

If only one receiver's lag jumps, that receiver has lost samples. A recording's timestamp refers to its first sample, so
only the signal before the jump is used. If several lags change, another transmitter has taken over.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.arrival.bins import Floats
from heimdall.numerics.arrival.recordings import Span
from heimdall.numerics.arrival.searching.measurement.delays import Delays

_AGREE_SIGMAS: Final = 6
"""Difference, in sigmas, above which two lag measurements disagree. Noise practically never reaches it."""
_AGREE_LOBE: Final = 0.05
"""Extra tolerance for fading when lags are compared, in units of 1/bandwidth."""
_JUMP_SAMPLES: Final = 0.5
"""Smallest jump in a lag, in samples, that indicates that a receiver has lost samples.

A margin for noise comes on top. In a resampled recording, a loss may cause a smaller jump, so the general tolerance for
comparing lags (`_AGREE_LOBE`) is used instead if it is tighter.
"""
_SCATTER_MARGIN: Final = 2
"""Tolerated variance between the lags of a signal's parts, as a multiple of the variance due to noise.

A larger scatter increases the uncertainty of the mean lag.
"""
_SECOND_SHARE: Final = 1 / 4
"""Weighted fraction of a signal's parts that must show a second transmitter before one is reported.

This prevents a single outlying part from causing a warning.
"""


class Segment(NamedTuple):
    """A range of samples, and the delays measured in it."""

    span: Span
    delays: Delays


class Jump(NamedTuple):
    """A step in the lag of receiver `row` just before `at_s`. `samples` is negative if samples were lost."""

    row: int
    samples: float
    at_s: float


def agree(first: Delays, other: Delays, width_hz: float) -> bool:
    """Return whether two delay measurements are consistent with the same transmitter."""
    return not _changes(first, other, _AGREE_LOBE / width_hz).any()


def differ(sides: Sequence[Segment], width_hz: float, rate_hz: float) -> bool:
    """Return whether consecutive segments differ because of lost samples or a different transmitter."""
    changed = any(not agree(before.delays, after.delays, width_hz) for before, after in pairwise(sides))
    return changed or first_jump(sides, width_hz, rate_hz) is not None


def first_jump(segments: Sequence[Segment], width_hz: float, rate_hz: float) -> Jump | None:
    """Return the first step in a single receiver's lag between chronologically ordered segments, or None."""
    for before, after in pairwise(segments):
        steps_s = _changes(before.delays, after.delays, min(_AGREE_LOBE / width_hz, _JUMP_SAMPLES / rate_hz))
        changed = np.flatnonzero(steps_s)
        if len(changed) == 1 and _others_stay(before.delays, after.delays, int(changed[0])):
            return Jump(before.delays.rows[changed[0]], float(steps_s[changed[0]]) * rate_hz, after.span[0] / rate_hz)
    return None


def _changes(first: Delays, other: Delays, tolerance_s: float) -> Floats:
    """Return the change in each lag relative to the median change. Insignificant changes are set to 0."""
    step_s = other.lag_s - first.lag_s
    variance_s2 = first.variance_s2 + other.variance_s2
    middle = step_s.argsort()[len(step_s) // 2]
    step_s -= step_s[middle]
    return np.where(
        np.abs(step_s) < _AGREE_SIGMAS * np.sqrt(variance_s2 + variance_s2[middle]) + tolerance_s, 0.0, step_s
    )


def _others_stay(first: Delays, other: Delays, index: int) -> bool:
    """Return whether all lags except the one at `index` are unchanged, within noise."""
    return not np.delete(_changes(first, other, 0.0), index).any()


def combined(parts: Sequence[Delays]) -> Delays:
    """Return the weighted mean of several delay measurements.

    Averaging reduces only the variance due to noise. Bias, and scatter that noise cannot explain, are not reduced.
    """
    if len(parts) == 1:
        return parts[0]
    weight = 1 / np.array([part.noise_s2.sum() for part in parts])
    weight /= weight.sum()

    def mean(values: Iterable[Floats | float]) -> Floats:
        return np.asarray(weight @ np.array(list(values)))

    lags_s = [part.lag_s - part.lag_s.mean() for part in parts]
    lag_s, noise_s2 = mean(lags_s), mean(part.noise_s2 for part in parts)
    scatter_s2 = np.maximum(mean(np.square(part_s - lag_s) for part_s in lags_s) - _SCATTER_MARGIN * noise_s2, 0.0)
    return replace(
        parts[0],
        lag_s=lag_s,
        noise_s2=mean(share * part.noise_s2 for share, part in zip(weight, parts, strict=True)),
        bias_s2=np.median([part.bias_s2 for part in parts], axis=0) + scatter_s2,
        ambiguity_s2=np.median([part.ambiguity_s2 for part in parts], axis=0),
        tilt_s=mean(part.tilt_s - part.tilt_s.mean() for part in parts),
        offset_hz=mean(part.offset_hz for part in parts),
        coherence=mean(part.coherence for part in parts),
        echo_s=float(np.median([part.echo_s for part in parts])),
        second_transmitter=bool(mean(float(part.second_transmitter) for part in parts) > _SECOND_SHARE),
    )
