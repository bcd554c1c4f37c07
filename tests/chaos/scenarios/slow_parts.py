"""Scenarios in which nothing fails, but workers are overloaded, or one link is slow.

Callers use `HeimdallClient` and the workers' default settings. The figures are times, so use an idle machine.
"""

import asyncio
import gc
import math
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from typing import Final

import redis

import heimdall
from heimdall.wire.result import RESULT_KEY_PREFIX
from tests.chaos import broker_side, injection
from tests.chaos.oracle import Answer, Evidence, judge
from tests.chaos.passages import through
from tests.chaos.workers import Worker, wait_for
from tests.chaos.world import World
from tests.support.models import SAMPLE_RATE, tone

_GOODPUT: Final = 0.8
_LOUD: Final = 100.0
PROMISED_S: Final = 0.5
_DEFAULT_TIMEOUT_S: Final = 10.0
_SAMPLES_OF_4_MB: Final = 500_000


@dataclass(frozen=True)
class Call:
    """A call's start on the monotonic clock, and how long it waited: for ever, if it got no result."""

    began: float
    waited_s: float


@dataclass
class Callers:
    """Makes calls, and remembers the jobs for the final account.

    Attributes:
        costly_every: if not 0, one job in so many is costly; see `injection.COSTLY_FACTOR`.
    """

    world: World
    costly_every: int = 0
    expected_code: str = ""
    confirmed: set[str] = field(default_factory=set)
    wrong_errors: list[str] = field(default_factory=list)
    numbers: count = field(default_factory=count)

    async def call(self, client: heimdall.HeimdallClient, timeout_s: float, samples: int = 1024) -> Call:
        """Locate one capture. The only errors that are expected are the timeout and `expected_code`."""
        number, began = next(self.numbers), time.monotonic()
        job, is_costly = (
            f"call-{number}",
            bool(self.costly_every) and random.Random(number).random() < 1 / self.costly_every,
        )
        try:
            await client.locate(_capture(samples, _LOUD if is_costly else 0.5), job_id=job, timeout=timeout_s)
        except heimdall.LocalizationTimeout as error:
            self.confirmed |= {job} if error.confirmed else set()
        except heimdall.HeimdallError as error:
            if getattr(error, "code", None) == self.expected_code:
                self.confirmed.add(job)
            else:
                self.wrong_errors.append(repr(error))
        else:
            self.confirmed.add(job)
            return Call(began, time.monotonic() - began)
        return Call(began, math.inf)

    async def offer(
        self,
        client: heimdall.HeimdallClient,
        per_s: float,
        seconds: float,
        timeout_s: float = _DEFAULT_TIMEOUT_S,
        samples: int = 1024,
    ) -> asyncio.Future[list[Call]]:
        """Begin calls at a steady rate. Return when the last has begun, with a future of them all."""
        began, calls = time.monotonic(), []
        for number in range(round(per_s * seconds)):
            await asyncio.sleep(began + number / per_s - time.monotonic())
            calls.append(asyncio.create_task(self.call(client, timeout_s, samples)))
        return asyncio.gather(*calls)

    def run(self, program: Callable[[heimdall.HeimdallClient], Awaitable[None]], url: str = "") -> None:
        """Run a program with a connected client."""

        async def connected() -> None:
            async with heimdall.HeimdallClient(url or self.world.amqp_url) as client:
                await program(client)

        gc.freeze()  # With MLflow imported, a full collection would stop all callers for half a second.
        try:
            asyncio.run(connected())
        finally:
            gc.unfreeze()

    def account(self) -> None:
        """Check that every confirmed job has a stored outcome."""
        world = self.world
        world.check("errors other than the timeout", not self.wrong_errors, self.wrong_errors[:1] or 0, 0)
        with redis.Redis.from_url(world.redis_url) as store:

            def stored() -> set[str]:
                jobs = sorted(self.confirmed)
                values = store.mget([RESULT_KEY_PREFIX + job for job in jobs])
                return {job for job, value in zip(jobs, values, strict=True) if value}

            wait_for(lambda: stored() == self.confirmed, 120, 1.0)
            outcomes = dict.fromkeys(stored(), Answer(""))
        jobs, left = frozenset(self.confirmed), broker_side.ready(world.amqp_url, broker_side.JOBS)
        evidence = Evidence(jobs, jobs, outcomes, left=left, foreign=None, replies_lost=True, events_lost=True)
        world.verdict = judge(evidence)


