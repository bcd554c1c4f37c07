"""Scenarios in which Redis fails over behind one address, evicts keys, or is slow under full load."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import urlsplit

import redis

from heimdall_apps.stack.store import RedisServer
from heimdall_apps.stack.store import redis as redis_server
from tests.chaos.passages import through
from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.workers import Worker, wait_for
from tests.chaos.world import World

_READY_S: Final = 20.0
_SYNCED_S: Final = 20.0
_SLOW_S: Final = 0.02
_RATE: Final = 500.0


def primary_becomes_replica(world: World) -> None:
    """Fail Redis over so that existing connections point to a read-only replica (scenario 25).

    New connections to the same address reach the new primary.
    """
    with _pair() as (old, new), through(old.url) as (proxy, url):
        world.redis_url = new.url  # It has all outcomes in the end, because it was the replica.
        (worker,) = world.fleet(1, env={"HEIMDALL_REDIS_URL": url})
        with world.load():
            world.answers(50)
            before = len(worker.events("store.down"))
            with world.disturbance():
                _do(old.url, "FAILOVER")  # It holds writes back until the replica has all earlier ones.
                wait_for(lambda: _info(new.url)["role"] == "master", _SYNCED_S, 0.01)
                proxy.lead_to(_port(new))
                noticed = wait_for(lambda: len(worker.events("store.down")) > before, _READY_S)
                world.check("it notices a primary that only reads", noticed is not None, noticed or "never", "yes")
            world.within("it takes jobs again", worker.ready, _READY_S)
            world.answers(50)
        world.settle()
    check_no_dead_task(world, worker)


def failover_with_lost_writes(world: World) -> None:
    """Kill the Redis primary before its writes are replicated, as can happen with Sentinel (scenario 26)."""
    world.store_emptied = True
    with _pair() as (old, new), through(old.url) as (proxy, url):
        world.redis_url = new.url
        (worker,) = world.fleet(1, env={"HEIMDALL_REDIS_URL": url})
        with world.load():
            world.answers(50)
            _do(new.url, "REPLICAOF", "NO", "ONE")  # It receives no further writes.
            world.answers(50)
            lost = _keys(old.url) - _keys(new.url)
            with world.disturbance():
                proxy.lead_to(_port(new))
                old.kill()
            world.within("it takes jobs again", worker.ready, _READY_S)
            world.answers(50)
        world.settle()
    world.check("outcomes that the fail-over lost", len(lost) > 0, len(lost), "> 0: else nothing was tried")
    check_no_dead_task(world, worker)


def evicting_store(world: World) -> None:
    """Check that a worker takes no jobs until key eviction is disabled in Redis (scenario 27)."""
    with redis_server({"maxmemory": "512mb", "maxmemory-policy": "allkeys-lru"}) as server:
        world.redis_url = server.url
        (worker,) = world.fleet(1, wait=False)
        reported = wait_for(
            lambda: any("maxmemory-policy" in str(e.get("error")) for e in worker.events("store.down")), 60.0
        )
        world.check(
            "it says which policy is needed",
            reported is not None,
            "yes" if reported is not None else "no",
            "noeviction",
        )
        world.check("and takes no jobs", not worker.ready(), worker.page("/health/ready")[1], "not ready")
        _do(server.url, "CONFIG", "SET", "maxmemory-policy", "noeviction")
        world.within("it takes jobs when the policy is right", worker.ready, 30.0)
        with world.load():
            world.answers(50)
        world.settle()


def slow_store_at_full_load(world: World) -> None:
    """Delay Redis traffic by 20 ms at 500 jobs per second (scenario 28)."""
    with through(world.redis_url) as (proxy, url):
        (worker,) = world.fleet(1, env={"HEIMDALL_REDIS_URL": url})
        with world.load(rate=_RATE):
            world.answers(200)
            before = _mean_store_s(worker)
            with world.disturbance():
                proxy.delay_s = _SLOW_S
                world.answers(world.size("slow for {:,} jobs", 500, 10_000), 120.0)
                slow = _mean_store_s(worker)
                world.check("it lives", worker.page("/health/live")[0] == 200, "", "200")
                proxy.restore()
        world.settle()
    world.check(
        "mean time of a save: it took effect", slow > before, f"{slow * 1000:.1f} ms", f"> {before * 1000:.1f} ms"
    )
    down = len(worker.events("store.down"))
    world.check("false reports that Redis was down", down == 0, down, 0)
    check_no_dead_task(world, worker)


def _mean_store_s(worker: Worker) -> float:
    took = worker.metric("heimdall_stage_seconds_sum", stage="store")
    return took / max(1.0, worker.metric("heimdall_stage_seconds_count", stage="store"))


@contextmanager
def _pair() -> Iterator[tuple[RedisServer, RedisServer]]:
    """Start a Redis primary and a synchronised replica."""
    at_once = {"repl-diskless-sync-delay": "0"}  # By default, a primary waits five seconds for further replicas.
    with redis_server(at_once) as primary, redis_server() as replica:
        _do(replica.url, "REPLICAOF", "127.0.0.1", str(_port(primary)))
        wait_for(lambda: _info(replica.url).get("master_link_status") == "up", _SYNCED_S)
        yield primary, replica


def _info(url: str) -> dict[str, Any]:
    with redis.Redis.from_url(url) as client:
        info: dict[str, Any] = client.info("replication")
    return info


def _do(url: str, *words: str) -> None:
    with redis.Redis.from_url(url) as client:
        client.execute_command(*words)


def _keys(url: str) -> set[bytes]:
    with redis.Redis.from_url(url) as client:
        return set(client.scan_iter("heimdall:result:*", count=1000))


def _port(server: RedisServer) -> int:
    return urlsplit(server.url).port or 0
