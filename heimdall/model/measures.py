"""Measurements for the checks of a fix, in addition to the graph's inputs. Pure.

They are tensors with a row per item, like the inputs. So they stay with an item in its batch, and with its raw output
in the cache, where the IQ is no longer available.
"""

from collections.abc import Mapping
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.signal_statistics import CURRENT, STATISTICS, job_statistics
from heimdall.model.contract.checks import Check, Statistics
from heimdall.model.contract.document import ModelContract
from heimdall.model.seating import ItemGroup

HEARD: Final = "heimdall.heard"
"""(B, R): 1 if a receiver hears the transmission. Without times of arrival, 1 for every receiver that is not known to
have no signal."""
UNFAMILIARITY: Final = "heimdall.unfamiliarity"
"""(B, 1): squared Mahalanobis distance of a job's statistics from the training data's."""
SHRINKAGE: Final = 0.02
"""Shrinkage of correlations towards 0, because those estimated from few jobs are mostly chance."""
_DIGITS: Final = 6

Floats = NDArray[np.float64]


class Measures:
    """Measures what a contract's checks need.

    Args:
        contract: the model's.
    """

    def __init__(self, contract: ModelContract) -> None:
        self._contract = contract
        statistics = next((check.statistics for check in contract.checks if check.statistics), None)
        self._familiarity = None if statistics is None else Familiarity(statistics)

    @property
    def names(self) -> tuple[str, ...]:
        """Names of the tensors."""
        if not self._contract.checks:
            return ()
        return (HEARD,) if self._familiarity is None else (HEARD, UNFAMILIARITY)

    def allocate(self, n_items: int) -> dict[str, NDArray[np.generic]]:
        """Allocate the tensors for n items."""
        shapes = {HEARD: (n_items, self._contract.capacity), UNFAMILIARITY: (n_items, 1)}
        return {name: np.zeros(shapes[name], np.float32) for name in self.names}

    def fill(
        self,
        tensors: Mapping[str, NDArray[np.generic]],
        first: int,
        alike: ItemGroup,
        heard: list[NDArray[np.float64]] | None,
    ) -> None:
        """Measure items into the rows from `first` on.

        Args:
            tensors: of the run.
            first: row of the first item.
            alike: the items.
            heard: per item, which of its seated receivers hear the transmission; None = not measured.
        """
        if not self.names:
            return
        for row, samples in enumerate(alike.samples, first):
            tensors[HEARD][row, alike.rows] = 1.0 if heard is None else heard[row - first]
            item = alike.items[row - first]
            if item.seats.silent:
                tensors[HEARD][row, alike.silent_rows(item)] = 0.0
            if self._familiarity is not None:
                tensors[UNFAMILIARITY][row] = self._familiarity(job_statistics(samples))


class Familiarity:
    """Measures the distance of jobs from the training data.

    Args:
        statistics: of the training data's jobs.
    """

    def __init__(self, statistics: Statistics) -> None:
        self._chosen = [STATISTICS.index(name) for name in statistics.names]
        self._mean = np.array(statistics.mean)
        self._precision = np.array(statistics.precision)

    def __call__(self, values: Floats) -> float:
        """Squared Mahalanobis distance of a job's statistics, (len(STATISTICS),) in their order."""
        off = values[self._chosen] - self._mean
        return float(off @ self._precision @ off)


def fit(trained: Floats, held_out: Floats, false_alarm: float) -> Check:
    """Fit the check `unfamiliar` to the statistics of jobs.

    Args:
        trained: statistics of jobs like the training data (n, len(STATISTICS)).
        held_out: of other such jobs (m, len(STATISTICS)), for the threshold; a χ² quantile would be far off.
        false_alarm: share of such jobs that may be flagged.

    Raises:
        ValueError: there are too few jobs for the statistics or the threshold.
    """
    if len(trained) <= 2 * len(CURRENT) or len(held_out) * false_alarm < 1:
        raise ValueError(
            f"{len(trained)} jobs for the statistics and {len(held_out)} for the threshold are too few: "
            f"over {2 * len(CURRENT)}, and at least {np.ceil(1 / false_alarm):.0f}"
        )
    spread = dict(zip(STATISTICS, trained.std(axis=0), strict=True))
    names = [name for name in CURRENT if spread[name] > 0]
    chosen = [STATISTICS.index(name) for name in names]
    covariance = np.cov(trained[:, chosen].T)
    shrunk = (1 - SHRINKAGE) * covariance + SHRINKAGE * np.diag(np.diag(covariance))
    statistics = Statistics(
        names=names,
        mean=_rounded(trained[:, chosen].mean(axis=0)),
        precision=[_rounded(row) for row in _inverse(shrunk)],
    )
    distances = np.array([Familiarity(statistics)(row) for row in held_out])
    above = float(np.quantile(distances, 1 - false_alarm))
    return Check(flag="unfamiliar", statistics=statistics, above=round(above, 3), false_alarm=false_alarm)


def _inverse(covariance: Floats) -> Floats:
    inverse = np.linalg.inv(covariance)
    return np.asarray((inverse + inverse.T) / 2, dtype=np.float64)


def _rounded(row: Floats) -> list[float]:
    return [float(f"{value:.{_DIGITS}g}") for value in row]
