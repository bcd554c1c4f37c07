"""Weighted least squares of straight lines over frequency."""

from dataclasses import dataclass

import numpy as np

from heimdall.dsp.arrival.bins import TINY, Floats


@dataclass(frozen=True, eq=False, slots=True)
class LineFit:
    """Fits lines along the first axis.

    Attributes:
        weight: reciprocal variance of each value.
        lever: angular frequency from the weighted mean.
    """

    weight: Floats
    lever: Floats
    variance: Floats

    @classmethod
    def of(cls, weight: Floats, frequency_hz: Floats) -> "LineFit":
        """Prepare for values with these weights (J, …) at these frequencies (J,)."""
        omega = (2 * np.pi * (frequency_hz - frequency_hz[0])).reshape(-1, *[1] * (weight.ndim - 1))
        lever = omega - (weight * omega).sum(axis=0) / weight.sum(axis=0)
        return cls(weight, lever, 1 / ((weight * lever * lever).sum(axis=0) + TINY))

    def slope(self, values: Floats) -> Floats:
        """Slope over the angular frequency; of phases, it is a time."""
        found: Floats = (self.weight * self.lever * values).sum(axis=0) * self.variance
        return found

    def misfit(self, values: Floats, slope: Floats) -> Floats:
        """χ² per degree of freedom."""
        rest = values - slope * self.lever
        weighted = self.weight * rest
        square = (weighted * rest).sum(axis=0) - np.square(weighted.sum(axis=0)) / self.weight.sum(axis=0)
        found: Floats = square / (len(values) - 2)
        return found
