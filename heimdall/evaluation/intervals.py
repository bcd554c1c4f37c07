"""Confidence intervals for evaluation metrics, which reflect the limited number of test scenes."""

import math
from collections.abc import Callable, Hashable, Sequence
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


def resampled_blocks(blocks: Sequence[Hashable]) -> list[Rows]:
    """Draw bootstrap samples with replacement, taking whole blocks of related test cases (scenes) at a time.

    Scenes of one block (a place, a drive) are similar, so drawing them one by one would overestimate the
    information in them (Efron and Tibshirani, An Introduction to the Bootstrap, 1993, section 8.6).

    Args:
        blocks: the block of each scene.

    Returns:
        Indices of scenes, one array per sample; the lengths vary, because blocks differ in size.
    """
    numbers = {block: number for number, block in enumerate(dict.fromkeys(blocks))}
    number_of = np.array([numbers[block] for block in blocks])
    members = np.split(np.argsort(number_of, kind="stable"), np.cumsum(np.bincount(number_of))[:-1])
    rng = np.random.default_rng(SEED)
    draws = rng.integers(0, len(members), (RESAMPLES, len(members)))
    if len(members) == len(blocks):  # Each scene is its own block, with its own number.
        return list(draws)
    return [np.concatenate([members[index] for index in draw]) for draw in draws]


def bootstrap(figure: Callable[[Rows], float], samples: Sequence[Rows]) -> tuple[float, float]:
    """Return the percentile confidence interval of a metric over bootstrap samples."""
    tail = (1 - LEVEL) / 2
    low, high = np.quantile([figure(rows) for rows in samples], [tail, 1 - tail])
    return float(low), float(high)


def bootstrapped(values: NDArray[np.float64], samples: Sequence[Rows], quantile: float | None) -> Estimate:
    """Return a quantile of the values, or their mean for None. It has an interval if there are bootstrap samples."""

    def figure(rows: Rows | slice) -> float:
        chosen = values[rows]
        return float(np.mean(chosen) if quantile is None else np.quantile(chosen, quantile))

    return Estimate(figure(slice(None)), *(bootstrap(figure, samples) if samples else ()))
