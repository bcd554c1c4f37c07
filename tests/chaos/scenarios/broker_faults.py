"""Scenarios in which the broker freezes, restarts, drops connections, fills up or loses its topology."""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.chaos import broker_side, gathering, injection, journal
from tests.chaos.workers import Worker, frozen, wait_for
from tests.chaos.world import PREFETCH, World

NOTICED_S: Final = 35.0
CONSUMING_S: Final = 10.0
MIB: Final = 2**20
MAX_GROWTH_MIB: Final = 32
_BEFORE_ALARM: Final = 3
_REPLY_S: Final = 5.0


def frozen_broker(world: World) -> None:
    """Freeze the broker with SIGSTOP (scenario 5)."""
    (worker,) = world.fleet(1)
    with world.load():
        world.answers(50)
        with world.disturbance(), frozen(world.site.broker):
            began = time.monotonic()
            if not world.scale.quick:
                world.within("it notices a silent broker", lambda: not worker.ready(), NOTICED_S)
            world.calm(max(0.0, world.size("{:g} s", 4.0, 60.0) - (time.monotonic() - began)))
        world.within("it takes jobs again", worker.ready, CONSUMING_S)
    world.settle()
    check_no_dead_task(world, worker)


def restarted_broker(world: World) -> None:
    """Restart the broker, after both clean shutdowns and kills (scenario 6)."""
    world.replies_lost = world.events_lost = True  # Replies and events are transient, so a restart loses queued ones.
    (worker,) = world.fleet(1)
    broker = world.site.broker
    shutdowns = [broker.stop] * world.size("restarts: {}", 1, 5) + [broker.kill] * world.size("kills: {}", 1, 3)
    with world.load():
        world.answers(50)
        for end in shutdowns:
            _restart(world, worker, end)
            world.answers(20)
    world.settle()
    check_no_dead_task(world, worker)


def _restart(world: World, worker: Worker, end: Callable[[], None]) -> None:
    with world.disturbance():
        end()
        world.calm(1.0)
        world.site.broker.start()
    world.within("it takes jobs again", worker.ready, CONSUMING_S + 10.0)


def closed_connections(world: World) -> None:
    """Make the broker close all connections repeatedly (scenario 7)."""
    rounds = world.size("{} times", 8, 200)  # Enough for one leak per connection to exceed the slack.
    tasks = world.directory / "tasks"
    (worker,) = world.fleet(1, env={injection.TASKS: str(tasks)})
    descriptors = []
    with world.load():
        world.answers(50)
        counted = [_fewest_tasks(world, tasks)]
        for _ in range(rounds):
            with world.disturbance():
                world.site.broker.ctl("close_all_connections", "closed by the fault suite")
            world.calm(world.scale.pick(1.0, 1.5))
            wait_for(worker.ready, CONSUMING_S + 10.0)
            descriptors.append(worker.system.num_fds())
        counted.append(_fewest_tasks(world, tasks))
    world.settle()
    check_no_dead_task(world, worker)
    check_flat(world, "file descriptors", descriptors, slack=3)
    check_flat(world, "asyncio tasks", counted, slack=3)


def _fewest_tasks(world: World, tasks: Path) -> int:
    """Sample the worker's asyncio task count three times, and return the lowest count.

    The worker must be connected, because it has far fewer tasks while disconnected.
    """
    before = len(tasks.read_text().split())
    wait_for(lambda: len(tasks.read_text().split()) >= before + 3, CONSUMING_S)
    return min(map(int, tasks.read_text().split()[before:]))


def memory_alarm(world: World) -> None:
    """Trigger the broker's memory alarm (scenario 10)."""
    (worker,) = world.fleet(1)
    broker = world.site.broker
    with world.load(), _watched(worker) as sizes:
        world.answers(200)
        world.calm(3.0)
        with world.disturbance():
            broker.ctl("set_vm_memory_high_watermark", "absolute", "1MB")
            try:
                world.silence(world.size("{:g} s", 10.0, 60.0))
            finally:
                broker.ctl("set_vm_memory_high_watermark", "0.4")
        world.within("it takes jobs again", worker.ready, CONSUMING_S + 20.0)
        world.answers(50)
    world.settle()
    check_no_dead_task(world, worker)
    before = max(sizes[:_BEFORE_ALARM])
    growth = (max(sizes) - before) / MIB
    world.check(
        "memory grows by",
        growth <= MAX_GROWTH_MIB,
        f"{growth:.1f} MiB of {before / MIB:.0f}",
        f"≤ {MAX_GROWTH_MIB} MiB",
    )


