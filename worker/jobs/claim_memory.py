"""Share the memory for claimed datasets between small and large jobs."""

from contextlib import ExitStack
from typing import Final

from worker.jobs.memory_budget import MemoryBudget

_SMALL_SHARE: Final = 1 / 16
"""A job is small if it needs at most this share of the memory."""
_SHARE_OF_LARGE_JOBS: Final = 7 / 8
"""The rest is kept for small jobs. By default, it takes 14 jobs with seven receivers of 10,000 samples."""


class ClaimMemory:
    """Reserves memory so that small jobs pass large ones, and yet no large one waits for ever.

    Large jobs first queue for their share of the memory, where no small job waits behind them. Then all jobs take their
    memory in order. A job that exceeds that share runs as the only large one.

    Each reservation is added to the caller's `ExitStack`, and ends when that is closed.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._all = MemoryBudget(limit_bytes)
        self._large = MemoryBudget(int(_SHARE_OF_LARGE_JOBS * limit_bytes))
        self._conversions = MemoryBudget(limit_bytes)

    @property
    def used(self) -> int:
        """Reserved bytes."""
        return self._all.used + self._conversions.used

    async def reserve(self, size: int, held: ExitStack) -> None:
        """Wait for room for a job's files."""
        if size > _SMALL_SHARE * self._all.limit:
            await _take(self._large, min(size, self._large.limit), held)
        await _take(self._all, size, held)

    async def reserve_growth(self, size: int, held: ExitStack) -> None:
        """Wait for room for the bytes that a job's files gain when they are converted to a common type.

        Jobs that hold memory could deadlock if they waited for more of the same. So this is taken from the worker's
        allowance for decoding, most of which a converted dataset does not need.
        """
        await _take(self._conversions, size, held)


async def _take(budget: MemoryBudget, size: int, held: ExitStack) -> None:
    await budget.take(size)
    held.callback(budget.give, size)
