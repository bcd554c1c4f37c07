"""Run a step once for several signals of the same shape, because most of a small step's time is numpy's overhead.

Such a step takes and returns arrays whose first axis is the signal. No signal's result depends on another.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from itertools import batched
from typing import Final, NamedTuple

import numpy as np

CACHED_VALUES: Final = 1 << 17
"""Number of complex values that a step works on at a time. They take 1 MiB, which fits into the CPU cache."""


def in_stacks[Item, Result](
    step: Callable[[Sequence[Item]], Sequence[Result]],
    items: Sequence[Item],
    shape: Callable[[Item], Hashable],
    size: Callable[[Item], int] = lambda _: 1,
) -> list[Result]:
    """Apply `step` to stacks of items with the same `shape`, and return the results in the order of the items."""
    if len(items) == 1:
        return list(step(items))
    alike: dict[Hashable, list[int]] = defaultdict(list)
    for index, item in enumerate(items):
        alike[shape(item)].append(index)
    results: dict[int, Result] = {}
    for indices in alike.values():
        for stack in batched(indices, max(1, CACHED_VALUES // size(items[indices[0]])), strict=False):
            results.update(zip(stack, step([items[index] for index in stack]), strict=True))
    return [results[index] for index in range(len(items))]


def stacked[Arrays: NamedTuple](signals: Sequence[Arrays]) -> Arrays:
    """Join the arrays of several signals, field by field, along a new first axis."""
    return signals[0]._make(map(np.array, zip(*signals, strict=True)))


def unstacked[Arrays: NamedTuple](stack: Arrays) -> list[Arrays]:
    """Return views of each signal's arrays."""
    return [stack._make(fields) for fields in zip(*stack, strict=True)]
