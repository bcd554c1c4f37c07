"""Levels in the spectrograms of R receivers. A level is a power relative to the receiver's own noise floor."""

from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.dsp.arrival.bins import TINY
from heimdall.dsp.kernels import kernel

Levels = npt.NDArray[np.float32]

_FLOOR_QUANTILE: Final = 0.15
"""Chosen so that the floor is still noise if signals fill 85 % of the spectrum."""
_MIN_FLOOR: Final = 1e-12
"""Relative to the highest bin. Below this, a recording without noise holds only rounding errors."""
_STEADY_LINE: Final = 4
"""A bin with more than this many times its band's median power is weighted down as a steady line."""
_QUIET_QUANTILE: Final = 0.05
"""The level of the pauses. Chosen so that it is still found if the signal is on for 95 % of the time."""
_SORTED_VALUES: Final = 1024
"""Up to this many values per receiver, sorting across the receivers is faster than comparing whole arrays."""


def common(levels: Levels, needed: int) -> Levels:
    """The level that `needed` receivers reach, or all if there are fewer: (R, …) to (…)."""
    needed = min(needed, len(levels))
    if levels[0].size <= _SORTED_VALUES:
        found: Levels = np.sort(levels, axis=0)[-needed]
        return found
    highest: list[Levels] = []
    for level in levels:
        passed_on = level
        for rank, kept in enumerate(highest):
            highest[rank], passed_on = np.maximum(kept, passed_on), np.minimum(kept, passed_on)
        if len(highest) < needed:
            highest.append(passed_on)
    return highest[-1]


def quantile(values: Levels, share: float) -> Levels:
    """A quantile along the last axis, without the overhead of `np.quantile`."""
    found: Levels = np.sort(values, axis=-1)[..., int(share * values.shape[-1])]
    return found


class MeanSpectra(NamedTuple):
    """The mean levels (R, bins), the reciprocal noise floors (R, 1), and the sum of all mean powers."""

    levels: Levels
    gain: Levels
    total_power: float


@kernel
def mean_spectra(power: Levels) -> MeanSpectra:
    """Average spectrograms (R, rows, bins) over time, and find each receiver's noise floor."""
    mean = power.sum(axis=1) / power.shape[1]
    floor = np.maximum(quantile(mean, _FLOOR_QUANTILE), _MIN_FLOOR * mean.max(axis=-1))
    gain = (1 / np.maximum(floor, TINY))[:, None]
    return MeanSpectra(mean * gain, gain, float(mean.sum()))


class CommonSpectrum(NamedTuple):
    """The level that several receivers reach in each bin, its running median, and the noise floor of that."""

    level: Levels
    smooth: Levels
    floor: float


@kernel
def common_spectrum(levels: Levels, needed: int, reach: int) -> CommonSpectrum:
    """What `needed` of the spectra (R, bins) reach. The median covers `reach` bins on either side."""
    level = common(levels, needed)
    near = np.arange(len(level))[:, None] + np.arange(-reach, reach + 1)
    smooth = np.sort(level.take(near, mode="clip"), axis=-1)[:, reach]
    return CommonSpectrum(level, smooth, max(float(quantile(smooth, _FLOOR_QUANTILE)), TINY))


class BandLevels(NamedTuple):
    """A band over time.

    Attributes:
        weight: the factor on the power in each of its bins (R, bins).
        level: the weighted sum that several receivers reach in each row.
        quiet: that level in the pauses.
        peak: its maximum.
    """

    weight: Levels
    level: Levels
    quiet: float
    peak: float


@kernel
def band_levels(power: Levels, levels: Levels, gain: Levels, low: int, high: int, needed: int) -> BandLevels:  # noqa: PLR0913, PLR0917
    """Follow the bins from `low` to before `high` through spectrograms. `levels` and `gain` are their `MeanSpectra`."""
    # Steady lines count no more than other bins: they would hide a burst.
    mean = levels[:, low:high]
    weight: Levels = np.reciprocal(np.maximum(mean, np.maximum(_STEADY_LINE * quantile(mean, 0.5), 1.0)[:, None]))
    weight *= gain / weight.sum(axis=-1, keepdims=True)
    level = common((power[:, :, low:high] @ weight[:, :, None])[:, :, 0], needed)
    return BandLevels(weight, level, float(quantile(level, _QUIET_QUANTILE)), float(level.max()))
