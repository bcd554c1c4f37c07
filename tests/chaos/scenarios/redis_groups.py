"""Scenarios with faults in Redis Sentinel and Redis Cluster, both configured from deploy/."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from tests.chaos import journal
from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.world import World
from tests.support.redis_groups import SERVICE, Group, Node, redis_cluster, redis_sentinel
from tests.support.waiting import wait_until

_LOST_S: Final = 2.0
"""Upper limit on how many seconds' worth of stored results a failover may lose."""
_MOVED_SLOTS: Final = 1000


def sentinel_primary_killed(world: World) -> None:
    """Kill the Redis primary and the Sentinel that the worker uses, as if they shared a host (scenario 44)."""
    _lose_first_machine(world, lambda node: node.process.kill())


def sentinel_primary_frozen(world: World) -> None:
    """Freeze the Redis primary and the worker's Sentinel, leaving their connections open (scenario 45)."""
    _lose_first_machine(world, lambda node: node.process.pause())


def planned_failover(world: World) -> None:
    """Run `SENTINEL FAILOVER`, after which the old primary accepts writes for ten more seconds (scenario 46)."""
    with redis_sentinel() as group, _under_load(world, group, may_lose=True):
        group.sentinels[1].admin.execute_command("SENTINEL", "FAILOVER", SERVICE)
        wait_until(group.nodes[0].is_in_step, "the old primary to become a replica")


def cluster_primary_killed(world: World) -> None:
    """Kill one of the three primaries of a Redis Cluster (scenario 47)."""
    with redis_cluster() as group, _under_load(world, group, may_lose=True):
        primaries = group.primaries()
        primaries[0].process.kill()
        wait_until(lambda: len(group.primaries()) == len(primaries), "a replica to take over")


def slots_moved(world: World) -> None:
    """Add a fourth primary to a Redis Cluster and migrate hash slots to it (scenario 48)."""
    with redis_cluster() as group, _under_load(world, group, may_lose=False):
        known, added = group.nodes[0], group.add_cluster_node()
        group.cluster_command("add-node", added.address, known.address)
        group.wait_for_cluster()
        target = added.admin.execute_command("CLUSTER", "MYID").decode()
        move = f"--cluster-from all --cluster-to {target} --cluster-slots {_MOVED_SLOTS}"
        group.cluster_command("reshard", known.address, *move.split())
        keys = added.admin.dbsize()
        world.check("keys on the new primary", keys > 0, keys, "> 0")


def _lose_first_machine(world: World, fault: Callable[[Node], None]) -> None:
    with redis_sentinel() as group, _under_load(world, group, may_lose=True):
        primary, *replicas = group.nodes
        fault(primary)
        fault(next(filter(_is_asked, group.sentinels)))
        wait_until(lambda: any(replica.is_primary() for replica in replicas), "a replica to take over")


def _is_asked(sentinel: Node) -> bool:
    return any(client["cmd"] == "sentinel|get-master-addr-by-name" for client in sentinel.admin.client_list())


@contextmanager
def _under_load(world: World, group: Group, *, may_lose: bool) -> Iterator[None]:
    """Keep jobs flowing while the `with` body injects a fault, then check the outcomes.

    If `may_lose` is true, the most recently stored results are allowed to be lost.
    """
    world.redis_url, world.store_emptied = group.url("client"), may_lose
    (worker,) = world.fleet(1, env={"HEIMDALL_REDIS_URL": group.url("worker")})
    with world.load():
        world.answers(200)
        with world.disturbance():
            yield
        world.answers(300)
    world.settle()
    record = journal.read(*world.journals)
    unanswered = record.confirmed.keys() - record.replies.keys()
    world.check("confirmed jobs without a reply", not unanswered, len(unanswered), 0)
    lost_at = [record.confirmed[job] for job in record.confirmed.keys() - world.stored(record.confirmed).keys()]
    lost_s = max(lost_at) - min(lost_at) if lost_at else 0.0
    world.check("stored results lost", lost_s < _LOST_S, f"{len(lost_at)}, of {lost_s:.2f} s", f"< {_LOST_S:g} s")
    world.check("restarts of the worker", not worker.codes, worker.codes, "none")
    check_no_dead_task(world, worker)
