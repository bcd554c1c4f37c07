"""Measurements for the checks of a fix, in addition to the graph's inputs. Pure.

They are tensors with a row per item, like the inputs. So they stay with an item in its batch, and with its raw output
in the cache, where the IQ is no longer available.
"""

from collections.abc import Mapping
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.dsp.signal_statistics import job_statistics
from heimdall.model.contract.document import ModelContract
from heimdall.model.familiarity import Familiarity
from heimdall.model.items import ItemGroup

HEARD: Final = "heimdall.heard"
"""(B, R): 1 if a receiver hears the transmission. Without times of arrival, 1 for every receiver that is not known to
have no signal."""
UNFAMILIARITY: Final = "heimdall.unfamiliarity"
"""(B, 1): squared Mahalanobis distance of a job's statistics from the training data's."""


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
