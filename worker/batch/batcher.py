"""Collect items into micro-batches and run them.

Urgent items have a lane of their own, whose batches start beside those of normal items. Neither kind can therefore
starve the other. With a batching window, both kinds share one lane, so that they also share the window's ONNX run.

A suspected poison message (a "suspect") runs alone, while no other batch is running. If the process then dies, the
crash can be attributed to that message.
"""

import asyncio
import math
import time
from bisect import insort
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, Generic, NamedTuple, TypeVar

from heimdall.support.tasks import cancel_all
from worker.batch.plan import BatchPolicy

Item = TypeVar("Item")
_CANCEL_AGAIN_S: Final = 1.0
_SMOOTHING: Final = 0.25
"""Weight of the latest batch in the time per item. Batches that overlap often end together, so one alone misleads."""
_HEAD_START_S: Final = 5.0
"""In a shared lane, an urgent item overtakes the normal ones that arrived up to so many seconds before it."""
_CALLERS_NEAR_S: Final = 60.0
"""Seconds after an urgent item during which further ones are expected, so that normal batches are kept short."""


@dataclass(frozen=True, slots=True)
class BatchSlot:
    """Callbacks that a running batch calls to let later batches start before it has finished.

    Both callbacks may be called more than once.

    Attributes:
        leave_features: the batch no longer occupies the features stage, so that the next one can be dispatched.
        leave_flight: the rest of the batch runs at low priority, and no longer counts towards `max_in_flight`.
        urgent: whether the batch is of the urgent lane, and must not queue behind the others' work.
    """

    leave_features: Callable[[], None]
    leave_flight: Callable[[], None]
    urgent: bool = False


class _Waiting(NamedTuple, Generic[Item]):
    """An item that is not yet in a batch. Items with a lower `rank` go first."""

    rank: float
    arrival: float
    item: Item


@dataclass(eq=False, slots=True)
class _Lane(Generic[Item]):
    """The waiting items and running batches of one priority.

    Attributes:
        in_features: token of the batch that occupies the features stage.
        item_s: seconds per item in recent batches, without the time that they overlapped.
    """

    waiting: deque[_Waiting[Item]] = field(default_factory=deque)
    running: set[asyncio.Task[None]] = field(default_factory=set)
    in_features: object | None = None
    ended_at: float = 0.0
    item_s: float = 0.0


