"""The scheduler's two lanes, which decide which waiting jobs form the next batch.

Normal jobs go in order of arrival, in batches as full as possible. Urgent jobs have callers who give up at a deadline,
so their lane aims at goodput, the rate of answers that arrive in time:

1. Callers take turns (round robin).
2. A caller's jobs go in order of arrival if all of them can be answered in time. Otherwise, those with the most time
   left go first. The others wait until they expire, which takes no computation.
3. The work in flight is limited by time, because a job cannot overtake work that has started.

With a batching window, a lane waits for the window to close before it applies its rules. It then keeps the window's
jobs together, unless that would make one late, or callers queue behind a backlog. Normal jobs may ride along in an
urgent batch as *guests*, so that both kinds share one ONNX run.

This module does no I/O, and reads no clock. All times are seconds on one monotonic clock.
"""

import math
from collections import deque
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice, zip_longest
from operator import attrgetter
from statistics import median_low
from typing import Final

from worker.batch.plan import BatchPolicy
from worker.batch.scheduling.cost_model import DISTINCT_SIZE_RATIO, CostModel, RunCost

_CALLERS_NEAR_S: Final = 60.0
"""Seconds after an urgent job during which further ones are expected, so that batches are kept short for them."""

_SLICE_S: Final = 0.25
"""Work that an urgent batch may take. Two are in flight, which together take the promised 500 ms."""
_SLICE_LONE_JOBS: Final = 3
"""An urgent batch may also take as long as so many lone jobs.

A model with a high fixed cost per run, as on a GPU, then keeps about four fifths of its throughput at worst.
"""
_WINDOW_THROUGHPUT: Final = 0.95
"""Share of full batches' throughput that short ones must keep if there is a window, which is set to gain throughput."""
_BATCHES_PER_TIMEOUT: Final = 6
"""Batches that must fit into the shortest timeout, even if that costs more throughput.

A job waits for two batches and runs in a third, and normal jobs may take half of the processor.
"""
_BURST_S: Final = 0.25
"""Jobs that arrive within this time are one burst and no backlog, even if the window is shorter."""
_BACKLOG_MEMORY_S: Final = 60.0
"""Seconds after a backlog of callers during which batches stay short, because it is likely to come back."""
_WINDOW_MARGIN_S: Final = 0.1
"""A window closes so long before the last moment at which its jobs could start in time. Estimates and timers err."""
_FIRST_SIZE: Final = 8
"""Size of a slow model's first batch of several jobs. Its time shows whether larger ones are worth it."""
_ENOUGH_WORK_S: Final = 0.1
"""Two batches with so much work keep the threads busy, while the next one is looked up in Redis and parsed."""
_REPLIES: Final = 5
"""Batches whose median time for storing and replying is expected of the next one."""
_REPLY_S: Final = 0.05
"""Time that is kept free for the reply to reach its caller."""
_GRACE_S: Final = 0.05
"""A job is rejected so long after its deadline, because a client starts its timer a little after it sets the deadline.

Otherwise the error `expired` could reach the caller before its timeout does.
"""
_GATHER_S: Final = 0.025
"""An expired job waits so much longer for others, because each batch costs round trips to Redis and the broker."""
_CAUTION: Final = 2.0
"""Under overload, a job starts only if it has this multiple of its estimated time left.

The estimates for short batches can be half of the true time, and busy callers read their replies late.
"""
_SIZE: Final = attrgetter("size")
_DEADLINE: Final = attrgetter("deadline")


@dataclass(eq=False, slots=True)
class Ticket[Job]:
    """What the scheduler knows about a job.

    Attributes:
        size: the job's weight in bytes.
        suspect: whether the job must run alone.
        caller: identifies who waits for the job.
        deadline: after this time, the job is rejected instead of computed.
    """

    item: Job
    arrival: float
    size: int = 0
    urgent: bool = False
    suspect: bool = False
    caller: Hashable = None
    deadline: float = math.inf


