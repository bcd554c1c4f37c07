"""Threads for work that would block the event loop.

Small pieces of work run on the event loop instead. Handing work to a thread and back costs about 100 µs, and while two
Python threads are running, each numpy call hands over the interpreter lock. For small jobs this takes longer than the
work itself. A small piece blocks the loop for a few milliseconds at most. A batch of small jobs is split into such
pieces, and the loop runs between them.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar

SMALL_BYTES: Final = 1 << 20
"""Maximum size of a small piece of reading: hashing recordings and parsing their metadata."""
SMALL_IQ: Final = 200_000
"""Maximum number of complex numbers in a small piece of feature computation."""
SMALL_RUN_S: Final = 0.002
"""Maximum duration of a small run, measured with the largest batch."""

ResultT = TypeVar("ResultT")


def pieces(sizes: Sequence[int], limit: int) -> Iterator[tuple[range, bool]]:
    """Split a sequence into ranges of small elements, up to `limit` in total, and ranges of elements above `limit`.

    Returns:
        Each range, and whether its elements are small.
    """
    start = 0
    while start < len(sizes):
        end, total, small = start + 1, sizes[start], sizes[start] <= limit
        while end < len(sizes) and (total + sizes[end] <= limit if small else sizes[end] > limit):
            total += sizes[end]
            end += 1
        yield range(start, end), small
        start = end


class Stage:
    """A single thread that runs one piece of work at a time, in order.

    Pieces wait in the thread's own queue, so the next one starts even while the event loop is busy. Only pieces of
    large jobs (`aside`) are handed over one by one, so that other work waits for at most one of them.

    Args:
        name: name of the thread.
    """

    def __init__(self, name: str) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)
        self._busy = 0
        self._aside = asyncio.Lock()

    async def run_each(
        self, work: Callable[[range], None], sizes: Sequence[int], limit: int, *, aside: bool = False
    ) -> None:
        """Process all elements of a sequence in order, the small ones on the event loop.

        Args:
            work: processes a range of elements.
            sizes: size of each element.
            limit: maximum total size of a small piece.
            aside: see `run`.
        """
        for part, small in pieces(sizes, limit):
            if part.start:
                await asyncio.sleep(0)
            await self.run(partial(work, part), small=small, aside=aside)

    async def run(self, work: Callable[[], ResultT], *, small: bool = False, aside: bool = False) -> ResultT:
        """Run in the thread. Small work runs on the event loop, unless the thread is busy.

        Args:
            work: function to call.
            small: whether it is short enough for the event loop.
            aside: whether it takes turns with other jobs. It then never runs on the event loop.
        """
        if aside:
            async with self._aside:
                return await self._in_thread(work)
        return work() if small and not self._busy else await self._in_thread(work)

    async def _in_thread(self, work: Callable[[], ResultT]) -> ResultT:
        self._busy += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, work)
        finally:
            self._busy -= 1

    def close(self) -> None:
        """Stop the thread."""
        self._executor.shutdown(wait=False, cancel_futures=True)


async def all_of(steps: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Await all steps to their end, then raise the first failure."""
    if len(steps) == 1:
        await steps[0]  # Saves a task and a future.
        return
    results = await asyncio.gather(*steps, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
