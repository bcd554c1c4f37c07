"""Fit a position and a time of transmission to a handful of ranges, by least squares.

This small fit serves checks and diagnoses. Fixes come from the model, and their alternatives from `range_fit`. It is
linear, so a caller that starts far from the best position repeats it (Gauss-Newton).
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

Floats = NDArray[np.float64]


class Refit(NamedTuple):
    """How far the position moves, and the residuals that remain, in sigmas."""

    shift: Floats
    residuals: Floats


def refit(towards: ArrayLike, errors: ArrayLike, sigmas: ArrayLike = 1.0, damping: float = 0.0) -> Refit:
    """Explain the errors of ranges by another position and another time of transmission, to first order.

    Args:
        towards: the unit vectors from the position to the receivers, of shape (receivers, axes).
        errors: measured minus expected ranges, of shape (receivers,), or (receivers, cases) for several fits at once.
        sigmas: the standard deviation of each range.
        damping: the inverse sigma of a prior that keeps the position where it is.
    """
    towards, weights = np.asarray(towards), 1 / np.asarray(sigmas)
    count, axes = towards.shape
    slopes = np.ones((axes + 1, count))
    slopes[:axes] = -towards.T
    slopes, misfits = (slopes * weights).T, (np.transpose(errors) * weights).T
    rows, targets = slopes, misfits
    if damping:
        rows = np.concatenate([slopes, damping * np.eye(axes, axes + 1)])
        targets = np.concatenate([misfits, np.zeros((axes, *misfits.shape[1:]))])
    solution = np.linalg.lstsq(rows, targets)[0]
    return Refit(solution[:axes], misfits - slopes @ solution)