@dataclass(eq=False, slots=True)
class Batch[Job]:
    """Jobs that run together. They report their progress here, so that later batches can start before they end.

    Attributes:
        jobs_left: the number that it has yet to compute. At first, these are all that have not expired.
        computed_at: when it last computed a job.
    """

    tickets: Sequence[Ticket[Job]]
    lane: Lane[Job]
    started: float
    jobs_left: int
    computed_at: float | None = None

    @property
    def is_urgent(self) -> bool:
        """Whether it is of the urgent lane, and must not queue behind the others' work. It may have normal guests."""
        return isinstance(self.lane, UrgentLane)

    @property
    def is_in_flight(self) -> bool:
        """Whether it counts towards `max_in_flight`."""
        return self in self.lane.running

    def expect_jobs(self, jobs: int) -> None:
        """Record how many of its jobs need computing, now that they have been read."""
        self.jobs_left = jobs
        if not jobs:
            self.free_features_stage()

    def free_features_stage(self) -> None:
        """Free the features stage, if this batch occupies it."""
        if self.lane.in_features is self:
            self.lane.in_features = None
            self.lane.on_room()

    def record_run(self, run: RunCost, now: float) -> None:
        """Record what it took to compute some of its jobs."""
        self.lane.cost.observe(run)
        self.lane.computed_at = self.computed_at = now

    def finish_jobs(self, jobs: int) -> None:
        """Record that so many of its jobs need no more computation."""
        self.jobs_left = max(0, self.jobs_left - jobs)
        if jobs and self.is_urgent:
            self.lane.on_room()

    def move_to_background(self) -> None:
        """Go on without counting towards `max_in_flight`, so that later batches need not wait for this one."""
        self.free_features_stage()
        if self.is_in_flight:
            self.lane.running.remove(self)
            self.lane.background.append(self)
            self.lane.on_room()


@dataclass(eq=False)
class Lane[Job]:
    """The running batches of one priority. Subclasses hold the waiting jobs.

    Attributes:
        on_room: called when a further batch may be able to start.
        running: the batches that count towards `max_in_flight`, oldest first.
        background: the batches that have only large jobs or a slow canary's jobs left, which do not.
        in_features: the batch that occupies the features stage.
        progress_at: when the oldest batch last changed.
        computed_at: when a batch last computed a job.
        replies_s: how long the last batches went on after they had computed their jobs.
    """

    policy: BatchPolicy
    on_room: Callable[[], None] = lambda: None
    cost: CostModel = field(default_factory=CostModel)
    running: list[Batch[Job]] = field(default_factory=list)
    background: list[Batch[Job]] = field(default_factory=list)
    in_features: Batch[Job] | None = None
    progress_at: float = -math.inf
    computed_at: float = -math.inf
    replies_s: deque[float] = field(default_factory=lambda: deque([0.0], maxlen=_REPLIES))

    @property
    def is_free(self) -> bool:
        """Whether the features stage is free, and fewer than `max_in_flight` batches run."""
        return self.in_features is None and len(self.running) < self.policy.max_in_flight

    @property
    def computing(self) -> list[Batch[Job]]:
        """The running batches that have jobs left to compute."""
        return [batch for batch in self.running if batch.jobs_left]

    @property
    def in_flight_s(self) -> float:
        """The time that the running batches are expected to compute."""
        return sum(self.cost.seconds(batch.jobs_left) for batch in self.computing)

    def start(self, tickets: Sequence[Ticket[Job]], now: float) -> Batch[Job]:
        """Record that these jobs start as a batch."""
        batch = Batch(tickets, self, now, jobs_left=sum(ticket.deadline >= now for ticket in tickets))
        if not self.running and not self.background:
            self.progress_at = now
        self.running.append(batch)
        self.in_features = batch
        return batch

    def end(self, batch: Batch[Job], now: float) -> None:
        """Record that a batch has ended."""
        batch.free_features_stage()
        if not self.running or batch is self.running[0]:  # Other batches may pass one that hangs.
            self.progress_at = now
        if batch in self.background:
            self.background.remove(batch)
            return
        self.running.remove(batch)
        if batch.computed_at is not None:
            self.replies_s.append(now - batch.computed_at)


