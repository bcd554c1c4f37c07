"""Scenario in which a three-node RabbitMQ cluster loses the leader of the job queue."""

from functools import partial
from typing import Final, NamedTuple

from tests.chaos import cluster, journal
from tests.chaos.broker_side import JOBS
from tests.chaos.cluster import Cluster
from tests.chaos.passages import through
from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.workers import Worker, wait_for
from tests.chaos.world import World

SETTLING_S: Final = 30.0
_MORE: Final = 20


class _Kill(NamedTuple):
    """Measurements taken after killing a queue leader.

    Attributes:
        settled_s: seconds until jobs were completed again, or None on timeout.
        is_leaderless: whether RabbitMQ 3 failed to replace the dead leader, which a client cannot work around.
    """

    settled_s: float | None
    is_leaderless: bool


def killed_leader(world: World) -> None:
    """Kill the leader of a three-node quorum queue (scenario 18)."""
    world.replies_lost = True  # Replies are rejected while the reply queue has no leader.
    count = world.size("kills: {}", 1, 10)
    with cluster.running() as brokers, through(*(member.url for member in brokers.members)) as (_, url):
        world.amqp_url = url
        (worker,) = world.fleet(1)
        with world.load(queue_type="quorum"):
            world.answers(50)
            kills = [_kill_leader(world, brokers, worker) for _ in range(count)]
            whole = brokers.until_whole(JOBS)
            returned = int(worker.metric("heimdall_undeliverable_replies_total"))
        world.settle()
    settled = [kill.settled_s for kill in kills if kill.settled_s is not None]
    leaderless = sum(kill.is_leaderless for kill in kills)
    world.check(
        "jobs settled without the leader",
        len(settled) + leaderless == count,
        f"{len(settled)} of {count} times, {max(settled, default=0.0):.1f} s at most",
        f"≤ {SETTLING_S:g} s, unless RabbitMQ 3 fails to replace the leader: {leaderless} times",
    )
    world.check("every member has a replica again", whole, "yes" if whole else "no", "yes")
    refused = journal.read(*world.journals).refused
    world.notes.append(
        f"publishes that the broker refused meanwhile: {refused}; replies: {returned}, stored all the same"
    )
    check_no_dead_task(world, worker)


def _kill_leader(world: World, brokers: Cluster, worker: Worker) -> _Kill:
    """Kill the queue leader, wait until jobs complete again, and restart the killed node."""
    brokers.until_whole(JOBS)
    leader = brokers.leader(JOBS)
    with world.disturbance():
        leader.kill()
        world.calm(2.0)
    wait_for(partial(_settles_more, worker, 0.0), SETTLING_S)  # The metric reads 0 while /metrics is unreachable.
    settled_s = wait_for(partial(_settles_more, worker, worker.metric("heimdall_jobs_total")), SETTLING_S)
    is_leaderless = settled_s is None and brokers.lacks_leader(JOBS, leader)
    leader.start()
    return _Kill(settled_s, is_leaderless)


def _settles_more(worker: Worker, before: float) -> bool:
    return worker.metric("heimdall_jobs_total") > before + _MORE
