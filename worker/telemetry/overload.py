"""Remember how many jobs were given up lately, for the tools that cannot ask Prometheus."""

import time
from collections import Counter
from typing import Final

from heimdall.wire.control import Overload

_WITHIN_S: Final = 30
_FEWEST: Final = 5
"""Fewer jobs are no overload. They may have had a very short timeout, or have met a single stall."""


class GivenUp:
    """The jobs that were given up in each of the last seconds."""

    def __init__(self) -> None:
        self._by_second: Counter[int] = Counter()

    def add(self, jobs: int) -> None:
        """Count jobs that were given up just now."""
        self._forget()
        self._by_second[int(time.monotonic())] += jobs

    def overload(self) -> Overload | None:
        """Describe the overload, or return None if there is none."""
        self._forget()
        jobs = self._by_second.total()
        return Overload(given_up=jobs, within_s=_WITHIN_S) if jobs >= _FEWEST else None

    def _forget(self) -> None:
        while self._by_second and (oldest := next(iter(self._by_second))) < time.monotonic() - _WITHIN_S:
            del self._by_second[oldest]
