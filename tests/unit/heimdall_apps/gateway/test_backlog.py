"""Admission control, before a simulated worker that answers jobs in order of arrival."""

import heapq
import itertools
import math
import random
from collections import deque
from dataclasses import dataclass

import pytest

from heimdall_apps.gateway.backlog import Asker, Backlog

TIMEOUT_S = 30.0


@dataclass
class Request:
    """A request, and what has become of it."""

    asker: Asker
    sent: float
    patience_s: float
    then: object
    answered: float = math.inf
    is_refused: bool = False


class World:
    """A gateway and a worker, which computes up to `batch` jobs at a time, and needs `fixed_s` more for each batch."""

    def __init__(self, job_s, batch=3, jitter=0.1, seed=0, fixed_s=0.0):
        self.fixed_s = fixed_s
        self.job_s, self.batch, self.jitter, self.random = job_s, batch, jitter, random.Random(seed)
        self.backlog, self.requests, self.queue, self.now = Backlog(), [], deque(), 0.0
        self.is_busy, self.down_until = False, 0.0
        self._events, self._order = [], itertools.count()

    def at(self, time, action):
        """Plan an action."""
        heapq.heappush(self._events, (time, next(self._order), action))

    def ask(self, time, caller="a", patience_s=TIMEOUT_S, then=lambda: None, timeout_s=TIMEOUT_S, agent=""):
        """Plan a request. The caller hangs up after `patience_s`, unless the gateway's timeout comes first."""
        request = Request(Asker(caller, timeout_s, agent), time, min(patience_s, timeout_s), then)
        self.requests.append(request)
        self.at(time, lambda: self._arrive(request))
        return request

    def offer(self, per_s, start, end, **options):
        """Plan requests at random times."""
        return [self.ask(self.random.uniform(start, end), **options) for _ in range(round(per_s * (end - start)))]

    def keep_asking(self, end, **options):
        """Ask again whenever the last request has ended."""
        if self.now < end:
            self.ask(self.now, then=lambda: self.keep_asking(end, **options), **options)

    def run(self):
        """Run until nothing is left to do."""
        while self._events:
            self.now, _, action = heapq.heappop(self._events)
            action()
            if self.queue and not self.is_busy:
                self._compute([self.queue.popleft() for _ in range(min(self.batch, len(self.queue)))])
        return self

    def goodput(self, start, end):
        """Return the answers in time in this period, as a share of the capacity."""
        in_time = [each for each in self.requests if each.answered <= each.sent + each.patience_s]
        return sum(start <= each.answered < end for each in in_time) * self.job_s / (end - start)

    @property
    def refused(self):
        """Number of refusals."""
        return sum(request.is_refused for request in self.requests)

    def _arrive(self, request):
        asker, job = request.asker, str(id(request))
        if self.backlog.excess_s(asker, self.now):
            request.is_refused = True
            self.at(self.now + 1, request.then)
            return
        self.backlog.sent(asker, job, self.now)
        self.queue.append(request)

        def give_up():
            if request.answered == math.inf:
                self.backlog.abandoned(asker, job, self.now, has_hung_up=request.patience_s < asker.timeout_s)
                request.then()

        self.at(self.now + request.patience_s, give_up)

    def _compute(self, batch):
        def reply():
            self.is_busy = False
            for request in batch:
                request.answered = self.now
                self.backlog.answered(str(id(request)), self.now)
                if self.now < request.sent + request.patience_s:
                    self.at(self.now + 0.001, request.then)

        self.is_busy = True
        seconds = (self.fixed_s + len(batch) * self.job_s) * self.random.uniform(1 - self.jitter, 1 + self.jitter)
        self.at(max(self.now, self.down_until) + seconds, reply)


@pytest.mark.parametrize("load", [1.5, 3.0])
@pytest.mark.parametrize(
    ("job_s", "batch", "patience_s"),
    [(0.25, 3, TIMEOUT_S), (0.25, 3, 5.0), (0.04, 32, TIMEOUT_S), (0.05, 5, 2.0), (0.1, 3, 10.0), (2.0, 3, TIMEOUT_S)],
)
def test_overloaded_gateway_answers_nearly_all_that_the_worker_computes(job_s, batch, patience_s, load):
    """That also holds for callers that hang up early. Afterwards, nothing is refused."""
    world = World(job_s, batch)
    world.offer(load / job_s, 0, 240, patience_s=patience_s)
    later = world.offer(0.3 / job_s, 240 + TIMEOUT_S, 300, patience_s=patience_s)
    assert world.run().goodput(0, 240) >= 0.8
    assert not any(request.is_refused for request in later)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("job_s", "batch", "callers"), [(0.1, 3, 100), (0.1, 3, 270), (0.04, 32, 600), (2.0, 3, 10)])
def test_patient_callers_are_not_refused(job_s, batch, callers, seed):
    """They wait for up to nine tenths of the timeout."""
    world = World(job_s, batch, seed=seed)
    for _ in range(callers):
        world.keep_asking(90)
    assert world.run().refused == 0


@pytest.mark.parametrize("seconds", [0.01, 3.0, 10.0])
def test_burst_is_not_refused_because_the_worker_had_little_to_do(seconds):
    """The rate of replies before it was only that of the requests."""
    world = World(0.1)
    world.offer(1, 0, 60)
    world.offer(250 / seconds, 20, 20 + seconds)
    assert world.run().refused == 0


