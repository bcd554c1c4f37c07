"""Weighted least-squares fits of straight lines against frequency."""

from dataclasses import dataclass

import numpy as np

from heimdall.numerics.arrival.bins import TINY, Floats


@dataclass(frozen=True, eq=False, slots=True)
class LineFit:
    """Fits straight lines against angular frequency, which runs along the first axis.

    Attributes:
        weight: inverse variance of each value.
        lever: angular frequency minus its weighted mean.
        variance: variance of the fitted slope.
    """

    weight: Floats
    lever: Floats
    variance: Floats

    @classmethod
    def of(cls, weight: Floats, frequency_hz: Floats) -> LineFit:
        """Set up a fit with the given weights, whose first two axes are those of `frequency_hz`."""
        omega = (2 * np.pi * (frequency_hz - frequency_hz[0])).reshape(*frequency_hz.shape, *[1] * (weight.ndim - 2))
        lever = omega - (weight * omega).sum(axis=0) / weight.sum(axis=0)
        return cls(weight, lever, 1 / ((weight * lever * lever).sum(axis=0) + TINY))

    def slope(self, values: Floats) -> Floats:
        """Return the slope of `values` against angular frequency. For phases, the slope is in seconds."""
        fitted: Floats = (self.weight * self.lever * values).sum(axis=0) * self.variance
        return fitted

    def misfit(self, values: Floats, slope: Floats) -> Floats:
        """Return the reduced χ² of the values about a line with the given slope."""
        rest = values - slope * self.lever
        weighted = self.weight * rest
        square = (weighted * rest).sum(axis=0) - np.square(weighted.sum(axis=0)) / self.weight.sum(axis=0)
        reduced_chi2: Floats = square / (len(values) - 2)
        return reduced_chi2