@dataclass(eq=False)
class NormalLane[Job](Lane[Job]):
    """Batches jobs in order of arrival.

    Attributes:
        urgent_at: when the last job arrived in the urgent lane.
    """

    waiting: deque[Ticket[Job]] = field(default_factory=deque)
    urgent_at: float = -math.inf

    def __iter__(self) -> Iterator[Ticket[Job]]:
        return iter(self.waiting)

    @property
    def has_backlog(self) -> bool:
        """Whether a full batch waits or is being computed."""
        sizes = [len(self.waiting), *(len(batch.tickets) for batch in self.computing)]
        return max(sizes) >= self.policy.max_batch_size

    def put(self, ticket: Ticket[Job]) -> None:
        """Add a waiting job."""
        self.waiting.append(ticket)

    def keep(self, is_kept: Callable[[Ticket[Job]], bool]) -> None:
        """Remove all other waiting jobs."""
        self.waiting = deque(filter(is_kept, self.waiting))

    def due_in(self, now: float) -> float | None:
        """Return the seconds until the next batch is due, or None if that depends on something other than time."""
        if not self.waiting or not self.is_free:
            return None
        return self.policy.window_left_s(len(self.waiting), self.waiting[0].arrival, now, is_busy=bool(self.running))

    def cut(self, now: float) -> list[Ticket[Job]]:
        """Remove and return the jobs of the next batch, or none if no batch is due."""
        if (due_in_s := self.due_in(now)) is None or due_in_s > 0:
            return []
        are_callers_near = now < self.urgent_at + _CALLERS_NEAR_S
        most = self.policy.short_size(self.cost.jobs_within) if are_callers_near and self.policy.eager else None
        return self.policy.cut(self.waiting, _SIZE, most)


