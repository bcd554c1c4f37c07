"""Threads for work that would block the event loop.

Small pieces of work run on the event loop instead. Handing work to a thread and back costs about 100 µs, and while two
Python threads are running, each numpy call hands over the interpreter lock. For small jobs this takes longer than the
work itself. A small piece blocks the loop for a few milliseconds at most, and the loop runs between pieces.
"""

import asyncio
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import groupby
from typing import Final, cast

from heimdall.inference.model.session import Interrupter
from heimdall.inference.runs import split

SMALL_BYTES: Final = 1 << 20
"""Maximum number of bytes that are hashed and parsed in one step on the event loop."""
SMALL_IQ: Final = 200_000
"""Maximum number of IQ values for which features are computed in one step on the event loop."""
SMALL_RUN_S: Final = 0.002
"""Longest inference time per full batch, in seconds, for which a model runs on the event loop, not in a thread."""
SMALL_ITEMS: Final = 32
"""Maximum number of batch items whose fixes are computed and serialised without yielding to the event loop."""
_TURNS_BETWEEN_PIECES: Final = 8
"""Turns of the event loop between two pieces of work, which take microseconds if nothing else is ready.

A round trip to Redis or the broker needs several. With one, a batch's replies would wait until the next one is parsed.
"""
_BACKGROUND_LIMIT_S: Final = 120.0
"""Default timeout for background inference. It is far longer than a batch takes on any usable model."""
_WAITS: Final = 20
"""Number of short waits into which a timeout is divided.

If the whole process freezes for a while, only one of these waits expires, so the freeze does not cause a timeout.
"""


class Runner(ABC):
    """Interface for submitting work to a thread that runs one task at a time."""

    @abstractmethod
    async def run[ResultT](self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:
        """Run `work` and return its result. Set `small` if the work is short enough to run on the event loop."""

    async def run_each(self, work: Callable[[range], None], sizes: Sequence[int], limit: int) -> None:
        """Split a list of items into consecutive index ranges, and call `work` on each range.

        `sizes` gives the size of each item. Small items are grouped up to a total size of `limit`, and may run on the
        event loop. Adjacent items that each exceed `limit` are sent to the thread as one range.
        """
        for small, parts in groupby(split(sizes, limit), key=lambda part: sizes[part.start] <= limit):
            pieces = list(parts)
            if not small:
                pieces = [range(pieces[0].start, pieces[-1].stop)]
            for piece in pieces:
                for _ in range(_TURNS_BETWEEN_PIECES if piece.start else 0):
                    await asyncio.sleep(0)
                await self.run(partial(work, piece), small=small)


class Stage(Runner):
    """A pipeline thread with its own work queue, so that the next task starts even while the event loop is busy."""

    def __init__(self, name: str) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)
        self._busy = 0

    async def run[ResultT](self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:
        """Run `work` in the stage's thread. If the work is small and the thread is idle, run it on the event loop."""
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


class LowPriority(Runner):
    """Submits low-priority tasks to a pipeline thread, one at a time.

    Normal work on that thread therefore never waits for more than one low-priority task.
    """

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._turn = asyncio.Lock()

    async def run[ResultT](self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:  # noqa: ARG002
        """Run `work` in the stage's thread.

        `small` is ignored, because a long series of small tasks would hold up the event loop.
        """
        async with self._turn:
            return await self._stage.run(work)


class TimeLimitedStage:
    """A thread that runs work with a timeout, for models that may hang."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)
        self._began_at = math.inf

    @property
    def running_s(self) -> float:
        """For how long the thread has been at its present work, or 0 if it is idle."""
        return max(0.0, time.monotonic() - self._began_at)

    async def run[ResultT](self, work: Callable[[], ResultT], limit_s: float = _BACKGROUND_LIMIT_S) -> ResultT:
        """Run `work` in the thread, and interrupt its ONNX inference on timeout or cancellation.

        Raises:
            TimeoutError: the work did not finish within `limit_s`, which includes the time spent queueing.
        """
        interrupter = Interrupter()
        running = asyncio.get_running_loop().run_in_executor(self._executor, self._timed, interrupter, work)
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

    def _timed[ResultT](self, interrupter: Interrupter, work: Callable[[], ResultT]) -> ResultT:
        self._began_at = time.monotonic()
        try:
            return interrupter.call(work)
        finally:
            self._began_at = math.inf

    def close(self) -> None:
        """Stop the thread."""
        self._executor.shutdown(wait=False, cancel_futures=True)


async def all_of[ResultT](steps: Sequence[Awaitable[ResultT]]) -> list[ResultT]:
    """Run the steps concurrently until all have finished. Return their results, or raise the first exception."""
    if len(steps) == 1:
        return [await steps[0]]  # Saves a task and a future.
    results = await asyncio.gather(*steps, return_exceptions=True)
    if failures := [result for result in results if isinstance(result, BaseException)]:
        # If this frame kept the exception, its traceback would form a cycle that holds the batch.
        results.clear()
        raise failures.pop(0)
    return cast(list[ResultT], results)
