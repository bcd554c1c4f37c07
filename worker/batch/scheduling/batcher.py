"""Run the micro-batches that `worker.batch.scheduling.scheduler` forms, each as a task."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from heimdall.infra.tasks import cancel_all
from worker.batch.plan import BatchPolicy
from worker.batch.scheduling.lanes import Batch, Ticket
from worker.batch.scheduling.scheduler import Scheduler

_CANCEL_AGAIN_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class ProgressTimes:
    """The monotonic times at which the threads of each kind of batch last completed a step."""

    urgent: float
    normal: float
    background: float


class MicroBatcher[Job]:
    """A queue that groups items into micro-batches and runs them.

    `put` never blocks and never raises. Exceptions of `run_batch` go to `on_crash`, and the batcher continues.

    Args:
        policy: decides when a batch is dispatched.
        run_batch: runs one micro-batch of 1 to `max_batch_size` items to completion.
        on_crash: called with an exception that `run_batch` raised, which is a bug.
    """

    def __init__(
        self,
        policy: BatchPolicy,
        run_batch: Callable[[list[Job], Batch[Job]], Awaitable[None]],
        *,
        on_crash: Callable[[BaseException], None],
    ) -> None:
        self._wake = asyncio.Event()
        self._scheduler: Scheduler[Job] = Scheduler(policy, self._wake.set)
        self._run_batch = run_batch
        self._on_crash = on_crash
        self._tasks: set[asyncio.Task[None]] = set()
        self._active_at = time.monotonic()
        """When a batch last ended, or an item arrived at an idle batcher."""
        self.busy_since = self._active_at
        """When an item last arrived at an idle batcher."""

    def put(self, ticket: Ticket[Job]) -> None:
        """Queue an item for a later batch."""
        if self.idle:
            self._active_at = self.busy_since = time.monotonic()
        self._scheduler.put(ticket)
        self._wake.set()

    @property
    def waiting(self) -> int:
        """Number of queued items that are not yet in a batch."""
        return self._scheduler.waiting

    @property
    def in_flight(self) -> int:
        """Number of running batches, including low-priority batches of large jobs."""
        return len(self._tasks)

    @property
    def idle(self) -> bool:
        """Whether the queue is empty and no batch is running."""
        return not self._tasks and not self.waiting

    @property
    def has_callers(self) -> bool:
        """Whether the urgent lane has items that wait or run."""
        return bool(self._scheduler.urgent.queues or self._scheduler.urgent.running)

    def progress_at(self, steps: ProgressTimes) -> float:
        """Return the monotonic time of the last progress, for the liveness check.

        Each lane counts by itself, so that the batches of one cannot hide a hang in the other.
        """
        urgent, normal, times = self._scheduler.urgent, self._scheduler.normal, []
        if urgent.running or urgent.background:
            background_at = -math.inf if urgent.running else steps.background  # It must not hide a hung batch.
            times.append(max(urgent.progress_at, steps.urgent, background_at))
        if normal.running or normal.background:  # Large jobs use this lane's threads, so its batches may wait for them.
            times.append(max(normal.progress_at, steps.normal, steps.background))
        return min(times, default=self._active_at)

    async def run(self) -> None:
        """Dispatch batches until cancelled. Cancellation does not stop batches that are already running."""
        while True:
            self._wake.clear()
            now = time.monotonic()
            for batch in self._scheduler.start_due(now):
                self._start(batch)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._scheduler.due_in(now)):
                    await self._wake.wait()

    async def drain(self) -> None:
        """Wait until the queue is empty and all batches have finished. `run` must be active meanwhile."""
        while not self.idle:
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=0.1)
            else:
                await asyncio.sleep(0.01)

    async def cancel(self) -> None:
        """Cancel the running batches, and wait until they have ended."""
        await cancel_all(set(self._tasks), _CANCEL_AGAIN_S)

    def withdraw(self, which: Callable[[Job], bool] = lambda _: True) -> list[Job]:
        """Remove and return waiting items, by default all of them."""
        withdrawn = [ticket.item for ticket in self._scheduler if which(ticket.item)]
        self._scheduler.keep(lambda ticket: not which(ticket.item))
        self._wake.set()
        return withdrawn

    def _start(self, batch: Batch[Job]) -> None:
        def on_done(ended: asyncio.Task[None]) -> None:
            self._active_at = time.monotonic()
            batch.lane.end(batch, self._active_at)
            self._tasks.discard(ended)
            self._wake.set()

        task = asyncio.create_task(self._run_guarded(batch))
        self._tasks.add(task)
        task.add_done_callback(on_done)

    async def _run_guarded(self, batch: Batch[Job]) -> None:
        try:
            await self._run_batch([ticket.item for ticket in batch.tickets], batch)
        except Exception as error:  # A failed batch must not stop the others.
            self._on_crash(error)
