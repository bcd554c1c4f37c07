"""Compute a fix's default `confidence`: the probability that its error is within a fixed radius."""

from typing import Final

import numpy as np
from numpy.polynomial.legendre import leggauss
from numpy.typing import ArrayLike, NDArray

CONFIDENCE_RADIUS_M: Final = 1000.0
_NODES, _WEIGHTS = leggauss(12)  # They crowd at the ends of the quadrant, as a thin ellipse needs.
_ANGLES: Final = (_NODES + 1) * np.pi / 4
_MIX: Final = np.array([np.cos(_ANGLES), np.sin(_ANGLES)]) ** 2 * (-2 / CONFIDENCE_RADIUS_M**2)
_SMALLEST_M: Final = 1e-3


def default_confidences(sigmas_m: ArrayLike) -> NDArray[np.float64]:
    """Return the probability (± 0.005) that a 2-D Gaussian error is within the radius R = `CONFIDENCE_RADIUS_M`.

    `sigmas_m` holds the standard deviations a and b along the principal axes, with shape (…, 2).

    In polar coordinates of the whitened error, the probability is 1 minus the mean over φ of
    exp(-R² / 2(a² cos² φ + b² sin² φ)).
    """
    outside = np.exp(1 / (np.square(np.maximum(sigmas_m, _SMALLEST_M)) @ _MIX)) @ _WEIGHTS / 2
    return np.asarray(np.rint(1e4 * (1 - outside)) / 1e4)


def default_confidence(sigma_major_m: float, sigma_minor_m: float) -> float:
    """Return the probability that the error of one fix is within `CONFIDENCE_RADIUS_M`."""
    return float(default_confidences((sigma_major_m, sigma_minor_m)))
