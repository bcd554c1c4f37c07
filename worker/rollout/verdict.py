"""Decide from failure counts whether a version is at fault and not the jobs. Pure."""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

CANARY_WINDOW: Final = 100
CANARY_FAILURES: Final = 5
"""A canary is rolled back if this many of its last 100 items failed, while production could locate them."""

MOSTLY: Final = 0.5
FAULTY_BATCHES: Final = 3
FAULTY_ITEMS: Final = 8
"""Production is checked if most items failed in this many batches in a row, and at least this many items in all."""


@dataclass(slots=True)
class CanaryWatch:
    """The last items of a canary. Only items that production could locate count as failures, not bad inputs."""

    _items: deque[bool] = field(default_factory=lambda: deque(maxlen=CANARY_WINDOW))

    def observe(self, items: int, failed: int) -> str | None:
        """Record the items of a batch.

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
    """Counts consecutive production batches in which most items failed.

    Attributes:
        evidence: what has shown that the version is at fault for them, and not the jobs.
    """

    evidence: str | None = None
    _batches: int = 0
    _failed: int = 0

    def observe(self, items: int, failed: int) -> str | None:
        """Record a batch.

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