class MicroBatcher(Generic[Item]):
    """A queue that groups items into micro-batches and runs them.

    `put` never blocks and never raises. Exceptions of `run_batch` go to `on_crash`, and the batcher continues.

    Args:
        policy: decides when a batch is dispatched.
        run_batch: runs one micro-batch of 1 to `max_batch_size` items to completion.
        is_suspect: whether an item must run alone.
        is_urgent: whether a caller is waiting for an item.
        size_of: size of an item in bytes, for the policy.
        on_crash: called with an exception that `run_batch` raised, which is a bug.
    """

    def __init__(  # noqa: PLR0913 - the callbacks are keywords
        self,
        policy: BatchPolicy,
        run_batch: Callable[[list[Item], BatchSlot], Awaitable[None]],
        *,
        is_suspect: Callable[[Item], bool],
        size_of: Callable[[Item], int],
        on_crash: Callable[[BaseException], None],
        is_urgent: Callable[[Item], bool] = lambda _: False,
    ) -> None:
        self._policy = policy
        self._run_batch = run_batch
        self._is_suspect = is_suspect
        self._is_urgent = is_urgent
        self._size_of: Callable[[_Waiting[Item]], int] = lambda waiting: size_of(waiting.item)
        self._on_crash = on_crash
        self._urgent: _Lane[Item] = _Lane()
        self._normal: _Lane[Item] = _Lane()
        self._lanes = (self._urgent, self._normal)
        self._urgent_at = -math.inf
        self._suspects: deque[Item] = deque()
        self._background: set[asyncio.Task[None]] = set()
        self._wake = asyncio.Event()
        self.progress_at = time.monotonic()
        """Monotonic time of the last progress, for the liveness check.

        It is updated when a batch starts or ends, and when an item arrives at an idle batcher.
        """

    def put(self, item: Item) -> None:
        """Queue an item for a later batch."""
        now = time.monotonic()
        if self.idle:
            self.progress_at = now
        if self._is_suspect(item):
            self._suspects.append(item)
        elif not self._is_urgent(item):
            self._normal.waiting.append(_Waiting(now, now, item))
        elif self._policy.eager:
            self._urgent_at = now
            self._urgent.waiting.append(_Waiting(now, now, item))
        else:
            insort(self._normal.waiting, _Waiting(now - _HEAD_START_S, now, item), key=attrgetter("rank"))
        self._wake.set()

    @property
    def waiting(self) -> int:
        """Number of queued items that are not yet in a batch."""
        return len(self._normal.waiting) + len(self._urgent.waiting) + len(self._suspects)

    @property
    def in_flight(self) -> int:
        """Number of running batches, including low-priority batches of large jobs."""
        return len(self._normal.running) + len(self._urgent.running) + len(self._background)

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
            if self._due_in(self._urgent) == 0.0:
                self._dispatch(self._urgent)
            due = self._due_in(self._normal)
            if due == 0.0:
                self._dispatch(self._normal)
                # Receive what the broker has already sent before the next decision.
                await asyncio.sleep(0)
                continue
            await self._wait(due)

    async def drain(self) -> None:
        """Wait until the queue is empty and all batches have finished. `run` must be active meanwhile."""
        while not self.idle:
            if running := self._batches():
                await asyncio.wait(running, timeout=0.1)
            else:
                await asyncio.sleep(0.01)

    async def cancel(self) -> None:
        """Cancel the running batches, and wait until they have ended."""
        await cancel_all(self._batches(), _CANCEL_AGAIN_S)

    def withdraw(self) -> list[Item]:
        """Remove and return all waiting items, so that the caller can requeue them."""
        return self.drop(lambda _: True)

    def drop(self, lost: Callable[[Item], bool]) -> list[Item]:
        """Remove and return the waiting items for which the predicate `lost` is true."""
        waiting = [entry.item for lane in self._lanes for entry in lane.waiting]
        dropped = [item for item in (*self._suspects, *waiting) if lost(item)]
        self._suspects = deque(item for item in self._suspects if not lost(item))
        for lane in self._lanes:
            lane.waiting = deque(entry for entry in lane.waiting if not lost(entry.item))
        return dropped

    def _batches(self) -> set[asyncio.Task[None]]:
        return self._urgent.running | self._normal.running | self._background

    def _due_in(self, lane: _Lane[Item]) -> float | None:
        if not lane.waiting:
            return None
        return self._policy.due_in(
            waiting=len(lane.waiting),
            first_arrival=0.0 if self._policy.eager else min(entry.arrival for entry in lane.waiting),
            now=time.monotonic(),
            stage_free=lane.in_features is None and len(lane.running) < self._policy.max_in_flight,
        )

    async def _wait(self, seconds: float | None) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._wake.wait(), seconds)

    def _dispatch(self, lane: _Lane[Item]) -> None:
        is_short = lane is self._normal and time.monotonic() < self._urgent_at + _CALLERS_NEAR_S
        most = self._policy.short_size(lane.item_s) if is_short else None
        self._start(lane, [entry.item for entry in self._policy.cut(lane.waiting, self._size_of, most)])

    async def _run_next_alone(self) -> None:
        while running := self._batches():
            await asyncio.wait(running)
        if self._suspects:  # A suspect stays queued until it starts, so that `drain` and `withdraw` see it.
            await asyncio.wait({self._start(self._normal, [self._suspects.popleft()])})

    def _start(self, lane: _Lane[Item], batch: list[Item]) -> asyncio.Task[None]:
        # Occupy the features stage before the task first runs, or a second batch would be dispatched too early.
        lane.in_features = token = object()
        self.progress_at = started = time.monotonic()
        size = len(batch)

        def leave_features() -> None:
            if lane.in_features is token:
                lane.in_features = None
                self._wake.set()

        def leave_flight() -> None:
            leave_features()
            if task in lane.running:
                lane.running.discard(task)
                self._background.add(task)
                self._wake.set()

        def on_done(ended: asyncio.Task[None]) -> None:
            self.progress_at = now = time.monotonic()
            if ended in lane.running:
                item_s = (now - max(started, lane.ended_at)) / size
                lane.item_s, lane.ended_at = lane.item_s + _SMOOTHING * (item_s - lane.item_s), now
            lane.running.discard(ended)
            self._background.discard(ended)
            self._wake.set()

        slot = BatchSlot(leave_features, leave_flight, urgent=lane is self._urgent)
        task = asyncio.create_task(self._run_guarded(batch, slot))
        lane.running.add(task)
        task.add_done_callback(on_done)
        return task

    async def _run_guarded(self, batch: list[Item], slot: BatchSlot) -> None:
        try:
            await self._run_batch(batch, slot)
        except Exception as error:  # A failed batch must not stop the others.
            self._on_crash(error)
        finally:
            slot.leave_features()
