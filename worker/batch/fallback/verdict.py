"""Failure counters that tell a faulty model version apart from bad jobs."""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

CANARY_WINDOW: Final = 100
CANARY_FAILURES: Final = 5
"""Number of failures among a canary model's last 100 batch items that triggers its rollback.

A failure counts only if the production model found a fix for the same item.
"""
PROVING_JOBS: Final = 10
"""Number of jobs that a canary must have answered in this process before it is run on production's jobs too.

A canary that crashes the process is found out only on its own jobs. It must not crash it again and again on others.
"""

MOSTLY: Final = 0.5
FAULTY_BATCHES: Final = 3
FAULTY_ITEMS: Final = 8
"""Thresholds at which repeated inference failures trigger a check of the production model.

The check starts when most items have failed in each of `FAULTY_BATCHES` consecutive batches, and at least
`FAULTY_ITEMS` items have failed in total.
"""


@dataclass(slots=True)
class CanaryWatch:
    """Sliding window of a canary's successes and failures, ignoring inputs on which both models fail."""

    _items: deque[bool] = field(default_factory=lambda: deque(maxlen=CANARY_WINDOW))

    def observe(self, items: int, failed: int) -> str | None:
        """Record how many items of a batch the canary model processed, and how many of them failed.

        Returns:
            The reason if the canary has failed, else None.
        """
        # Failures last, so that they stay in the window if the batch is larger.
        self._items.extend([False] * (items - failed) + [True] * failed)
        count = sum(self._items)
        if count < CANARY_FAILURES:
            return None
        return f"{count} of its last {len(self._items)} items failed where production did not"


@dataclass(slots=True)
class ProductionWatch:
    """Counts the consecutive batches in which the production model failed on most items.

    Attributes:
        evidence: the fault check's finding, once it has shown that the model caused the failures.
    """

    evidence: str | None = None
    _batches: int = 0
    _failed: int = 0

    def observe(self, items: int, failed: int) -> str | None:
        """Record how many items of a batch the production model processed, and how many of them failed.

        Returns:
            The reason if the version may be at fault, else None.
        """
        if not items:
            return None
        if failed <= MOSTLY * items:
            self._batches = self._failed = 0
            return None
        self._batches += 1
        self._failed += failed
        if self._batches < FAULTY_BATCHES or self._failed < FAULTY_ITEMS:
            return None
        return f"most items of {self._batches} batches in a row failed ({self._failed} items)"
