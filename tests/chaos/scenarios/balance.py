"""Scenarios in which the broker must balance the load among three workers that differ, or whose jobs do.

Callers use `HeimdallClient` and the workers' default settings. The figures are times, so use an idle machine.
"""

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

import heimdall
from tests.chaos import injection
from tests.chaos.passages import through
from tests.chaos.scenarios.slow_parts import PROMISED_S, Call, Callers, adjustable_worker, p95
from tests.chaos.workers import Worker, frozen
from tests.chaos.world import World

_MOST_TIMEOUTS: Final = 0.03
_MOST_REJECTED: Final = 0.4
_SAMPLES_OF_280_KB: Final = 35_000


def slow_worker(world: World) -> None:
    """Make one of three workers 20 times slower, and then let it recover (scenario 54)."""
    _, set_other_s = adjustable_worker(world, 2)
    worker, set_job_s = adjustable_worker(world)
    for change in (set_other_s, set_job_s):
        change(0.02)
    _straggler(world, worker, lambda: set_job_s(0.4), lambda: set_job_s(0.02), job_s=0.4, samples=1024)


def worker_behind_a_thin_link(world: World) -> None:
    """Limit the link of one of three workers to 5 Mbit/s, and then restore it (scenario 55)."""
    world.fleet(2)
    proxy, url = world.exits.enter_context(through(world.amqp_url))
    (worker,) = world.fleet(1, env={"HEIMDALL_AMQP_URL": url})
    bytes_per_s = 5e6 / 8
    _straggler(
        world,
        worker,
        lambda: setattr(proxy, "bytes_per_s", bytes_per_s),
        proxy.restore,
        job_s=8 * _SAMPLES_OF_280_KB / bytes_per_s,
        samples=_SAMPLES_OF_280_KB,
    )


def unequal_jobs(world: World) -> None:
    """Run three equal workers at 60 % load, with one job in ten costing 50 times as much (scenario 58)."""
    job_s, (_, set_job_s) = 0.06, adjustable_worker(world, 3)
    set_job_s(job_s)
    mean_s = job_s * (0.9 + 0.1 * injection.COSTLY_FACTOR)
    calls = _check_timeouts(world, Callers(world, costly_every=10), per_s=0.6 * 3 / mean_s)
    share = sum(call.waited_s > injection.COSTLY_FACTOR * job_s for call in calls) / len(calls)
    world.check("calls that took as long as a costly job", share > 0.05, share, "> 0.05")
    _check_named(world)


def rejecting_worker(world: World) -> None:
    """Set one worker's clock a minute ahead, so that it rejects each call at once as expired (scenario 59)."""
    job_s, offset, callers = 0.2, world.directory / "offset", Callers(world, expected_code="expired")
    offset.write_text("60")
    _, set_job_s = adjustable_worker(world, 2)
    set_job_s(job_s)
    world.fleet(1, env={injection.CLOCK: str(offset)})

    async def program(client: heimdall.HeimdallClient) -> None:
        seconds = world.size("{:g} s per load", 20.0, 60.0)
        for load in (0.2, 0.6):
            calls = await (await callers.offer(client, load * 3 / job_s, seconds))
            share = sum(call.waited_s == math.inf for call in calls) / len(calls)
            world.check(f"calls that fail at {load:.0%} load", share <= _MOST_REJECTED, share, f"≤ {_MOST_REJECTED}")

    callers.run(program)
    _check_named(world)
    callers.account()


def unequal_machines(world: World) -> None:
    """Run one fast and two slow workers at 80 % load (scenario 60)."""
    for workers, job_s in ((1, 0.1), (2, 0.4)):
        adjustable_worker(world, workers)[1](job_s)
    _check_timeouts(world, Callers(world), per_s=0.8 * (1 / 0.1 + 2 / 0.4))


def freezing_worker(world: World) -> None:
    """Freeze one of three workers for 8 s in every 12, which is too short to lose its connection (scenario 61)."""
    callers, (worker, set_job_s) = Callers(world), adjustable_worker(world, 3)
    set_job_s(0.03)

    async def program(client: heimdall.HeimdallClient) -> None:
        cycles = round(world.size("12 calls/s; {:g} freezes", 3, 10))
        offering = asyncio.create_task(callers.offer(client, 12, 12 * cycles))
        for _ in range(cycles):
            await asyncio.sleep(4)
            with frozen(worker):
                await asyncio.sleep(8)
        waited_s = p95(await (await offering))
        world.check("P95, s", waited_s < PROMISED_S, waited_s, f"< {PROMISED_S}")

    callers.run(program)
    callers.account()


def _check_timeouts(world: World, callers: Callers, per_s: float) -> list[Call]:
    calls: list[Call] = []

    async def program(client: heimdall.HeimdallClient) -> None:
        seconds = world.size(f"{per_s:.0f} calls/s; {{:g}} s", 60.0, 180.0)
        calls.extend(await (await callers.offer(client, per_s, seconds)))
        share = sum(call.waited_s == math.inf for call in calls) / len(calls)
        world.check("calls that time out", share <= _MOST_TIMEOUTS, share, f"≤ {_MOST_TIMEOUTS}")

    callers.run(program)
    callers.account()
    return calls


def _straggler(
    world: World, worker: Worker, slow_down: Callable[[], None], restore: Callable[[], None], job_s: float, samples: int
) -> None:
    callers = Callers(world)
    world.report_size("12 calls/s")

    async def program(client: heimdall.HeimdallClient) -> None:
        usual_s = p95(await (await callers.offer(client, 12, 10, samples=samples)), since=time.monotonic() - 8)
        slow_down()
        calls = await callers.offer(client, 12, world.size("{:g} s measured", 30.0, 120.0), samples=samples)
        slow_s, limit_s = p95(await calls), 2 * job_s + usual_s
        world.check("P95 during the fault, s", slow_s <= limit_s, slow_s, f"≤ {limit_s:.3f}")
        restore()
        before = worker.metric("heimdall_deliveries_total")
        calls = await (await callers.offer(client, 12, 10, samples=samples))
        share = (worker.metric("heimdall_deliveries_total") - before) / len(calls)
        world.check("its share in the 10 s after the recovery", share > 0.25, share, "> 0.25")
        world.check("it is still named", not (named := worker.metric("heimdall_standing_aside")), int(named), 0)

    callers.run(program)
    _check_named(world, worker)
    callers.account()


def _check_named(world: World, *slow: Worker) -> None:
    named = [each.instance for fleet in world.fleets for each in fleet.workers if each.events("consumer.stands_aside")]
    expected = [worker.instance for worker in slow]
    world.check("workers that were named slow", named == expected, named, expected)
