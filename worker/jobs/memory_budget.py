"""A memory budget for concurrent work."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class MemoryBudget:
    """A semaphore that counts bytes. Requests wait until they fit, and are granted in arrival order."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = 0
        """Reserved bytes."""
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @asynccontextmanager
    async def reserved(self, size: int) -> AsyncIterator[None]:
        """Reserve memory for the duration of a block; see `take`."""
        await self.take(size)
        try:
            yield
        finally:
            self.give(size)

    async def take(self, size: int) -> None:
        """Reserve memory, waiting until it is available. Return it with `give`.

        Args:
            size: bytes, at most the limit.
        """
        if self._waiting or self.used + size > self.limit:
            await self._turn(size)
        else:
            self.used += size

    async def _turn(self, size: int) -> None:
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append((size, turn))
        try:
            await turn
        except asyncio.CancelledError:
            granted = turn.done() and not turn.cancelled()
            self.give(size if granted else 0)  # Later requests may fit now.
            raise

    def give(self, size: int) -> None:
        """Release reserved memory, and wake the waiting requests that now fit."""
        self.used -= size
        while self._waiting and (self._waiting[0][1].cancelled() or self.used + self._waiting[0][0] <= self.limit):
            wanted, turn = self._waiting.popleft()
            if not turn.cancelled():
                self.used += wanted
                turn.set_result(None)
