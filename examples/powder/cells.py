"""Split power measurements into cross-validation folds by map grid cell.

Neighbouring measurements are nearly identical, so whole cells are held out to prevent leakage. With 150 m cells, the
median distance from a held-out measurement to the nearest training measurement is about 40 m. This is realistic: a new
measurement would be about as far from the training data.
"""

from typing import Final

import numpy as np
import numpy.typing as npt

from examples.powder.survey import Array

Rows = npt.NDArray[np.intp]

CELL_M: Final = 150.0
COARSE_CELL_M: Final = 300.0
FOLDS: Final = 5


def cells_of(east_north_m: Array, size_m: float, offset_m: Array) -> Rows:
    """Return the index of the grid cell that contains each position.

    Args:
        east_north_m: positions (n, 2).
        size_m: side of a cell.
        offset_m: offset of the grid, east and north (2,).

    Returns:
        Cell numbers from 0, ordered by place (n,).
    """
    squares = np.floor((east_north_m + offset_m) / size_m).astype(np.int64)
    return np.asarray(np.unique(squares, axis=0, return_inverse=True)[1].ravel(), np.intp)


def folds_of(east_north_m: Array, size_m: float, rng: np.random.Generator) -> Rows:
    """Assign positions to `FOLDS` folds of about equal size.

    The area is divided by a randomly offset grid, and all positions in one cell go to the same fold.

    Args:
        east_north_m: positions (n, 2).
        size_m: side of a cell.
        rng: random generator for the offset and the order.

    Returns:
        Fold of each position, 0 … FOLDS - 1 (n,).
    """
    cell = cells_of(east_north_m, size_m, rng.uniform(0.0, size_m, 2))
    samples = np.bincount(cell)
    fold_of_cell = np.zeros(samples.size, np.intp)
    load = np.zeros(FOLDS)
    for index in rng.permutation(samples.size):
        fold_of_cell[index] = np.argmin(load)
        load[fold_of_cell[index]] += samples[index]
    return np.asarray(fold_of_cell[cell])
