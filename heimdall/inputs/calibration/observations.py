"""Arrange reference arrivals for weighted least squares, and estimate each receiver's timing scatter.

See docs/methods.md, "Clocks".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray
from scipy import sparse

from heimdall.inputs.calibration.references import Reference
from heimdall.inputs.calibration.variances import Floats, Prior, rescaled

Indices = NDArray[np.intp]
Mask = NDArray[np.bool_]

OUTLIER_SIGMAS: Final = 10.0
"""The residual, in standard deviations, beyond which an observation is excluded from the scatter estimate.

The limit is high so that the long tail of multipath errors still counts.
"""
_FULL_WEIGHT_SIGMAS: Final = 4.0
"""The residual, in standard deviations, beyond which an observation's weight falls as 1/residual².

Gaussian noise exceeds this limit in 6 of 100,000 cases.
"""
_SCATTER: Final = Prior(lower=4, higher=4)
"""Prior on the variance of the timing errors.

It dominates the estimate if there are only a handful of reference transmissions, but not if there are a few dozen.
"""
_MOST_IMPROVEMENT: Final = 1000.0
"""Largest factor by which the estimated timing sigma may be smaller than the expected sigma.

With the default expectation of 100 ns, the estimate can still reach the 0.1 ns of ultra-wideband (UWB) receivers.
"""


class Scatter(NamedTuple):
    """The estimated timing scatter of each receiver, and the resulting least-squares weight of each observation.

    Scatter is the timing variance that the receiver's reported noise does not explain.
    """

    variance_ns2: Floats
    weights: Floats


@dataclass(frozen=True, slots=True)
class Observations:
    """The observations of a clock fit, as arrays with one row per reference transmission and receiver.

    The fields have the same meaning as in `Reference`. Times are relative to a common origin.

    Attributes:
        expected_ns: the prior standard deviation of the timing scatter.
    """

    reference: Indices
    receiver: Indices
    time_ns: Floats
    sent_ns: Floats
    flight_ns: Floats
    sigma_ns: Floats
    receivers: int
    expected_ns: float

    @classmethod
    def of(cls, references: Sequence[Reference], ids: Sequence[str], origin_ns: int, expected_ns: float) -> Self:
        """Build the observations from the reference transmissions that at least two of the receivers `ids` detected."""
        number = {name: index for index, name in enumerate(ids)}
        shared = [transmission for transmission in references if len(transmission.sent_ns.keys() & number.keys()) > 1]
        rows = [
            (
                index,
                number[name],
                transmission.time_ns - origin_ns,
                sent,
                transmission.flight_ns.get(name, 0.0),
                transmission.sigma_ns[name],
            )
            for index, transmission in enumerate(shared)
            for name, sent in transmission.sent_ns.items()
            if name in number
        ]
        reference, receiver, time_ns, sent_ns, flight_ns, sigma_ns = np.array(rows, np.float64).T
        indices = reference.astype(np.intp), receiver.astype(np.intp)
        return cls(*indices, time_ns, sent_ns, flight_ns, sigma_ns, len(ids), expected_ns)

    def centred(self, values: Floats, weights: Floats) -> Floats:
        """Subtract from each value the weighted mean over all receivers of the same reference transmission.

        This eliminates the unknown transmit time.
        """
        means = np.bincount(self.reference, weights * values) / np.bincount(self.reference, weights)
        centred: Floats = values - means[self.reference]
        return centred

    def normal_matrix(self, design: sparse.csr_array, weights: Floats) -> sparse.csr_array:
        """Return the normal matrix Aᵀ·W·A of the weighted least-squares clock fit.

        W holds the weights. A is `design` after the rows of each reference transmission have been centred on their
        weighted mean.
        """
        membership = sparse.csr_array((np.ones(len(weights)), (self.reference, np.arange(len(weights)))))
        weighted = sparse.diags_array(weights) @ design
        sums = membership @ weighted
        return sparse.csr_array(design.T @ weighted - sums.T @ sparse.diags_array(1 / (membership @ weights)) @ sums)

    def totals(self, values: Floats) -> Floats:
        """Sum per-observation values by receiver."""
        return np.bincount(self.receiver, values, self.receivers).astype(np.float64)

    def sigmas(self, residuals_ns: Floats, variance_ns2: Floats) -> Floats:
        """Return the absolute residuals, each divided by its standard deviation."""
        sigmas: Floats = np.abs(residuals_ns) / np.sqrt(variance_ns2[self.receiver] + self.sigma_ns**2)
        return sigmas

    def weighted(self, residuals_ns: Floats, variance_ns2: Floats) -> Scatter:
        """Return inverse-variance weights for the observations, with outliers down-weighted."""
        excess = np.maximum(self.sigmas(residuals_ns, variance_ns2) / _FULL_WEIGHT_SIGMAS, 1)
        return Scatter(variance_ns2, 1 / (variance_ns2[self.receiver] + self.sigma_ns**2) / excess**2)

    def rescattered(self, scatter: Scatter, residuals_ns: Floats, parameters: Floats) -> Scatter:
        """Re-estimate each receiver's timing variance, and the weights, from the residuals of a fit.

        `parameters` is the number of degrees of freedom that the fit used for each receiver.
        """
        variance_ns2, weights = scatter
        sigmas = self.sigmas(residuals_ns, variance_ns2)
        ordinary = sigmas < OUTLIER_SIGMAS
        # Each reference's own time takes one degree of freedom, from its rows in proportion to their weights.
        free = ordinary * (1 - weights / np.bincount(self.reference, weights)[self.reference])
        left = 1 - parameters / np.maximum(self.totals(free), np.maximum(parameters, 1))
        # A row with much stated noise says little about the rest.
        unstated = variance_ns2[self.receiver] / (variance_ns2[self.receiver] + self.sigma_ns**2)
        squares = self.totals(unstated * ordinary * np.minimum(sigmas, _FULL_WEIGHT_SIGMAS) ** 2)
        freedom = self.totals(unstated * free) * left
        better = rescaled(variance_ns2, squares, freedom, self.expected_ns**2, _SCATTER)
        # Without a floor, noiseless timestamps would drive the variance to zero.
        return self.weighted(residuals_ns, np.maximum(better, (self.expected_ns / _MOST_IMPROVEMENT) ** 2))
