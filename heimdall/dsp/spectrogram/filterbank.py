"""Weighted sums of power over the bins of many filters, each of which covers only a few bins."""

from typing import Final

import numpy as np
import numpy.typing as npt

_TOGETHER: Final = 16
"""Filters per product. With 8, the calls cost more than they save; with 32, the products contain more zeros."""


class Filterbank:
    """A filterbank in which neighbouring filters cover neighbouring bins.

    Nearly all weights are zero. A few filters at a time are therefore applied as a small dense product over the bins
    they cover. A single product over all bins takes four times as long for 128 filters of 512 bins.

    The products have the same shape for every signal, so the result for one signal does not depend on the others, down
    to the last bit.

    Args:
        weights: float32 (n_filters, bins).
    """

    __slots__ = ("_products",)

    def __init__(self, weights: npt.NDArray[np.float32]) -> None:
        self._products = []
        for first in range(0, len(weights), _TOGETHER):
            filters = slice(first, first + _TOGETHER)
            held = _span(weights[filters])
            self._products.append((held, filters, np.ascontiguousarray(weights[filters, held].T)))

    def __call__(self, power: npt.NDArray[np.float32], out: npt.NDArray[np.float32]) -> None:
        """Apply the filters to each frame.

        Args:
            power: float32 (…, frames, bins).
            out: float32 (…, frames, n_filters), overwritten with the result.
        """
        for held, filters, weights in self._products:
            np.matmul(power[..., held], weights, out=out[..., filters])


def _span(weights: npt.NDArray[np.float32]) -> slice:
    """The bins covered by any of the filters. Empty if scaling has reduced all weights to zero."""
    bins = np.flatnonzero(weights.any(axis=0))
    return slice(int(bins[0]), int(bins[-1]) + 1) if bins.size else slice(0)
