"""Error ellipses of a position, from the covariance of its horizontal error.

The axes of every covariance are (east, north), in square metres. Two angles describe the major axis: `azimuth_deg`,
clockwise from true north in [0, 180), and `theta_deg`, counter-clockwise from east in (-90, 90]. Both describe the same
line: azimuth = (90° - theta) mod 180°. A circle has no major axis; by convention its azimuth is 0 and its theta 90.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from schemas.job import MAX_CONFIDENCE

# Rounding can give a singular matrix 1 - correlation² of up to 3.5 epsilon, so values below 4 epsilon count as
# singular.
_ROUNDING = 4 * float(np.finfo(np.float64).eps)


class ErrorEllipse(NamedTuple):
    """The region that contains the true position with probability `confidence`."""

    semi_major_m: float
    semi_minor_m: float
    azimuth_deg: float
    confidence: float

    @property
    def area_m2(self) -> float:
        """Area in the tangent plane, in square metres."""
        return math.pi * self.semi_major_m * self.semi_minor_m


@dataclass(frozen=True, slots=True)
class PrincipalAxes:
    """Principal axes of a batch of covariances at 1 sigma, each array float64 of shape (B,)."""

    sigma_major_m: NDArray[np.float64]
    sigma_minor_m: NDArray[np.float64]
    azimuth_deg: NDArray[np.float64]
    theta_deg: NDArray[np.float64]


def chi_square_scale(confidence: ArrayLike) -> NDArray[np.float64]:
    """Factor k from the 1-sigma axes to the axes of the ellipse for a confidence.

    In two dimensions, the squared Mahalanobis distance follows a chi-square distribution with two degrees of freedom.
    Its quantile has the closed form k² = -2 ln(1 - p). One sigma (k = 1) covers 39.35 %, not 68 %.

    Args:
        confidence: probabilities in (0, 0.999], any shape.

    Returns:
        float64 of the same shape.

    Raises:
        ValueError: a confidence is not in (0, 0.999].
    """
    probability = np.asarray(confidence, dtype=np.float64)
    if not np.all((probability > 0) & (probability <= MAX_CONFIDENCE)):
        raise ValueError(f"confidence must lie in (0, {MAX_CONFIDENCE}]")
    return np.asarray(np.sqrt(-2 * np.log1p(-probability)))


def is_positive_definite(covariance_m2: ArrayLike) -> NDArray[np.bool_]:
    """Whether covariances are finite, symmetric and positive definite, and thus describe an ellipse.

    A matrix whose correlation is ±1 within the precision of float64 counts as singular.

    Args:
        covariance_m2: (B, 2, 2).

    Returns:
        bool of shape (B,).
    """
    covariance = np.asarray(covariance_m2, dtype=np.float64)
    ee, en, ne, nn = covariance.reshape(-1, 4).T
    with np.errstate(all="ignore"):
        asymmetry = np.abs(en - ne) / (np.sqrt(ee) * np.sqrt(nn))
        uncorrelated = 1 - (ne / ee) * (ne / nn)
        finite = np.isfinite(covariance).all(axis=(1, 2))
        return np.asarray(finite & (ee > 0) & (nn > 0) & (asymmetry <= _ROUNDING) & (uncorrelated > _ROUNDING))


def principal_axes(covariance_m2: ArrayLike) -> PrincipalAxes:
    """Decompose covariances in closed form (eigenvalues of a symmetric 2 x 2 matrix).

    The smaller eigenvalue is computed as determinant / larger eigenvalue, because the usual trace - larger suffers from
    cancellation. Dividing first avoids overflow and underflow.

    Args:
        covariance_m2: (B, 2, 2), m², positive definite; of the off-diagonal elements, only the lower one is used.

    Returns:
        1-sigma semi-axes in metres and both angles of the major axis, each (B,).
    """
    ee, _, en, nn = np.asarray(covariance_m2, dtype=np.float64).reshape(-1, 4).T
    half_difference = ee / 2 - nn / 2
    larger = ee / 2 + nn / 2 + np.hypot(half_difference, en)
    smaller = np.minimum(np.maximum((ee / larger) * nn - (en / larger) * en, 0), larger)
    theta_deg = _theta_deg(half_difference, en)
    return PrincipalAxes(np.sqrt(larger), np.sqrt(smaller), np.mod(90 - theta_deg, 180), theta_deg)


def sigma_areas_m2(covariances_m2: Sequence[ArrayLike]) -> list[float]:
    """Area of the 1-sigma ellipse of each covariance, in square metres: π √det.

    Args:
        covariances_m2: B of (2, 2), m², positive definite.

    Returns:
        B areas.
    """
    ee, en, ne, nn = np.asarray(covariances_m2, dtype=np.float64).reshape(-1, 4).T
    areas_m2: list[float] = (math.pi * np.sqrt(np.maximum(ee * nn - en * ne, 0.0))).tolist()
    return areas_m2


def _theta_deg(half_difference: NDArray[np.float64], en: NDArray[np.float64]) -> NDArray[np.float64]:
    """Angle of the major axis from east, (B,) in (-90, 90]: tan 2θ = 2 en / (ee - nn)."""
    theta_deg = np.degrees(np.arctan2(en, half_difference)) / 2
    circle = (half_difference == 0) & (en == 0)
    # arctan2 returns -180° for -0.0 and for a tiny negative covariance; as an axis, this is also +90°.
    upright = circle | (theta_deg <= -90)  # noqa: PLR2004 - a right angle
    return np.where(upright, 90.0, theta_deg + 0.0)


def error_ellipses(axes: PrincipalAxes, confidences: Sequence[Sequence[float]]) -> list[list[ErrorEllipse]]:
    """Error ellipses of each fix at its own confidences, in the given order.

    Args:
        axes: 1-sigma axes of B fixes.
        confidences: B lists of probabilities in (0, 0.999].

    Returns:
        B lists, parallel to `confidences`.

    Raises:
        ValueError: a confidence is not in (0, 0.999], or the number of lists is not B.
    """
    rows = zip(axes.sigma_major_m.tolist(), axes.sigma_minor_m.tolist(), axes.azimuth_deg.tolist(), strict=True)
    return [
        [ErrorEllipse(major * (k := _scale(p)), minor * k, azimuth, float(p)) for p in requested]
        for (major, minor, azimuth), requested in zip(rows, confidences, strict=True)
    ]


@lru_cache(maxsize=256)
def _scale(confidence: float) -> float:
    return float(chi_square_scale(confidence))
