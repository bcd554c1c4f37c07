"""Decide which batch starts when. `worker.batch.batcher` carries the decisions out.

Urgent jobs have a lane of their own, whose batches start beside those of normal jobs. Neither kind can therefore
starve the other. If one batching window has jobs of both kinds, the normal ones join the urgent lane, so that all share
one ONNX run.

A suspected poison message (a "suspect") runs alone, while no other batch is running. If the process then dies, the
crash can be attributed to that message.

This module does no I/O, and reads no clock, so a simulation can test it.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Generic

from worker.batch.lanes import Batch, Item, NormalLane, Ticket, UrgentLane
from worker.batch.plan import BatchPolicy


class Scheduler(Generic[Item]):
    """Holds the waiting jobs and the running batches. Iterating yields the waiting jobs."""

    def __init__(self, policy: BatchPolicy, on_room: Callable[[], None] = lambda: None) -> None:
        self.urgent: UrgentLane[Item] = UrgentLane(policy, on_room)
        self.normal: NormalLane[Item] = NormalLane(policy, on_room)
        self._suspects: deque[Ticket[Item]] = deque()

    def __iter__(self) -> Iterator[Ticket[Item]]:
        yield from self._suspects
        yield from self.urgent
        yield from self.normal

    @property
    def waiting(self) -> int:
        """Number of jobs that are not yet in a batch."""
        return len(self._suspects) + len(self.normal.waiting) + self.urgent.jobs_waiting

    @property
    def batches(self) -> list[Batch[Item]]:
        """The batches that have started, but not ended."""
        return [*self.urgent.running, *self.urgent.background, *self.normal.running, *self.normal.background]

    def put(self, ticket: Ticket[Item]) -> None:
        """Add a waiting job."""
        if ticket.suspect:
            self._suspects.append(ticket)
        elif ticket.urgent:
            self.normal.urgent_at = ticket.arrival
            if self.normal.window_left_s(ticket.arrival) and not self.urgent.queues:
                while self.normal.waiting:
                    self.urgent.put(self.normal.waiting.popleft())
            self.urgent.put(ticket)
        elif not self.normal.waiting and self.urgent.window_left_s(ticket.arrival):
            self.urgent.put(ticket)
        else:
            self.normal.put(ticket)

    def keep(self, is_kept: Callable[[Ticket[Item]], bool]) -> None:
        """Remove all other waiting jobs."""
        self._suspects = deque(filter(is_kept, self._suspects))
        self.urgent.keep(is_kept)
        self.normal.keep(is_kept)

    def start_due(self, now: float) -> list[Batch[Item]]:
        """Start the batches that are due, at most one in each lane, and return them."""
        if self._is_isolating:
            return [] if self.batches else [self.normal.start([self._suspects.popleft()], now)]
        return [lane.start(tickets, now) for lane in (self.urgent, self.normal) if (tickets := lane.cut(now))]

    def due_in(self, now: float) -> float | None:
        """Return the seconds until a batch may be due, or None if only a job or a batch can make one due."""
        if self._is_isolating:
            return None
        due = [seconds for lane in (self.urgent, self.normal) if (seconds := lane.due_in(now)) is not None]
        return min(due, default=None)

    @property
    def _is_isolating(self) -> bool:
        """Whether a suspect waits or runs."""
        return bool(self._suspects) or any(batch.tickets[0].suspect for batch in self.batches)
