"""Scenarios in which workers are killed, replaced, frozen, or crashed by a poison message."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.chaos import injection
from tests.chaos.injection import Point
from tests.chaos.oracle import Verdict
from tests.chaos.workers import Worker, frozen, wait_for
from tests.chaos.world import GRACE_S, PREFETCH, World

DEADLY_ABOVE_DB: Final = 20.0
SIGKILL: Final = -9
READY_S: Final = 60.0
MAX_SOLO_DEATHS: Final = 4
"""Number of worker crashes that a poison message causes before it is dead-lettered.

The message crashes the worker twice as part of a batch, and twice more when it is processed alone.
"""


def kills_at_random(world: World) -> None:
    """Kill randomly chosen workers with SIGKILL (scenario 1)."""
    kills = 1 if world.broken else world.size("{} kills", 2, 20)
    workers = world.fleet(world.size("workers: {}", 1, 3))
    back = []
    with world.load():
        world.answers(50)
        for _ in range(kills):
            world.jittered(world.scale.pick(0.6, 2.0))
            victim = world.rng.choice(workers)
            with world.disturbance():
                victim.kill()
                back.append(wait_for(victim.ready, READY_S))
    _check_ready(world, back)
    verdict = world.settle()
    deaths = sum(len(worker.codes) for worker in workers)
    _check_inferred_again(world, verdict, PREFETCH * kills)
    world.check("deaths", deaths == kills, deaths, kills)


def _check_inferred_again(world: World, verdict: Verdict, limit: int) -> None:
    again = verdict.re_inferred
    world.check("jobs inferred again", again is not None and again <= limit, again, f"≤ {limit}")


def _check_ready(world: World, back: Sequence[float | None]) -> None:
    """Check that every restarted worker became ready in time."""
    took = [seconds for seconds in back if seconds is not None]
    shown = f"{len(took)} of {len(back)}"
    world.check("workers that are ready again", len(took) == len(back), shown, f"each, in {READY_S:g} s")


ROWS: Final[dict[Point, tuple[int, int]]] = {
    Point.RECEIVED: (1, 1),
    Point.INFERRED: (2, 1),
    Point.STORED: (1, 1),
    Point.REPLIED: (1, 2),
    Point.CONFIRMED: (1, 2),
    Point.ACKNOWLEDGED: (1, 1),
}
"""The expected (inference count, reply count) of a job for each stage at which the worker may crash."""


def kills_at_each_point(world: World) -> None:
    """Kill a worker at each stage between receiving and acknowledging a job (scenario 2)."""
    points: Sequence[Point] = world.scale.pick((Point.INFERRED, Point.STORED, Point.CONFIRMED), tuple(Point))
    world.report_size(f"{len(points)} of {len(Point)} points")
    armed = world.directory / "armed"
    (worker,) = world.fleet(1, env={injection.ARMED: str(armed)})
    for point in points:
        _lone_job(world, worker, point, armed)
        if not world.scale.quick:
            world.report_size("also under load")
            _under_load(world, worker, point, armed, world.scale.jobs // len(points))
    verdict = world.settle()
    _check_inferred_again(world, verdict, PREFETCH * len(worker.codes))


def _lone_job(world: World, worker: Worker, point: Point, armed: Path) -> None:
    """Send one job and kill the worker at a given stage, then check the inference and reply counts against `ROWS`."""
    before, deaths = world.inferred(), len(worker.codes)
    injection.arm(armed, point)
    with world.load(limit=1, jobs=1):
        died = wait_for(lambda: len(worker.codes) > deaths, 30.0)
        armed.unlink(missing_ok=True)
        wait_for(worker.ready, READY_S)
    world.calm(0.5)
    answered = sum(len(replies) for job, replies in world.replies().items() if job.startswith(world.journals[-1].name))
    row = (world.inferred() - before, answered)
    right = died is not None and row == ROWS[point]
    shown = row if died is not None else "it did not die"
    world.check(f"dies when {point}: inferences, replies", right, shown, ROWS[point])


def _under_load(world: World, worker: Worker, point: Point, armed: Path, jobs: int) -> None:
    """Kill the worker at the given processing stage while it is under load."""
    with world.load(jobs=jobs):
        world.answers(20)
        deaths = len(worker.codes)
        with world.disturbance():
            injection.arm(armed, point)
            wait_for(lambda: len(worker.codes) > deaths, 30.0)
            wait_for(worker.ready, READY_S)
    world.check(f"dies when {point}, under load", len(worker.codes) == deaths + 1, len(worker.codes) - deaths, 1)


def rolling_replacement(world: World) -> None:
    """Restart the workers one at a time with SIGTERM (scenario 3)."""
    workers = world.fleet(2)
    codes, back = [], []
    with world.load():
        world.answers(50)
        for turn in range(world.size("{} replacements", 2, 10)):
            world.jittered(1.0)
            worker = workers[turn % 2]
            with world.disturbance():
                codes.append(worker.end(GRACE_S))
                worker.begin()
                back.append(wait_for(worker.ready, READY_S))
    _check_ready(world, back)
    verdict = world.settle()
    world.check("exit codes", set(codes) == {0}, codes, "all 0, in the grace period")
    _check_inferred_again(world, verdict, 0)
    world.check("replies beyond the first", verdict.repeated == 0, verdict.repeated, 0)


def frozen_worker(world: World) -> None:
    """Freeze one of two workers with SIGSTOP (scenario 4)."""
    victim, other = world.fleet(2)
    with world.load():
        world.answers(50)
        with world.disturbance(), frozen(victim):
            world.calm(world.size("{:g} s", 45.0, 90.0) - 15.0)
            before = other.metric("heimdall_jobs_total")
            world.calm(15.0)
            more = other.metric("heimdall_jobs_total") - before
            world.check("jobs settled by the other meanwhile", more > 0, more, "> 0")
        world.within("the frozen one takes jobs again", victim.ready, 30.0)
    verdict = world.settle()
    _check_inferred_again(world, verdict, PREFETCH)


def deadly_job(world: World) -> None:
    """Send many valid jobs and one poison message that crashes the worker (scenario 13)."""
    (worker,) = world.fleet(1, env={injection.DEADLY: str(DEADLY_ABOVE_DB)})
    number = world.scale.jobs // 4
    with world.load(loud=number, jobs=2 * world.scale.jobs):
        wait_for(lambda: len(worker.codes) >= MAX_SOLO_DEATHS, MAX_SOLO_DEATHS * READY_S)
        _check_ready(world, [wait_for(worker.ready, READY_S)])
        world.expected = {f"{world.journals[-1].name}-{number:07d}": "crashes_worker"}
    world.settle()
    world.check("deaths", worker.codes == [SIGKILL] * MAX_SOLO_DEATHS, worker.codes, f"{MAX_SOLO_DEATHS} times -9")
    dead = [job for job, _ in world.dead]
    world.check("dead letters", dead == list(world.expected), dead, list(world.expected))
