"""Run the micro-batches that `worker.batch.scheduler` forms, each as a task."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Generic

from heimdall.support.tasks import cancel_all
from worker.batch.cost_model import RunCost
from worker.batch.lanes import Batch, Item, Ticket
from worker.batch.plan import BatchPolicy
from worker.batch.scheduler import Scheduler

_CANCEL_AGAIN_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class BatchSlot:
    """How a running batch reports its progress, so that later batches can start before it has finished.

    All callbacks may be called more than once.

    Attributes:
        leave_features: the batch no longer occupies the features stage, so that the next one can be dispatched.
        leave_flight: the rest of the batch runs at low priority, and no longer counts towards `max_in_flight`.
        urgent: whether the batch is of the urgent lane, and must not queue behind the others' work.
        set_work: takes the number of jobs that the batch has yet to compute.
        record_run: takes the cost of jobs that were computed together.
        in_flight_s: returns the time that the lane's running batches are expected to compute.
    """

    leave_features: Callable[[], None]
    leave_flight: Callable[[], None]
    urgent: bool = False
    set_work: Callable[[int], None] = lambda _: None
    record_run: Callable[[RunCost], None] = lambda _: None
    in_flight_s: Callable[[], float] = float


@dataclass(frozen=True, slots=True)
class Steps:
    """The monotonic times at which the threads of each kind of batch last completed a step."""

    urgent: float
    normal: float
    background: float


class MicroBatcher(Generic[Item]):
    """A queue that groups items into micro-batches and runs them.

    `put` never blocks and never raises. Exceptions of `run_batch` go to `on_crash`, and the batcher continues.

    Args:
        policy: decides when a batch is dispatched.
        run_batch: runs one micro-batch of 1 to `max_batch_size` items to completion.
        on_crash: called with an exception that `run_batch` raised, which is a bug.
        on_given_up: called with the number of urgent items in a batch that expired while they waited here.
        on_run: called with each run that a batch records while it is in flight.
    """

    def __init__(
        self,
        policy: BatchPolicy,
        run_batch: Callable[[list[Item], BatchSlot], Awaitable[None]],
        *,
        on_crash: Callable[[BaseException], None],
        on_given_up: Callable[[int], None] = lambda _: None,
        on_run: Callable[[RunCost], None] = lambda _: None,
    ) -> None:
        self._scheduler: Scheduler[Item] = Scheduler(policy)
        self._run_batch = run_batch
        self._on_crash = on_crash
        self._on_given_up = on_given_up
        self._on_run = on_run
        self._tasks: set[asyncio.Task[None]] = set()
        self._wake = asyncio.Event()
        self._active_at = time.monotonic()
        """When a batch last ended, or an item arrived at an idle batcher."""

    def put(self, ticket: Ticket[Item]) -> None:
        """Queue an item for a later batch."""
        if self.idle:
            self._active_at = time.monotonic()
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

    def progress_at(self, steps: Steps) -> float:
        """Return the monotonic time of the last progress, for the liveness check.

        Each lane counts by itself, so that the batches of one cannot hide a hang in the other.
        """
        times = []
        for lane in self._scheduler.busy_lanes():
            is_urgent = lane is self._scheduler.urgent
            own = steps.urgent if is_urgent else steps.normal
            # Large jobs use the normal lane's threads, so its batches may wait for them.
            waits_for_large = not is_urgent or not lane.running
            times.append(max(lane.progress_at, own, steps.background if waits_for_large else own))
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

    def withdraw(self) -> list[Item]:
        """Remove and return all waiting items, so that the caller can requeue them."""
        return self.drop(lambda _: True)

    def drop(self, lost: Callable[[Item], bool]) -> list[Item]:
        """Remove and return the waiting items for which the predicate `lost` is true."""
        dropped = [ticket.item for ticket in self._scheduler if lost(ticket.item)]
        self._scheduler.keep(lambda ticket: not lost(ticket.item))
        self._wake.set()
        return dropped

    def _start(self, batch: Batch[Item]) -> None:
        lane, is_urgent = batch.lane, batch.lane is self._scheduler.urgent

        def leave_features() -> None:
            lane.leave_features(batch)
            self._wake.set()

        def leave_flight() -> None:
            lane.leave_flight(batch)
            self._wake.set()

        def set_work(jobs: int) -> None:
            batch.work = jobs
            if is_urgent and self._scheduler.urgent.queues:
                self._wake.set()

        def record_run(run: RunCost) -> None:
            if batch in lane.running:  # Large jobs and a slow canary say nothing about the speed of other jobs.
                lane.record_run(batch, run, time.monotonic())
                self._on_run(run)

        def on_done(ended: asyncio.Task[None]) -> None:
            self._active_at = time.monotonic()
            lane.end(batch, self._active_at)
            self._tasks.discard(ended)
            self._wake.set()

        if is_urgent and batch.work < len(batch.tickets):
            self._on_given_up(sum(ticket.arrival <= ticket.deadline < batch.started for ticket in batch.tickets))
        items = [ticket.item for ticket in batch.tickets]
        slot = BatchSlot(leave_features, leave_flight, is_urgent, set_work, record_run, lambda: lane.in_flight_s)
        task = asyncio.create_task(self._run_guarded(items, slot))
        self._tasks.add(task)
        task.add_done_callback(on_done)

    async def _run_guarded(self, items: list[Item], slot: BatchSlot) -> None:
        try:
            await self._run_batch(items, slot)
        except Exception as error:  # A failed batch must not stop the others.
            self._on_crash(error)
        finally:
            slot.leave_features()
