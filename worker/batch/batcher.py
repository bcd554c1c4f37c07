"""Collect items into micro-batches and run them.

A suspected poison message (a "suspect") runs alone, while no other batch is running. If the process then dies, the
crash can be attributed to that message.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from heimdall.tasks import cancel_all
from worker.batch.plan import BatchPolicy

Item = TypeVar("Item")
_CANCEL_AGAIN_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class BatchSlot:
    """Callbacks that a running batch calls to let later batches start before it has finished.

    Both callbacks may be called more than once.

    Attributes:
        leave_features: the batch no longer occupies the features stage, so that the next one can be dispatched.
        leave_flight: the rest of the batch runs at low priority, and no longer counts towards `max_in_flight`.
    """

    leave_features: Callable[[], None]
    leave_flight: Callable[[], None]


class MicroBatcher(Generic[Item]):
    """A queue that groups items into micro-batches and runs them.

    `put` never blocks and never raises. Exceptions of `run_batch` go to `on_crash`, and the batcher continues.

    Args:
        policy: decides when a batch is dispatched.
        run_batch: runs one micro-batch of 1 to `max_batch_size` items to completion.
        is_suspect: whether an item must run alone.
        size_of: size of an item in bytes, for the policy.
        on_crash: called with an exception that `run_batch` raised, which is a bug.
    """

    def __init__(
        self,
        policy: BatchPolicy,
        run_batch: Callable[[list[Item], BatchSlot], Awaitable[None]],
        *,
        is_suspect: Callable[[Item], bool],
        size_of: Callable[[Item], int],
        on_crash: Callable[[BaseException], None],
    ) -> None:
        self._policy = policy
        self._run_batch = run_batch
        self._is_suspect = is_suspect
        self._size_of: Callable[[tuple[float, Item]], int] = lambda waiting: size_of(waiting[1])
        self._on_crash = on_crash
        self._waiting: deque[tuple[float, Item]] = deque()
        self._suspects: deque[Item] = deque()
        self._running: set[asyncio.Task[None]] = set()
        self._background: set[asyncio.Task[None]] = set()
        self._in_features: object | None = None
        self._wake = asyncio.Event()
        self.progress_at = time.monotonic()
        """Monotonic time of the last progress, for the liveness check.

        It is updated when a batch starts or ends, and when an item arrives at an idle batcher.
        """

    def put(self, item: Item) -> None:
        """Queue an item for a later batch."""
        if self.idle:
            self.progress_at = time.monotonic()
        if self._is_suspect(item):
            self._suspects.append(item)
        else:
            self._waiting.append((time.monotonic(), item))
        self._wake.set()

    @property
    def waiting(self) -> int:
        """Number of queued items that are not yet in a batch."""
        return len(self._waiting) + len(self._suspects)

    @property
    def in_flight(self) -> int:
        """Number of running batches, including low-priority batches of large jobs."""
        return len(self._running) + len(self._background)

    @property
    def idle(self) -> bool:
        """Whether the queue is empty and no batch is running."""
        return not self.waiting and not self.in_flight

    async def run(self) -> None:
        """Dispatch batches until cancelled. Cancellation does not stop batches that are already running."""
        while True:
            self._wake.clear()
            if self._suspects:
                await self._run_next_alone()
                continue
            due = self._due_in()
            if due == 0.0:
                self._dispatch()
                # Receive what the broker has already sent before the next decision.
                await asyncio.sleep(0)
                continue
            await self._wait(due)

    async def drain(self) -> None:
        """Wait until the queue is empty and all batches have finished. `run` must be active meanwhile."""
        while not self.idle:
            running = self._running | self._background
            if running:
                await asyncio.wait(running, timeout=0.1)
            else:
                await asyncio.sleep(0.01)

    async def cancel(self) -> None:
        """Cancel the running batches, and wait until they have ended."""
        await cancel_all(self._running | self._background, _CANCEL_AGAIN_S)

    def withdraw(self) -> list[Item]:
        """Remove and return all waiting items, so that the caller can requeue them."""
        withdrawn = [*self._suspects, *(item for _, item in self._waiting)]
        self._suspects.clear()
        self._waiting.clear()
        return withdrawn

    def drop(self, lost: Callable[[Item], bool]) -> list[Item]:
        """Remove and return the waiting items for which the predicate `lost` is true."""
        dropped = [item for item in (*self._suspects, *(entry[1] for entry in self._waiting)) if lost(item)]
        self._suspects = deque(item for item in self._suspects if not lost(item))
        self._waiting = deque(entry for entry in self._waiting if not lost(entry[1]))
        return dropped

    def _due_in(self) -> float | None:
        return self._policy.due_in(
            waiting=len(self._waiting),
            first_arrival=self._waiting[0][0] if self._waiting else 0.0,
            now=time.monotonic(),
            stage_free=self._in_features is None and len(self._running) < self._policy.max_in_flight,
        )

    async def _wait(self, seconds: float | None) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._wake.wait(), seconds)

    def _dispatch(self) -> asyncio.Task[None]:
        return self._start([item for _, item in self._policy.cut(self._waiting, self._size_of)])

    async def _run_next_alone(self) -> None:
        while running := self._running | self._background:
            await asyncio.wait(running)
        if self._suspects:  # A suspect stays queued until it starts, so that `drain` and `withdraw` see it.
            await asyncio.wait({self._start([self._suspects.popleft()])})

    def _start(self, batch: list[Item]) -> asyncio.Task[None]:
        # Occupy the features stage before the task first runs, or a second batch would be dispatched too early.
        self._in_features = token = object()

        def leave_features() -> None:
            if self._in_features is token:
                self._in_features = None
                self._wake.set()

        def leave_flight() -> None:
            leave_features()
            if task in self._running:
                self._running.discard(task)
                self._background.add(task)
                self._wake.set()

        self.progress_at = time.monotonic()
        task = asyncio.create_task(self._run_guarded(batch, BatchSlot(leave_features, leave_flight)))
        self._running.add(task)
        task.add_done_callback(self._on_batch_done)
        return task

    async def _run_guarded(self, batch: list[Item], slot: BatchSlot) -> None:
        try:
            await self._run_batch(batch, slot)
        except Exception as error:  # A failed batch must not stop the others.
            self._on_crash(error)
        finally:
            slot.leave_features()

    def _on_batch_done(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        self._background.discard(task)
        self.progress_at = time.monotonic()
        self._wake.set()
