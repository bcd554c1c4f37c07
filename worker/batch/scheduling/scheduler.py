"""Decide which batch starts when. `worker.batch.scheduling.batcher` carries the decisions out.

Urgent jobs have a lane of their own, whose batches start beside those of normal jobs. Neither kind can therefore
starve the other. With a batching window, normal jobs that fill no batch of their own ride along in the next urgent one
as its guests, so that all share one ONNX run. If that batch has no room for them, they start in their own lane.

A suspected poison message (a "suspect") runs alone, while no other batch is running. If the process then dies, the
crash can be attributed to that message.

This module does no I/O, and reads no clock, so a simulation can test it.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from worker.batch.plan import BatchPolicy
from worker.batch.scheduling.lanes import Batch, NormalLane, Ticket, UrgentLane

_HIGH_FIXED_SHARE: Final = 1 / 3
"""Share of a full batch's time from which a fixed cost is high. Two lanes would then lose a quarter of the capacity."""


class Scheduler[Job]:
    """Holds the waiting jobs and the running batches. Iterating yields the waiting jobs."""

    def __init__(self, policy: BatchPolicy, on_room: Callable[[], None] = lambda: None) -> None:
        self.urgent: UrgentLane[Job] = UrgentLane(policy, on_room)
        self.normal: NormalLane[Job] = NormalLane(policy, on_room)
        self._suspects: deque[Ticket[Job]] = deque()

    def __iter__(self) -> Iterator[Ticket[Job]]:
        yield from self._suspects
        yield from self.urgent
        yield from self.normal

    @property
    def waiting(self) -> int:
        """Number of jobs that are not yet in a batch."""
        return len(self._suspects) + len(self.normal.waiting) + self.urgent.jobs_waiting

    @property
    def batches(self) -> list[Batch[Job]]:
        """The batches that have started, but not ended."""
        return [*self.urgent.running, *self.urgent.background, *self.normal.running, *self.normal.background]

    def put(self, ticket: Ticket[Job]) -> None:
        """Add a waiting job."""
        if ticket.suspect:
            self._suspects.append(ticket)
        elif ticket.urgent:
            self.normal.urgent_at = ticket.arrival
            self.urgent.put(ticket)
        else:
            self.normal.put(ticket)

    def keep(self, is_kept: Callable[[Ticket[Job]], bool]) -> None:
        """Remove all other waiting jobs."""
        self._suspects = deque(filter(is_kept, self._suspects))
        self.urgent.keep(is_kept)
        self.normal.keep(is_kept)

    def start_due(self, now: float) -> list[Batch[Job]]:
        """Start the batches that are due, at most one in each lane, and return them."""
        if self._is_isolating:
            return [] if self.batches else [self.normal.start([self._suspects.popleft()], now)]
        batches, guests = [], self._guests()
        if tickets := self.urgent.cut(now, guests):
            if guests:
                self.normal.keep(lambda ticket: ticket not in tickets)
            batches.append(self.urgent.start(tickets, now))
        if not self._do_guests_wait() and (tickets := self.normal.cut(now)):
            batches.append(self.normal.start(tickets, now))
        return batches

    def due_in(self, now: float) -> float | None:
        """Return the seconds until a batch may be due, or None if only a job or a batch can make one due."""
        if self._is_isolating:
            return None
        due = self.urgent.due_in(now, self._guests()), None if self._do_guests_wait() else self.normal.due_in(now)
        return min((seconds for seconds in due if seconds is not None), default=None)

    def _guests(self) -> Sequence[Ticket[Job]]:
        """Return the normal jobs that the next urgent batch may take.

        A backlog stays in its own lane, where no caller waits behind it, unless a batch's fixed cost is too high.
        """
        policy, cost = self.urgent.policy, self.urgent.cost
        if policy.eager or not (self.urgent.queues or self.urgent.running):
            return ()
        full_s = cost.seconds(policy.max_batch_size)
        is_fixed_cost_high = not cost.is_guess and cost.fixed_s > _HIGH_FIXED_SHARE * full_s
        return () if self.normal.has_backlog and not is_fixed_cost_high else self.normal.waiting

    def _do_guests_wait(self) -> bool:
        """Return whether the normal jobs wait for the next urgent batch.

        If one has left them out, they start in their own lane, one batch at a time.
        """
        if not (guests := self._guests()) or not (self.urgent.queues or self.urgent.computing):
            return False
        was_left_out = any(
            batch.started > guests[0].arrival and all(ticket.urgent for ticket in batch.tickets)
            for batch in self.urgent.computing
        )
        return bool(self.normal.computing) or not was_left_out

    @property
    def _is_isolating(self) -> bool:
        """Whether a suspect waits or runs."""
        return bool(self._suspects) or any(batch.tickets[0].suspect for batch in self.batches)