def overload(world: World, **settings: str) -> None:
    """Offer one worker 150 % and 300 % of its capacity, with models of 10 and 100 ms per job (scenarios 53, 63)."""
    callers, (worker, set_job_s) = Callers(world), adjustable_worker(world, **settings)

    async def trial(client: heimdall.HeimdallClient, job_s: float, load: float, timeout_s: float) -> None:
        set_job_s(job_s)
        capacity = 1 / job_s  # An upper bound. The rate of a short burst is up to a fifth too low.
        seconds = 2 * timeout_s + world.size("{:g} s measured per load", 10.0, 30.0)
        began = time.monotonic()
        during = await callers.offer(client, load * capacity, seconds, timeout_s)
        after = await callers.offer(client, 2, timeout_s + 10.0, timeout_s)
        start, end = began + 2 * timeout_s, began + seconds
        share = sum(start < call.began + call.waited_s <= end for call in await during) / (end - start) / capacity
        name = f"{1000 * job_s:g} ms per job, {load:.0%} load, timeout {timeout_s:g} s"
        world.check(f"{name}: goodput", share >= _GOODPUT, f"{share:.0%} of {capacity:.0f}/s", f"≥ {_GOODPUT:.0%}")
        later_s = p95(await after, since=end + timeout_s)
        world.check(f"{name}: P95 one timeout later, s", later_s < PROMISED_S, later_s, f"< {PROMISED_S}")

    async def program(client: heimdall.HeimdallClient) -> None:
        for job_s, load in ((0.1, 1.5), (0.1, 3.0), (0.01, 1.5), (0.01, 3.0)):
            await trial(client, job_s, load, 2.0)
        await trial(client, 0.01, 2.0, _DEFAULT_TIMEOUT_S)

    callers.run(program)
    shed = worker.metric("heimdall_shed_jobs_total")
    world.check("jobs counted as given up", shed > 0, int(shed), "> 0")
    callers.account()


def greedy_caller(world: World) -> None:
    """Let one program keep 40 calls going, while another calls twice a second (scenario 56)."""
    callers, (_, set_job_s) = Callers(world), adjustable_worker(world)
    set_job_s(0.1)

    async def keep_calling(client: heimdall.HeimdallClient, until: float) -> None:
        while time.monotonic() < until:
            await callers.call(client, _DEFAULT_TIMEOUT_S)

    async def program(modest: heimdall.HeimdallClient) -> None:
        async with heimdall.HeimdallClient(world.amqp_url) as greedy:
            flood = asyncio.gather(*(keep_calling(greedy, time.monotonic() + 25) for _ in range(40)))
            await asyncio.sleep(5)
            waited_s = p95(await (await callers.offer(modest, 2, 20)))
            await flood
        world.check("the modest caller's P95, s", waited_s < 1.5, waited_s, "< 1.5")

    callers.run(program)
    callers.account()


def thin_uplink(world: World) -> None:
    """Send a job of 4 MB over 0.5 Mbit/s (scenario 57)."""
    callers, (worker,) = Callers(world), world.fleet(1)
    proxy, url = world.exits.enter_context(through(world.amqp_url))
    proxy.bytes_per_s = 0.5e6 / 8

    async def program(client: heimdall.HeimdallClient) -> None:
        call = await callers.call(client, 100.0, _SAMPLES_OF_4_MB)
        world.check("seconds until the answer", call.waited_s < math.inf, call.waited_s, "within the timeout")

    callers.run(program, url)
    deliveries = worker.metric("heimdall_deliveries_total")
    world.check("copies that arrived", deliveries == 1, int(deliveries), 1)
    callers.account()


def adjustable_worker(world: World, workers: int = 1, **settings: str) -> tuple[Worker, Callable[[float], object]]:
    """Start workers. Return the first, and a function that sets how many seconds more their model needs per job."""
    file = world.directory / f"job-s-{len(world.fleets)}"
    file.write_text("0")
    first, *_ = world.fleet(workers, env={injection.SLOW: str(file)} | settings)
    return first, lambda job_s: file.write_text(str(job_s))


@cache
def _capture(samples: int, amplitude: float) -> heimdall.Capture:
    """Make each capture once. Otherwise, the callers would be overloaded before the worker on a slow machine."""
    receivers = [heimdall.receiver("a", latitude=45, longitude=7.5)]
    return heimdall.Capture(samples=tone(n=samples, amplitude=amplitude), sample_rate=SAMPLE_RATE, receivers=receivers)


def p95(calls: Sequence[Call], since: float = 0.0) -> float:
    """Return the 95th percentile of the waits of the calls that began since then."""
    waited_s = sorted(call.waited_s for call in calls if call.began >= since)
    return waited_s[math.ceil(0.95 * len(waited_s)) - 1]