@pytest.mark.parametrize(("callers", "outage_s"), [(0, 10), (0, 50), (100, 10)])
def test_nothing_is_refused_in_an_outage_or_after_it(callers, outage_s):
    """The backlog that it leaves takes less than the timeout, although some requests have timed out."""
    world = World(0.1)
    world.offer(5 * (not callers), 0, 150)
    for _ in range(callers):
        world.keep_asking(150)
    world.at(30, lambda: setattr(world, "down_until", 30 + outage_s))
    assert world.run().refused == 0


def test_jobs_queue_in_an_outage_even_after_an_overload():
    """Without replies, nothing is known of the workers that will return."""
    world = World(0.1)
    world.offer(20, 0, 80)
    world.at(50, lambda: setattr(world, "down_until", 200))
    world.run()
    assert any(request.is_refused for request in world.requests)
    assert not any(request.is_refused for request in world.requests if request.sent > 56)


def test_added_workers_are_noticed_before_refusals_begin():
    """The backlog would take too long at the earlier rate, but not at the present one."""
    world = World(0.4)
    world.offer(6, 0, 90)
    world.at(18, lambda: setattr(world, "job_s", 0.1))
    world.offer(50, 22, 25)
    assert world.run().refused == 0


def test_flood_of_one_caller_does_not_get_another_refused():
    """The modest caller's requests are also answered in time."""
    world = World(0.1)
    world.offer(30, 0, 120, caller="flood")
    modest = world.offer(0.5, 0, 120, caller="modest") + world.offer(100, 90, 90.1, caller="modest")
    assert world.run().refused > 1000
    assert not any(request.is_refused for request in modest)
    assert all(request.answered < request.sent + TIMEOUT_S for request in modest if request.sent > 30)


def test_program_that_is_stopped_does_not_pass_for_an_impatient_one():
    """All its requests end at once. It is then started again."""
    world = World(0.1)
    for _ in range(100):
        world.ask(0, patience_s=1.0)
        world.at(2, lambda: world.keep_asking(60))
    assert world.run().refused == 0


def test_impatient_callers_do_not_get_the_patient_ones_of_their_token_refused():
    """The patient ones wait for 10 s."""
    world = World(0.1)
    world.offer(1, 0, 60, patience_s=2.0)
    for _ in range(100):
        world.keep_asking(60)
    assert world.run().refused == 0


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("share", [0.1, 0.5])
@pytest.mark.parametrize(("fixed_s", "latest_s"), [(2.0, 2.0), (5.0, 2.0), (5.0, 8.0)])
def test_users_who_cancel_do_not_get_the_others_refused(fixed_s, latest_s, share, seed):
    """The model is slow, but never overloaded. Some cancel before the first of the others has been answered."""
    world = World(0.001, batch=32, seed=seed, fixed_s=fixed_s)
    for at in range(4 * 90):
        cancels = world.random.random() < share
        world.ask(at / 4, patience_s=world.random.uniform(0.5, latest_s) if cancels else TIMEOUT_S)
    assert world.run().refused == 0


@pytest.mark.parametrize("cancels", [3, 4, 12])
def test_program_that_has_stopped_hanging_up_is_soon_admitted_again(cancels):
    """Others keep the wait at 6 s. Refused requests cannot show their patience, so some must get in."""
    world = World(0.1)
    for _ in range(60):
        world.keep_asking(90, agent="batch")
    for at in range(cancels):
        world.ask(10 + at, patience_s=2.0)
    patient = [world.ask(12 + cancels + at) for at in range(50)]
    world.run()
    assert not patient[0].is_refused
    assert not any(request.is_refused for request in patient[12:])


@pytest.mark.parametrize("apart", [{"timeout_s": 20.0}, {"agent": "other"}])
def test_hang_ups_say_nothing_about_the_callers_other_programs(apart):
    """The worker pauses twice, so that the patient program's answers prove nothing meanwhile."""
    world = World(0.1)
    world.offer(3, 0, 38, patience_s=2.0)
    patient = world.offer(5, 0, 38, **apart)
    for at, until in ((2, 6), (14, 24)):
        world.at(at, lambda until=until: setattr(world, "down_until", until))
    world.run()
    assert not any(request.is_refused for request in patient)


def test_refusal_of_a_short_timeout_brings_no_margin_for_a_long_one():
    """The patient callers wait for nine tenths of their timeout."""
    world = World(0.1)
    for _ in range(270):
        world.keep_asking(90)
    probes = world.offer(0.25, 5, 90, timeout_s=2.0)
    assert 0 < world.run().refused == sum(probe.is_refused for probe in probes)


@pytest.mark.parametrize("seed", range(3))
def test_few_patient_requests_do_not_hide_that_the_others_hang_up(seed):
    """Nothing tells the two kinds apart. The first backlog, of unknown patience, is not counted."""
    world = World(0.25, seed=seed)
    world.offer(8, 0, 240, patience_s=5.0)
    world.offer(0.5, 0, 240)
    assert world.run().goodput(TIMEOUT_S, 240) >= 0.8


def test_requests_that_each_state_another_timeout_are_protected_too():
    """They pass on what is left of their own callers' time."""
    world = World(0.1)
    for at in range(20 * 240):
        world.ask(at / 20, timeout_s=world.random.uniform(9, 10))
    assert world.run().goodput(0, 240) >= 0.8


def test_jobs_whose_replies_are_lost_do_not_count_for_ever():
    """A lost connection takes its replies with it."""
    world = World(0.1)
    for job in map(str, range(1000)):
        world.backlog.sent(Asker("a", TIMEOUT_S), job, -40.0)
        world.backlog.abandoned(Asker("a", TIMEOUT_S), job, -10.0, has_hung_up=False)
    for _ in range(100):
        world.keep_asking(60)
    assert world.run().refused == 0
