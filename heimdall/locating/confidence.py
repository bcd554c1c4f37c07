"""The `confidence` of a fix whose model states none: the probability of lying within a fixed radius."""

import math
from typing import Final

from numpy.polynomial.legendre import leggauss

CONFIDENCE_RADIUS_M: Final = 1000.0
_QUADRATURE: Final = [
    (math.cos((node + 1) * math.pi / 4) ** 2, float(weight) / 2) for node, weight in zip(*leggauss(12), strict=True)
]
"""cos² of angles in a quadrant, with their weights. Gauss's nodes crowd at the ends, as a thin ellipse needs."""


def default_confidence(sigma_major_m: float, sigma_minor_m: float) -> float:
    """The probability that a normal error with these principal axes is at most `CONFIDENCE_RADIUS_M`, ± 0.005.

    In polar coordinates of the whitened error, it is 1 minus the mean over φ of exp(-R² / 2(a² cos² φ + b² sin² φ)).
    """
    minor = sigma_minor_m * sigma_minor_m
    excess, exponent = sigma_major_m * sigma_major_m - minor, -CONFIDENCE_RADIUS_M * CONFIDENCE_RADIUS_M / 2
    outside = 0.0
    for cos2, weight in _QUADRATURE:
        outside += weight * math.exp(exponent / (minor + excess * cos2))
    return round(1e4 * (1 - outside)) / 1e4
