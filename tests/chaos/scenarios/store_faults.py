"""Scenario in which Redis stops, freezes, runs out of memory, slows down or restarts empty."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final

import redis

from heimdall_apps.stack.store import RedisServer
from tests.chaos.passages import through
from tests.chaos.proxy import Proxy
from tests.chaos.scenarios.broker_faults import check_no_dead_task
from tests.chaos.workers import Worker, frozen
from tests.chaos.world import World
from tests.support.secured import shipped_redis, with_login

PAUSED_S: Final = 20.0
_SLOW_S: Final = 0.3
_READY_S: Final = 20.0


def redis_away(world: World) -> None:
    """Make Redis fail in several ways, one after another (scenario 12)."""
    seconds = world.size("{:g} s each", 2.0, 12.0)
    with shipped_redis() as server, through(with_login(server.url, "worker")) as (proxy, url):
        world.redis_url, world.store_emptied = server.url, True
        settings = {"HEIMDALL_REDIS_TIMEOUT_S": "1", "HEIMDALL_CACHE_ENABLED": "true", "HEIMDALL_REDIS_URL": url}
        (worker,) = world.fleet(1, env=settings)
        with world.load():
            world.answers(50)
            for what, broken in _faults(server, proxy, world):
                with world.disturbance(), broken:
                    if what != "slow":
                        world.within(f"{what}: no more jobs are taken", partial(_stands_still, worker), PAUSED_S)
                    world.calm(seconds)
                    world.check(f"{what}: it lives", worker.page("/health/live")[0] == 200, "", "200")
                world.within(f"{what}: it takes jobs again", worker.ready, _READY_S)
                world.answers(20)
        world.settle()
    check_no_dead_task(world, worker)


def _stands_still(worker: Worker) -> bool:
    return worker.page("/health/ready")[0] == 503 and worker.metric("heimdall_consuming") == 0


def _faults(server: RedisServer, proxy: Proxy, world: World) -> list[tuple[str, AbstractContextManager[None]]]:
    """Return the Redis faults to inject, as (name, context manager) pairs."""
    faults: list[tuple[str, AbstractContextManager[None]]] = [
        ("stopped", _stopped(server)),
        ("frozen", frozen(server)),
        ("out of memory", _out_of_memory(server)),
        ("slow", _slow(proxy)),
        ("restarted empty", _emptied(server, world)),
    ]
    chosen = [faults[1], faults[4]] if world.scale.quick else faults
    world.report_size(", ".join(name for name, _ in chosen))
    return chosen


@contextmanager
def _stopped(server: RedisServer) -> Iterator[None]:
    server.stop()
    try:
        yield
    finally:
        server.start()


@contextmanager
def _out_of_memory(server: RedisServer) -> Iterator[None]:
    """Lower `maxmemory` temporarily so that Redis rejects writes but still serves reads."""
    with redis.Redis.from_url(server.url) as client:
        usual = client.config_get("maxmemory")["maxmemory"]
        client.config_set("maxmemory", 1)
        try:
            yield
        finally:
            client.config_set("maxmemory", usual)


@contextmanager
def _slow(proxy: Proxy) -> Iterator[None]:
    proxy.delay_s = _SLOW_S
    try:
        yield
    finally:
        proxy.restore()


@contextmanager
def _emptied(server: RedisServer, world: World) -> Iterator[None]:
    answered = world.replies().keys()
    missing = answered - world.stored(answered).keys()
    world.check("answered before that, not stored", not missing, len(missing), 0)
    with redis.Redis.from_url(server.url) as client:
        client.flushall()
    server.kill()
    try:
        yield
    finally:
        server.start()
