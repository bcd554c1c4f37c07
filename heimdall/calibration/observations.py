"""References as rows of a weighted fit, and what their residuals say about each receiver's scatter. Pure.

See docs/methods.md, "Clocks".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray
from scipy import sparse

from heimdall.calibration.references import Reference
from heimdall.calibration.variances import Floats, Prior, rescaled

Indices = NDArray[np.intp]
Mask = NDArray[np.bool_]

OUTLIER_SIGMAS: Final = 10.0
"""A residual beyond this says nothing about the scatter. Chosen so that the long tail of echoes still counts."""
_FULL_WEIGHT_SIGMAS: Final = 4.0
"""Beyond this, a row's weight falls with its squared residual. Normal noise is within it in all but 6 of 100,000."""
_SCATTER: Final = Prior(lower=4, higher=4)
"""Chosen so that a handful of references cannot overrule the expected scatter, and some dozens can."""
_MOST_IMPROVEMENT: Final = 1000.0
"""Of the scatter on what was expected: from the default of 100 ns to the 0.1 ns of UWB."""


class Scatter(NamedTuple):
    """The variance (R,) of each receiver's arrivals beyond their stated noise, and the weight of each row."""

    variance_ns2: Floats
    weights: Floats


@dataclass(frozen=True, slots=True)
class Observations:
    """One row for each receiver in each reference. The fields are those of `Reference`; times count from an origin.

    Attributes:
        expected_ns: the scatter to expect until the residuals show it.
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
        """The rows of these receivers, from the references that two of them heard."""
        number = {name: index for index, name in enumerate(ids)}
        shared = [one for one in references if len(one.sent_ns.keys() & number.keys()) > 1]
        rows = [
            (index, number[name], one.time_ns - origin_ns, sent, one.flight_ns.get(name, 0.0), one.sigma_ns[name])
            for index, one in enumerate(shared)
            for name, sent in one.sent_ns.items()
            if name in number
        ]
        reference, receiver, time_ns, sent_ns, flight_ns, sigma_ns = np.array(rows, np.float64).T
        indices = reference.astype(np.intp), receiver.astype(np.intp)
        return cls(*indices, time_ns, sent_ns, flight_ns, sigma_ns, len(ids), expected_ns)

    def centred(self, values: Floats, weights: Floats) -> Floats:
        """Values minus the weighted mean of their reference, which takes out its unknown time."""
        means = np.bincount(self.reference, weights * values) / np.bincount(self.reference, weights)
        centred: Floats = values - means[self.reference]
        return centred

    def normal_matrix(self, design: sparse.csr_array, weights: Floats) -> sparse.csr_array:
        """Aᵀ·W·A for the design matrix A of centred values."""
        membership = sparse.csr_array((np.ones(len(weights)), (self.reference, np.arange(len(weights)))))
        weighted = sparse.diags_array(weights) @ design
        sums = membership @ weighted
        return sparse.csr_array(design.T @ weighted - sums.T @ sparse.diags_array(1 / (membership @ weights)) @ sums)

    def totals(self, values: Floats) -> Floats:
        """The sum over each receiver's rows."""
        return np.bincount(self.receiver, values, self.receivers).astype(np.float64)

    def sigmas(self, residuals_ns: Floats, variance_ns2: Floats) -> Floats:
        """Each residual in standard deviations of its row."""
        sigmas: Floats = np.abs(residuals_ns) / np.sqrt(variance_ns2[self.receiver] + self.sigma_ns**2)
        return sigmas

    def weighted(self, residuals_ns: Floats, variance_ns2: Floats) -> Scatter:
        """The weights for these variances, less for outliers."""
        excess = np.maximum(self.sigmas(residuals_ns, variance_ns2) / _FULL_WEIGHT_SIGMAS, 1)
        return Scatter(variance_ns2, 1 / (variance_ns2[self.receiver] + self.sigma_ns**2) / excess**2)

    def rescattered(self, scatter: Scatter, residuals_ns: Floats, parameters: Floats) -> Scatter:
        """A better estimate of the scatter, after a fit that spent so many degrees of freedom on each receiver."""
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
        # Exact stamps would shrink it without end.
        return self.weighted(residuals_ns, np.maximum(better, (self.expected_ns / _MOST_IMPROVEMENT) ** 2))
