"""Measure signal levels in spectrograms. A level is a power relative to the receiver's own noise floor."""

from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import TINY

Levels = npt.NDArray[np.float32]

_FLOOR_QUANTILE: Final = 0.15
"""Quantile of the bin powers used as the noise floor. It is valid while signals fill up to 85 % of the bins."""
_MIN_FLOOR: Final = 1e-12
"""Lowest noise floor, relative to the strongest bin. Below it, a noise-free recording has only rounding errors."""
_STEADY_LINE: Final = 4
"""Multiple of a band's median power above which a bin is downweighted as a constant tone."""
_QUIET_QUANTILE: Final = 0.05
"""Quantile over time that estimates the power during pauses. It is valid for duty cycles of up to 95 %."""
_SORTED_VALUES: Final = 1024
"""Largest array size per receiver for which sorting is the fastest way to rank the receivers' power levels.

Larger arrays are compared element by element instead.
"""


def common(levels: Levels, needed: int) -> Levels:
    """Return the level that at least `needed` receivers reach, reducing the first (receiver) axis.

    If there are fewer receivers than that, the lowest level is returned.
    """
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
    """Return a quantile along the last axis, without the overhead of `np.quantile`."""
    found: Levels = np.sort(values, axis=-1)[..., int(share * values.shape[-1])]
    return found


class MeanSpectra(NamedTuple):
    """The time-averaged spectra of all receivers.

    Attributes:
        levels: mean power relative to the noise floor, of shape (receivers, bins).
        gain: reciprocal of each noise floor, of shape (receivers, 1).
        total_power: sum of the mean powers over all receivers and bins.
    """

    levels: Levels
    gain: Levels
    total_power: float


def mean_spectra(power: Levels) -> MeanSpectra:
    """Average spectrograms (R, rows, bins) over time, and find each receiver's noise floor."""
    mean: Levels = np.full(power.shape[1], 1 / power.shape[1], np.float32) @ power
    floor = np.maximum(quantile(mean, _FLOOR_QUANTILE), _MIN_FLOOR * mean.max(axis=-1))
    gain = (1 / np.maximum(floor, TINY))[:, None]
    return MeanSpectra(mean * gain, gain, float(mean.sum()))


class CommonSpectrum(NamedTuple):
    """The spectrum common to several receivers, with a median-filtered copy and its noise floor."""

    level: Levels
    smooth: Levels
    floor: float


def common_spectrum(levels: Levels, needed: int, reach: int) -> CommonSpectrum:
    """Return the level that at least `needed` receivers reach in each bin, with its running median.

    `levels` has shape (receivers, bins). The median covers `reach` bins on either side.
    """
    level = common(levels, needed)
    near = np.arange(len(level))[:, None] + np.arange(-reach, reach + 1)
    smooth = np.sort(level.take(near, mode="clip"), axis=-1)[:, reach]
    return CommonSpectrum(level, smooth, max(float(quantile(smooth, _FLOOR_QUANTILE)), TINY))


class BandLevels(NamedTuple):
    """The power in a frequency band as a function of time.

    Attributes:
        weight: the weight of each bin's power, of shape (receivers, bins).
        level: the weighted power that several receivers reach, for each spectrogram row.
        quiet: the value of `level` during pauses.
        peak: the maximum of `level`.
    """

    weight: Levels
    level: Levels
    quiet: float
    peak: float


def band_levels(power: Levels, levels: Levels, gain: Levels, low: int, high: int, needed: int) -> BandLevels:  # noqa: PLR0913, PLR0917
    """Compute the power over time in the bins `low:high`. `levels` and `gain` come from `mean_spectra`."""
    # Steady lines count no more than other bins: they would hide a burst.
    mean = levels[:, low:high]
    weight: Levels = np.reciprocal(np.maximum(mean, np.maximum(_STEADY_LINE * quantile(mean, 0.5), 1.0)[:, None]))
    weight *= gain / weight.sum(axis=-1, keepdims=True)
    level = common((power[:, :, low:high] @ weight[:, :, None])[:, :, 0], needed)
    return BandLevels(weight, level, float(quantile(level, _QUIET_QUANTILE)), float(level.max()))
