"""Collect arrivals into micro-batches and run them.

An arrival that may have crashed a worker runs alone, with no other batch beside it. If the process dies, that arrival
is the cause.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from worker.batch.policy import BatchPolicy
from worker.tasks import cancel_all

Arrival = TypeVar("Arrival")
LeaveFeatures = Callable[[], None]
_CANCEL_AGAIN_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class BatchSlot:
    """The place of a running batch. Both functions may be called more than once.

    Attributes:
        leave_features: called when the batch has left the features stage, so that the next one can be dispatched.
        step_aside: called when the rest of the batch takes turns with other batches. It then no longer counts towards
            `max_in_flight`.
    """

    leave_features: LeaveFeatures
    step_aside: Callable[[], None]


class MicroBatcher(Generic[Arrival]):
    """A queue that hands out micro-batches.

    `put` never blocks and never raises. Exceptions of `run_batch` go to `on_crash`, and the batcher continues.

    Args:
        policy: decides when a batch is dispatched.
        run_batch: runs one micro-batch of 1 to `max_batch_size` arrivals to completion.
        is_suspect: whether an arrival must run alone.
        size_of: size of an arrival in bytes, for the policy.
        on_crash: called with an exception that `run_batch` raised, which is a bug.
    """

    def __init__(
        self,
        policy: BatchPolicy,
        run_batch: Callable[[list[Arrival], BatchSlot], Awaitable[None]],
        *,
        is_suspect: Callable[[Arrival], bool],
        size_of: Callable[[Arrival], int],
        on_crash: Callable[[BaseException], None],
    ) -> None:
        self._policy = policy
        self._run_batch = run_batch
        self._is_suspect = is_suspect
        self._size_of: Callable[[tuple[float, Arrival]], int] = lambda waiting: size_of(waiting[1])
        self._on_crash = on_crash
        self._waiting: deque[tuple[float, Arrival]] = deque()
        self._suspects: deque[Arrival] = deque()
        self._running: set[asyncio.Task[None]] = set()
        self._aside: set[asyncio.Task[None]] = set()
        self._in_features: object | None = None
        self._wake = asyncio.Event()
        self.progress_at = time.monotonic()
        """When a batch last started or ended, monotonic seconds. Used by the liveness check."""

    def put(self, arrival: Arrival) -> None:
        """Add an arrival."""
        if self._is_suspect(arrival):
            self._suspects.append(arrival)
        else:
            self._waiting.append((time.monotonic(), arrival))
        self._wake.set()

    @property
    def waiting(self) -> int:
        """Arrivals not yet in a batch."""
        return len(self._waiting) + len(self._suspects)

    @property
    def in_flight(self) -> int:
        """Running batches, including those that stepped aside."""
        return len(self._running) + len(self._aside)

    @property
    def idle(self) -> bool:
        """Whether nothing waits and nothing runs."""
        return not self.waiting and not self.in_flight

    async def run(self) -> None:
        """Dispatch until cancelled. Running batches then continue; `drain` waits for them."""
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
        """Wait until nothing waits and nothing runs. `run` must be running."""
        while not self.idle:
            running = self._running | self._aside
            if running:
                await asyncio.wait(running, timeout=0.1)
            else:
                await asyncio.sleep(0.01)

    async def cancel(self) -> None:
        """Cancel the running batches, and wait until they have ended."""
        await cancel_all(self._running | self._aside, _CANCEL_AGAIN_S)

    def withdraw(self) -> list[Arrival]:
        """Remove and return the waiting arrivals, so that they can be released."""
        withdrawn = [*self._suspects, *(arrival for _, arrival in self._waiting)]
        self._suspects.clear()
        self._waiting.clear()
        return withdrawn

    def drop(self, lost: Callable[[Arrival], bool]) -> None:
        """Discard waiting arrivals that are lost."""
        self._suspects = deque(arrival for arrival in self._suspects if not lost(arrival))
        self._waiting = deque(entry for entry in self._waiting if not lost(entry[1]))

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
        return self._start([arrival for _, arrival in self._policy.cut(self._waiting, self._size_of)])

    async def _run_next_alone(self) -> None:
        while running := self._running | self._aside:
            await asyncio.wait(running)
        if self._suspects:  # It stays queued until it starts, so that `drain` and `withdraw` see it.
            await asyncio.wait({self._start([self._suspects.popleft()])})

    def _start(self, batch: list[Arrival]) -> asyncio.Task[None]:
        # Occupied from here, not from when the task first runs; otherwise a second batch would be dispatched too early.
        self._in_features = token = object()

        def leave() -> None:
            if self._in_features is token:
                self._in_features = None
                self._wake.set()

        def step_aside() -> None:
            leave()
            if task in self._running:
                self._running.discard(task)
                self._aside.add(task)
                self._wake.set()

        self.progress_at = time.monotonic()
        task = asyncio.create_task(self._guarded(batch, BatchSlot(leave, step_aside)))
        self._running.add(task)
        task.add_done_callback(self._ended)
        return task

    async def _guarded(self, batch: list[Arrival], place: BatchSlot) -> None:
        try:
            await self._run_batch(batch, place)
        except Exception as error:  # A failed batch must not stop the others.
            self._on_crash(error)
        finally:
            place.leave_features()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        self._aside.discard(task)
        self.progress_at = time.monotonic()
        self._wake.set()