@dataclass(eq=False)
class UrgentLane[Job](Lane[Job]):
    """Batches the jobs of waiting callers, by the rules at the top of this module.

    Attributes:
        queues: each caller's jobs in order of arrival. The caller whose turn is next comes first.
        backlog_at: when a job last waited behind more than a full batch of urgent jobs from before its window.
    """

    queues: dict[Hashable, list[Ticket[Job]]] = field(default_factory=dict)
    backlog_at: float = -math.inf

    def __iter__(self) -> Iterator[Ticket[Job]]:
        return (ticket for queue in self.queues.values() for ticket in queue)

    @property
    def jobs_waiting(self) -> int:
        """Number of jobs in all callers' queues."""
        return sum(map(len, self.queues.values()))

    def put(self, ticket: Ticket[Job]) -> None:
        """Add a waiting job."""
        self.queues.setdefault(_queue_of(ticket), []).append(ticket)

    def keep(self, is_kept: Callable[[Ticket[Job]], bool]) -> None:
        """Remove all other waiting jobs."""
        self.queues = {name: kept for name, queue in self.queues.items() if (kept := list(filter(is_kept, queue)))}

    def due_in(self, now: float, guests: Sequence[Ticket[Job]] = ()) -> float | None:
        """Return the seconds until the window closes or expired jobs are due, or None if no timer is needed."""
        if not self.queues or not self.is_free:
            return None
        if window_left_s := self._window_left_s(now, guests):
            return window_left_s
        first_deadline = min(map(_DEADLINE, self))
        return None if first_deadline == math.inf else max(_GATHER_S, first_deadline + _GRACE_S - now)

    def cut(self, now: float, guests: Sequence[Ticket[Job]] = ()) -> list[Ticket[Job]]:
        """Remove and return the jobs of the next batch, or none if no batch should start yet.

        The batch may also have some of the `guests`. The caller must remove those from their own lane.
        """
        if not self.queues or not self.is_free or self._window_left_s(now, guests):
            return []
        expired = [ticket for ticket in self if ticket.deadline + _GRACE_S < now]
        size = self._next_size(now)
        chosen = self._choose(size, now) if size else []
        if not chosen and all(now < ticket.deadline + _GRACE_S + _GATHER_S for ticket in expired):
            return []
        riding = self._forecast(now).fitting(guests, beside=chosen, size=size) if guests and chosen else []
        # Expired jobs need no computation. They fill the room that the others leave.
        tickets = self.policy.cut(deque(chosen + riding + expired), _SIZE)
        taken = set(tickets)
        for ticket in filter(taken.__contains__, chosen):
            self._move_to_back(_queue_of(ticket))
        self.keep(lambda ticket: ticket not in taken)
        return tickets

    def _move_to_back(self, name: Hashable) -> None:
        """Move a caller's queue to the back."""
        self.queues[name] = self.queues.pop(name)

    def _window_left_s(self, now: float, guests: Sequence[Ticket[Job]]) -> float:
        """Return for how long the waiting jobs still wait for others. A deadline can close the window early."""
        if self.policy.eager:
            return 0.0
        jobs = self.jobs_waiting + len(guests)
        first_arrival = min(queue[0].arrival for queue in (*self.queues.values(), guests) if queue)
        if not (left_s := self.policy.window_left_s(jobs, first_arrival, now)):
            return 0.0
        last_start = min(map(_DEADLINE, self)) - _REPLY_S - self.cost.seconds(jobs) - _WINDOW_MARGIN_S
        return max(0.0, min(left_s, last_start - now))

    def _note_backlog(self, now: float) -> None:
        """Record the time if the newest job finds more than a full batch of urgent jobs from before its window."""
        window_start = max(ticket.arrival for ticket in self) - max(self.policy.max_wait, _BURST_S)
        if sum(ticket.arrival < window_start for ticket in self._held()) > self.policy.max_batch_size:
            self.backlog_at = now

    def _next_size(self, now: float) -> int:
        """Return how many jobs the next batch may have, or 0 if it should wait."""
        cost, full, computing = self.cost, self.policy.max_batch_size, [batch.jobs_left for batch in self.computing]
        slice_s = max(_SLICE_S, _SLICE_LONE_JOBS * cost.seconds(1))
        is_quick, has_window = cost.seconds(full) <= _SLICE_S, not self.policy.eager
        if has_window and not is_quick:
            self._note_backlog(now)
        # A batch that would only wait behind two others had better wait here, where it can grow.
        if len(computing) > 1 and self.in_flight_s > (_ENOUGH_WORK_S if self.jobs_waiting < full else slice_s):
            return 0
        if is_quick or (has_window and now >= self.backlog_at + _BACKLOG_MEMORY_S):
            return full
        size = min(full, cost.jobs_within(slice_s))
        if has_window:
            size = max(size, self._efficient_size())
        if cost.is_guess and size > _FIRST_SIZE:
            return 0 if max(computing, default=1) > 1 else _FIRST_SIZE
        return max(1, size // DISTINCT_SIZE_RATIO) if cost.lacks_varied_sizes([size, *computing]) else size

    def _efficient_size(self) -> int:
        """Return the size that keeps nearly the throughput of full batches, as far as the callers' timeouts allow."""
        size = self.cost.jobs_keeping(_WINDOW_THROUGHPUT, of_jobs=self.policy.max_batch_size)
        timeout_s = min(ticket.deadline - ticket.arrival for ticket in self._held())
        return size if timeout_s == math.inf else min(size, self.cost.jobs_within(timeout_s / _BATCHES_PER_TIMEOUT))

    def _held(self) -> Iterator[Ticket[Job]]:
        """Yield the urgent jobs that wait or are being computed."""
        tickets = chain(self, *(batch.tickets for batch in self.computing))
        return (ticket for ticket in tickets if ticket.urgent)

    def _forecast(self, now: float) -> _Forecast:
        busy_s = 0.0
        if computing := self.computing:
            busy_s = max(0.0, max(self.computed_at, computing[0].started) + self.in_flight_s - now)
        return _Forecast(self.cost, now, busy_s + median_low(self.replies_s), self.policy.max_batch_size)

    def _choose(self, size: int, now: float) -> list[Ticket[Job]]:
        """Return up to `size` jobs that should be computed next, in round-robin order."""
        forecast = self._forecast(now)
        queues = [[ticket for ticket in queue if ticket.deadline >= now] for queue in self.queues.values()]
        overloaded = {
            _queue_of(ticket)
            for position, ticket in enumerate(_round_robin(queues), start=1)
            if forecast.needed_s(position) > forecast.left_s(ticket)
        }
        for queue in queues:
            if queue and _queue_of(queue[0]) in overloaded:
                queue.sort(key=_DEADLINE, reverse=True)
        candidates = list(_round_robin(queues))
        chosen = forecast.in_time(candidates, size, cautious_for=overloaded)
        is_complete = len(chosen) == min(size, len(candidates))
        # A batch that deadlines have cut short must still be worth its fixed cost. A lone job would not reveal that.
        if is_complete or (len(chosen) > 1 and self.cost.seconds(len(chosen)) >= 2 * self.cost.fixed_s):
            return chosen
        if self.computing:
            return []
        # An idle lane loses nothing by trying, and its estimates may be out of date.
        return forecast.in_time(candidates, size) or sorted(candidates, key=_DEADLINE)[-1:]


@dataclass(frozen=True, slots=True)
class _Forecast:
    """Predicts when jobs would be answered.

    Attributes:
        waits_s: the time until the running batches are computed, plus that for storing and replying.
        batch_size: the size of a full batch.
    """

    cost: CostModel
    now: float
    waits_s: float
    batch_size: int

    def needed_s(self, jobs: int) -> float:
        """Return the time until so many more jobs have been answered."""
        return self.waits_s + self.cost.seconds(jobs, batches=math.ceil(jobs / self.batch_size))

    def left_s[Job](self, ticket: Ticket[Job]) -> float:
        """Return the time within which a job must be answered."""
        return ticket.deadline - self.now - _REPLY_S

    def in_time[Job](
        self, candidates: Iterable[Ticket[Job]], size: int, cautious_for: Container[Hashable] = ()
    ) -> list[Ticket[Job]]:
        """Return the first jobs, up to `size`, that would all be in time as one batch."""
        chosen: list[Ticket[Job]] = []
        allowed_s = math.inf  # The jobs of a batch are answered together, so the first deadline limits it.
        for ticket in candidates:
            needed_s = self.needed_s(len(chosen) + 1)
            if len(chosen) == size or needed_s > allowed_s:
                break
            left_s = self.left_s(ticket) / (_CAUTION if _queue_of(ticket) in cautious_for else 1.0)
            if needed_s <= left_s:
                chosen.append(ticket)
                allowed_s = min(allowed_s, left_s)
        return chosen

    def fitting[Job](
        self, guests: Sequence[Ticket[Job]], beside: Sequence[Ticket[Job]], size: int
    ) -> list[Ticket[Job]]:
        """Return the first guests that can join these jobs in a batch of `size` without making one of them late."""
        allowed_s, room = min(map(self.left_s, beside)), size - len(beside)
        numbered = enumerate(islice(guests, room), start=len(beside) + 1)
        return [guest for position, guest in numbered if self.needed_s(position) <= allowed_s]


def _queue_of[Job](ticket: Ticket[Job]) -> Hashable:
    """Name a job's queue. Jobs without a deadline have their own, so that overload never changes their order."""
    return ticket.caller, ticket.deadline == math.inf


def _round_robin[Job](queues: Iterable[Sequence[Ticket[Job]]]) -> Iterator[Ticket[Job]]:
    """Yield the first job of each queue, then the second of each, and so on."""
    return (ticket for row in zip_longest(*queues) for ticket in row if ticket is not None)