@contextmanager
def _watched(worker: Worker) -> Iterator[list[int]]:
    """Yield a list to which the worker's resident memory, in bytes, is appended once per second."""
    sizes = [worker.system.memory_info().rss]
    over = threading.Event()

    def watch() -> None:
        while not over.wait(1.0):
            sizes.append(worker.system.memory_info().rss)

    watching = threading.Thread(target=watch, daemon=True)
    watching.start()
    try:
        yield sizes
    finally:
        over.set()
        watching.join()


def deleted_queue(world: World) -> None:
    """Delete the job queue while it holds jobs, so that the worker must redeclare it (scenario 11)."""
    (worker,) = world.fleet(1)
    with world.load() as load:
        world.answers(50)
        with world.disturbance():
            with frozen(worker):
                world.calm(1.0)
                with frozen(load):
                    frozen_at = time.monotonic()
                    world.calm(0.5)
                    waiting = broker_side.ready(world.amqp_url, broker_side.JOBS)
                    broker_side.delete_queue(world.amqp_url, broker_side.JOBS)
                world.calm(1.5)
            wait_for(lambda: worker.metric("heimdall_broker_connects_total") > 1, 30.0)
            world.within("it takes jobs again", worker.ready, CONSUMING_S + 10.0)
        moved = broker_side.reroute(world.amqp_url)
        record = journal.read(*world.journals)
        world.excluded = {job for job, at in record.published.items() if at < frozen_at}
    gathering.until_recorded(world.journals)
    world.excluded -= world.replies().keys()  # Jobs deleted with the queue get no reply, even if already stored.
    world.settle()
    limit = waiting + PREFETCH
    gone = len(world.excluded)
    world.check("jobs gone with the queue", 0 < gone <= limit, gone, f"≤ {waiting} waiting + {PREFETCH} held")
    world.check("jobs that landed in heimdall.unrouted meanwhile", len(moved) > 0, len(moved), "> 0, published again")


def deleted_exchange(world: World) -> None:
    """Delete the events exchange under load, so that publishing closes the worker's channel (scenario 40)."""
    world.events_lost = True  # The deletion also removed the recorder's binding.
    (worker,) = world.fleet(1)
    with world.load():
        world.answers(50)
        with world.disturbance():
            broker_side.delete_exchange(world.amqp_url, "heimdall.events")
            ended = wait_for(lambda: any(worker.events("broker.lost")), 30.0)
            world.check("the session ends", ended is not None, ended or "never", "yes: it took effect")
        world.within("it takes jobs again", worker.ready, CONSUMING_S)
        world.answers(50)
    world.settle()
    check_no_dead_task(world, worker)


def full_queue(world: World) -> None:
    """Fill the job queue to its size limit, then let it drain (scenario 20)."""
    (worker,) = world.fleet(1, env={"HEIMDALL_QUEUE_MAX_BYTES": str(MIB)})
    with world.load():
        world.answers(50)
        with world.disturbance():
            answer = broker_side.command(world.amqp_url, "pause", to=worker.instance)
            world.check("the command pause", answer.get("ok") is True, answer.get("detail", "no answer"), "obeyed")
            refused = wait_for(lambda: journal.read(*world.journals).refused > 0, 60.0)
            world.check("publishers are refused", refused is not None, "yes" if refused else "no", "yes")
            world.calm(2.0)
            held = broker_side.ready(world.amqp_url, broker_side.JOBS)
            broker_side.command(world.amqp_url, "resume", to=worker.instance)
        world.within("it takes jobs again", worker.ready, CONSUMING_S)
        world.answers(held)
        slow = _slow_replies(worker)
    world.settle()
    world.notes.append(f"{held} jobs filled the queue; {journal.read(*world.journals).refused} publishes were refused")
    world.check("confirms of replies slower than 5 s", slow == 0, slow, 0)


def _slow_replies(worker: Worker) -> float:
    buckets = worker.buckets("heimdall_stage_seconds", stage="reply")
    return buckets[math.inf] - buckets[_REPLY_S]


def check_no_dead_task(world: World, *workers: Worker) -> None:
    """Check that no worker process, background task or batch has crashed."""
    failed = [line.get("task") for worker in workers for line in worker.events("service.task_failed")]
    crashed = [line.get("exception", "") for worker in workers for line in worker.events("batch.crashed")]
    failed += [code for worker in workers for code in worker.codes]
    world.check("tasks that ended", not failed, failed, "none")
    world.check("batches that crashed", not crashed, len(crashed), 0)


def check_flat(world: World, what: str, series: list[int], *, slack: int) -> None:
    """Check that a series of measurements grows by at most `slack`.

    Growth is the minimum of the series' last quarter minus the minimum of its first quarter. Using minima ignores the
    temporary peaks caused by load.
    """
    part = max(1, len(series) // 4)
    first, last = min(series[:part]), min(series[-part:])
    world.check(what, last <= first + slack, f"{first} → {last}", f"grow by ≤ {slack}")
