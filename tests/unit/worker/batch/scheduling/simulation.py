"""A seeded simulation of callers, a queue with a prefetch, and one worker, around the real scheduler."""

import heapq
import itertools
import math
import random
from collections import deque
from dataclasses import dataclass

from worker.batch.plan import BatchPolicy
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.scheduling.lanes import Ticket
from worker.batch.scheduling.scheduler import Scheduler

PREFETCH = 128
ROUND_TRIPS_S = 0.01
"""What a batch needs for Redis and the broker, during which the model is free for the next one."""


@dataclass
class Model:
    """A model whose run takes `fixed_s`, plus `job_s` for each job."""

    job_s: float
    fixed_s: float = 0.0

    @property
    def capacity(self):
        """Jobs per second, in full batches."""
        return 32 / (self.fixed_s + 32 * self.job_s)


@dataclass
class Call:
    """A job, and what has become of it."""

    sent: float
    timeout: float
    caller: str
    ended: float = math.inf
    computed: bool = False
    urgent: bool = True

    @property
    def waited(self):
        """Seconds until the answer, or infinity if none came in time."""
        return self.ended - self.sent if self.computed and self.ended <= self.sent + self.timeout else math.inf


class Simulation:
    """Runs calls in simulated time.

    Args:
        clock_error_s: by how much the worker's clock is behind the callers'.
        window_s: the batching window, if there is one.
    """

    def __init__(self, model, seed=0, clock_error_s=0.0, window_s=None):
        self.model, self.clock_error_s = model, clock_error_s
        self.random = random.Random(seed)
        self.scheduler = Scheduler(BatchPolicy(max_wait=window_s or 0.0, eager=window_s is None))
        self.calls, self.batch_sizes = [], []
        self.now = self._model_free_at = 0.0
        self._queue, self._held = deque(), 0
        self._events, self._order = [], itertools.count()

    def at(self, time, action):
        """Plan an action."""
        heapq.heappush(self._events, (time, next(self._order), action))

    def call(self, time, timeout=math.inf, caller="a", then=lambda: None, *, urgent=True):
        """Plan one call, and an action for when it has ended."""
        self.calls.append(call := Call(time, timeout, caller, urgent=urgent))
        self.at(time, lambda: self._queue.append((call, then)))
        return call

    def offer(self, per_s, start, end, timeout, caller="a", *, urgent=True):
        """Plan calls at random times."""
        times = sorted(self.random.uniform(start, end) for _ in range(round(per_s * (end - start))))
        return [self.call(time, timeout, caller, urgent=urgent) for time in times]

    def keep_calling(self, end, caller, timeout=10.0):
        """Call again whenever the last call has ended."""
        if self.now < end:
            self.call(self.now, timeout, caller, lambda: self.keep_calling(end, caller, timeout))

    def run(self):
        """Run until nothing is left to do."""
        while self._events:
            self.now, _, action = heapq.heappop(self._events)
            action()
            while self._queue and self._held < PREFETCH:
                self._deliver(*self._queue.popleft())
            while batches := self.scheduler.start_due(self.now):
                for batch in batches:
                    self._start(batch)
            due_s = self.scheduler.due_in(self.now)
            if due_s and (not self._events or self.now + due_s < self._events[0][0]):
                self.at(self.now + due_s + 1e-9, lambda: None)

    def goodput(self, start, end):
        """Return the answers per second that arrived in time, in this period."""
        return sum(start <= call.ended < end and call.waited < math.inf for call in self.calls) / (end - start)

    def _deliver(self, call, then):
        self._held += 1
        deadline = call.sent + call.timeout + self.clock_error_s
        self.scheduler.put(Ticket((call, then), self.now, urgent=call.urgent, caller=call.caller, deadline=deadline))

    def _start(self, batch):
        done = self.now
        if batch.jobs_left:
            self.batch_sizes.append(batch.jobs_left)
            seconds = (self.model.fixed_s + batch.jobs_left * self.model.job_s) * self.random.uniform(0.8, 1.2)
            done = self._model_free_at = max(self.now, self._model_free_at) + seconds
            self.at(done, lambda: self._computed(batch, seconds))
        self.at(self.now + 0.001, batch.free_features_stage)
        for ticket in batch.tickets:
            is_computed = ticket.deadline >= self.now
            end = (done if is_computed else self.now) + ROUND_TRIPS_S
            self.at(end, lambda ticket=ticket, is_computed=is_computed: self._settle(*ticket.item, is_computed))
        self.at(done + ROUND_TRIPS_S, lambda: batch.lane.end(batch, self.now))

    def _computed(self, batch, seconds):
        batch.record_run(RunCost(batch.jobs_left, seconds), self.now)
        batch.finish_jobs(batch.jobs_left)

    def _settle(self, call, then, is_computed):
        call.ended, call.computed = self.now, is_computed
        self._held -= 1
        then()


def p95(calls):
    """Return the 95th percentile of the calls' waiting times."""
    return sorted(call.waited for call in calls)[int(0.95 * len(calls))]
