"""Error ellipses of a position, from the covariance of its horizontal error.

The axes of every covariance are (east, north), in square metres. Two angles describe the major axis: `azimuth_deg`,
clockwise from true north in [0, 180), and `theta_deg`, counter-clockwise from east in (-90, 90]. Both describe the same
line: azimuth = (90° - theta) mod 180°. A circle has no major axis; by convention its azimuth is 0 and its theta 90.

This module uses Python floats. A covariance has only three distinct values, so numpy's call overhead would dominate.
"""

import math
import sys
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.wire.job import MAX_CONFIDENCE

Covariance = tuple[tuple[float, float], tuple[float, float]]
"""A 2 x 2 east-north covariance matrix in square metres: ((ee, en), (ne, nn))."""

# Rounding can give a singular matrix 1 - correlation² of up to 3.5 epsilon, so values below 4 epsilon count as
# singular.
_ROUNDING = 4 * sys.float_info.epsilon
_SMALLEST = sys.float_info.min
_RIGHT_ANGLE_DEG = 90.0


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


class PrincipalAxes(NamedTuple):
    """Principal axes of a covariance at 1 sigma."""

    sigma_major_m: float
    sigma_minor_m: float
    azimuth_deg: float
    theta_deg: float


def chi_square_scale(confidence: ArrayLike) -> NDArray[np.float64]:
    """Return the factor k that scales a one-sigma ellipse to the given confidence level.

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


def is_positive_definite(covariance_m2: Covariance) -> bool:
    """Return whether a covariance is finite, symmetric and positive definite, and thus describes an ellipse.

    A matrix counts as singular if its correlation is ±1 within the precision of float64, or if a variance is subnormal.
    """
    (ee, en), (ne, nn) = covariance_m2
    return (
        _SMALLEST <= ee < math.inf
        and _SMALLEST <= nn < math.inf
        and abs(en - ne) <= _ROUNDING * math.sqrt(ee) * math.sqrt(nn)
        and 1 - (ne / ee) * (ne / nn) > _ROUNDING
    )


def principal_axes(covariance_m2: Covariance) -> PrincipalAxes:
    """Decompose a covariance in closed form (eigenvalues of a symmetric 2 x 2 matrix).

    The smaller eigenvalue is computed as determinant / larger eigenvalue, because the usual trace - larger suffers from
    cancellation. Dividing first avoids overflow and underflow.

    Args:
        covariance_m2: positive definite; of the off-diagonal elements, only the lower one is used.

    Returns:
        1-sigma semi-axes in metres, and both angles of the major axis.
    """
    (ee, _), (en, nn) = covariance_m2
    half_difference = ee / 2 - nn / 2
    larger = ee / 2 + nn / 2 + math.hypot(half_difference, en)
    smaller = min(max((ee / larger) * nn - (en / larger) * en, 0.0), larger)
    theta_deg = math.degrees(math.atan2(en, half_difference)) / 2 + 0.0  # tan 2θ = 2 en / (ee - nn); never -0.0.
    # atan2 returns -180° for -0.0 and for a tiny negative covariance; as an axis, this is also +90°.
    if theta_deg <= -_RIGHT_ANGLE_DEG or half_difference == en == 0:
        theta_deg = _RIGHT_ANGLE_DEG
    return PrincipalAxes(math.sqrt(larger), math.sqrt(smaller), (_RIGHT_ANGLE_DEG - theta_deg) % 180, theta_deg)


def sigma_area_m2(covariance_m2: Covariance) -> float:
    """Return the area of the one-sigma ellipse of a positive definite covariance, which is π √det."""
    (ee, en), (ne, nn) = covariance_m2
    return math.pi * math.sqrt(max(ee * nn - en * ne, 0.0))


def error_ellipses(axes: PrincipalAxes, confidences: Sequence[float]) -> list[ErrorEllipse]:
    """Return a fix's error ellipse for each confidence level, in the given order.

    Args:
        axes: 1-sigma axes of the fix.
        confidences: probabilities in (0, 0.999].

    Raises:
        ValueError: a confidence is not in (0, 0.999].
    """
    major_m, minor_m, azimuth_deg, _ = axes
    return [ErrorEllipse(major_m * (k := _scale(p)), minor_m * k, azimuth_deg, p) for p in confidences]


@lru_cache(maxsize=256)
def _scale(confidence: float) -> float:
    return float(chi_square_scale(confidence))


def ellipse_members(ellipse: ErrorEllipse) -> dict[str, float]:
    """Convert an ellipse to a dictionary with the fields of `heimdall.wire.result.Ellipse`."""
    return {
        "semi_major_m": ellipse.semi_major_m,
        "semi_minor_m": ellipse.semi_minor_m,
        "azimuth_deg": ellipse.azimuth_deg,
        "confidence": ellipse.confidence,
        "area_m2": ellipse.area_m2,
    }
