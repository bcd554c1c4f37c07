"""Threads for work that would block the event loop.

Small pieces of work run on the event loop instead. Handing work to a thread and back costs about 100 µs, and while two
Python threads are running, each numpy call hands over the interpreter lock. For small jobs this takes longer than the
work itself. A small piece blocks the loop for a few milliseconds at most, and the loop runs between pieces.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import groupby
from typing import Any, Final, TypeVar

from heimdall.locating.runs import split
from heimdall.model.session import Interrupter

SMALL_BYTES: Final = 1 << 20
"""Maximum size of a small piece of reading: hashing recordings and parsing their metadata."""
SMALL_IQ: Final = 200_000
"""Maximum number of complex numbers in a small piece of feature computation."""
SMALL_RUN_S: Final = 0.002
"""Maximum duration of a small run, measured with the largest batch."""
SMALL_SAMPLES: Final = 32
"""Maximum number of samples in a small piece of geometry and encoding."""
_BACKGROUND_LIMIT_S: Final = 120.0
"""Far more than a batch takes on any model that a worker could serve."""
_WAITS: Final = 20
"""A time limit is spent in so many waits. If the whole process stalls, that uses up only one of them."""

ResultT = TypeVar("ResultT")


class Lane(ABC):
    """A way into a thread that runs one piece of work at a time."""

    @abstractmethod
    async def run(self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:
        """Run a piece of work. `small` says that it is short enough for the event loop."""

    async def run_each(self, work: Callable[[range], None], sizes: Sequence[int], limit: int) -> None:
        """Process a sequence in order: small pieces of up to `limit` in size, and elements above it in one go."""
        for small, parts in groupby(split(sizes, limit), key=lambda part: sizes[part.start] <= limit):
            pieces = list(parts)
            for piece in pieces if small else [range(pieces[0].start, pieces[-1].stop)]:
                if piece.start:
                    await asyncio.sleep(0)
                await self.run(partial(work, piece), small=small)


class Stage(Lane):
    """A thread with its own queue, so that the next piece starts even while the event loop is busy."""

    def __init__(self, name: str) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)
        self._busy = 0

    async def run(self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:
        """Run in the thread. Small work runs on the event loop, unless the thread is busy."""
        if small and not self._busy:
            return work()
        self._busy += 1
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, work)
        finally:
            self._busy -= 1

    def close(self) -> None:
        """Stop the thread."""
        self._executor.shutdown(wait=False, cancel_futures=True)


class LowPriority(Lane):
    """Hands a stage one piece at a time, so that its other work waits for one such piece at most."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._turn = asyncio.Lock()

    async def run(self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:  # noqa: ARG002
        """Run in the thread even if the work is small, because many such pieces follow each other."""
        async with self._turn:
            return await self._stage.run(work)


class TimeLimitedStage:
    """A thread for models that may hang."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)

    async def run(self, work: Callable[[], ResultT], limit_s: float = _BACKGROUND_LIMIT_S) -> ResultT:
        """Run a piece of work. Its ONNX runs are interrupted once nobody waits for it.

        Raises:
            TimeoutError: it has not ended within the limit, which includes the wait for earlier pieces.
        """
        interrupter = Interrupter()
        running = asyncio.get_running_loop().run_in_executor(self._executor, interrupter.call, work)
        try:
            for _ in range(_WAITS):
                await asyncio.wait([running], timeout=limit_s / _WAITS)
                if running.done():
                    return running.result()
        finally:
            running.cancel()
            interrupter.interrupt()
            del running  # Its exception refers to this frame, and that cycle would hold the batch.
        # The thread may be stuck in one operator, so later work gets a new one.
        self._executor.shutdown(wait=False)
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=self._name)
        raise TimeoutError(f"the model gave no answer within {limit_s:.3g} s")

    def close(self) -> None:
        """Stop the thread."""
        self._executor.shutdown(wait=False, cancel_futures=True)


async def all_of(steps: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Await all steps to their end, then raise the first failure."""
    if len(steps) == 1:
        await steps[0]  # Saves a task and a future.
        return
    failures = [one for one in await asyncio.gather(*steps, return_exceptions=True) if isinstance(one, BaseException)]
    if failures:
        raise failures.pop(0)  # If this frame kept it, its traceback would form a cycle that holds the batch.
