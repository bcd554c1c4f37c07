"""Number the pairs of receivers, so that each is computed once."""

from functools import lru_cache
from typing import NamedTuple

import numpy as np

from heimdall.numerics.arrival.searching.measurement.cells import Indices


class Pairs(NamedTuple):
    """The P pairs of H receivers. Those of the reference come first.

    Attributes:
        first: the lower row of each pair (P,).
        second: its higher row (P,).
        number: the number of the pair of two rows (H, H), and 0 on the diagonal.
    """

    first: Indices
    second: Indices
    number: Indices


@lru_cache(maxsize=64)
def pairs_of(receivers: int) -> Pairs:
    """Return the pairs of so many receivers. Do not modify the arrays."""
    first, second = np.triu_indices(receivers, 1)
    number = np.zeros((receivers, receivers), np.intp)
    number[first, second] = number[second, first] = np.arange(len(first))
    return Pairs(first, second, number)
