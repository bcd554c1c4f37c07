"""Score fixes against true positions: pure functions of arrays, one row per scene.

A fix is a Gaussian: position and covariance. With e the offset of the truth from the fix (east, north) and S the
covariance, the squared Mahalanobis distance d² = eᵀ S⁻¹ e of a calibrated fix is chi-square with two degrees of
freedom, so P(d² ≤ x) = 1 - exp(-x/2).
"""

from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]

CONFIDENCES: Final = (0.39, 0.5, 0.9, 0.95)
"""Confidence levels at which ellipse coverage is measured. 0.39 = 1 - exp(-1/2) is the one-sigma ellipse."""


@dataclass(frozen=True)
class Scores:
    """Scores of n fixes.

    Attributes:
        offset_m: truth minus fix, east and north (n, 2).
        covariance_m2: covariances of the fixes, positive definite (n, 2, 2).
    """

    offset_m: Array
    covariance_m2: Array

    @cached_property
    def error_m(self) -> Array:
        """The distance from each fix to the true position."""
        return np.asarray(np.hypot(self.offset_m[:, 0], self.offset_m[:, 1]))

    @cached_property
    def squared(self) -> Array:
        """The squared Mahalanobis distance from each fix to the true position."""
        whitened = np.linalg.solve(self.covariance_m2, self.offset_m[..., np.newaxis])[..., 0]
        return np.asarray((self.offset_m * whitened).sum(axis=1))

    @cached_property
    def pit(self) -> Array:
        """The probability integral transform of each error. It is uniform on [0, 1] if the ellipses are calibrated."""
        return np.asarray(-np.expm1(-self.squared / 2))

    @cached_property
    def nll(self) -> Array:
        """The negative log-likelihood of each true position, in nats, for a density per m²."""
        return np.asarray(np.log(2 * np.pi) + np.log(np.linalg.det(self.covariance_m2)) / 2 + self.squared / 2)

    def covered(self, confidence: float) -> NDArray[np.bool_]:
        """Return whether each fix's ellipse at the given confidence level contains the true position."""
        return np.asarray(self.squared <= -2 * np.log1p(-confidence))


def pit_distance(pit: Array) -> float:
    """Return the Kolmogorov-Smirnov distance, from 0 to 1, between PIT values and the uniform distribution."""
    ordered, n = np.sort(pit), pit.size
    steps = np.arange(n + 1) / n
    return float(max(np.max(steps[1:] - ordered), np.max(ordered - steps[:-1])))
