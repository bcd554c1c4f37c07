"""Confidence intervals for evaluation metrics, which reflect the limited number of test scenes."""

import math
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy.stats import binomtest

LEVEL: Final = 0.95
RESAMPLES: Final = 1_000
SEED: Final = 2025
"""Random seed of the bootstrap. It is fixed so that reports are reproducible."""

Rows = NDArray[np.intp]


@dataclass(frozen=True, slots=True)
class Estimate:
    """A metric with its 95 % confidence interval. The bounds are NaN if there is no interval."""

    value: float
    low: float = math.nan
    high: float = math.nan


def wilson(successes: int, n: int) -> tuple[float, float]:
    """Return the Wilson score interval for a proportion of independent trials (Wilson, JASA 22, 1927).

    Raises:
        ValueError: n is below 1.
    """
    if n < 1:
        raise ValueError("an interval needs one scene or more")
    interval = binomtest(successes, n).proportion_ci(LEVEL, method="wilson")
    return float(interval.low), float(interval.high)


class Resamples:
    """Bootstrap samples, drawn with replacement, and with whole blocks of related test cases (scenes) at a time.

    Scenes of one block (a place, a drive) are similar, so drawing them one by one would overestimate the
    information in them (Efron and Tibshirani, An Introduction to the Bootstrap, 1993, section 8.6).

    Each iteration draws the same samples again, because keeping them would take 8 kB per scene.

    Args:
        blocks: the block of each scene.
    """

    def __init__(self, blocks: Sequence[Hashable]) -> None:
        numbers = {block: number for number, block in enumerate(dict.fromkeys(blocks))}
        number_of = np.array([numbers[block] for block in blocks])
        self._by_block = np.argsort(number_of, kind="stable")
        self._sizes = np.bincount(number_of)

    def __bool__(self) -> bool:
        """Whether the samples can differ. Those of a single block give no interval."""
        return self._sizes.size > 1

    def __iter__(self) -> Iterator[Rows]:
        """Yield the indices of each sample's scenes. Their number varies, because blocks differ in size."""
        rng, ends = np.random.default_rng(SEED), np.cumsum(self._sizes)
        for _ in range(RESAMPLES):
            drawn = rng.integers(0, self._sizes.size, self._sizes.size)
            sizes = self._sizes[drawn]
            # Each drawn block moves from its place in `_by_block` to its place in the sample.
            shifts = ends[drawn] - np.cumsum(sizes)
            yield self._by_block[np.arange(sizes.sum()) + np.repeat(shifts, sizes)]


def bootstrap(figure: Callable[[Rows], float], samples: Resamples) -> tuple[float, float]:
    """Return the percentile confidence interval of a metric over bootstrap samples."""
    tail = (1 - LEVEL) / 2
    low, high = np.quantile([figure(rows) for rows in samples], [tail, 1 - tail])
    return float(low), float(high)


def bootstrapped(values: NDArray[np.float64], samples: Resamples, quantile: float | None) -> Estimate:
    """Return a quantile of the values, or their mean for None. It has an interval if there are several blocks."""

    def figure(rows: Rows | slice) -> float:
        chosen = values[rows]
        return float(np.mean(chosen) if quantile is None else np.quantile(chosen, quantile))

    return Estimate(figure(slice(None)), *(bootstrap(figure, samples) if samples else ()))
