"""Check Redis: connection, release, the worker's calls, eviction policy and clock."""

import time
from typing import Final

from redis.exceptions import RedisError

from heimdall.doctor.finding import Finding, Findings, Part
from worker.commands.doctor.host import older
from worker.config import Settings
from worker.factory import build_store
from worker.store.client import FAILURES
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore
from worker.telemetry.metrics import Metrics

STORE: Final = Part("Redis")
CLOCK: Final = Part("clock")
_NO_INFO: Final = "INFO is renamed or not permitted: release, eviction policy, memory and clock are unknown"
_RELEASE: Final = "7.0"
_SKEW_S: Final = 2.0
_FULL: Final = 0.9
_US_PER_S: Final = 1_000_000


async def examine_store(settings: Settings) -> Findings:
    """Check the calls that a worker makes to Redis.

    Yields:
        The result of each check.
    """
    store = build_store(settings, Metrics(), lambda _: None)
    OutcomeStore(store, settings.result_ttl_s)  # Registers the calls that the connection must test.
    try:
        try:
            await store.commands.execute("PING")
        except FAILURES as error:
            yield _refused("connection", store.explain(error), "HEIMDALL_REDIS_URL must be that of Redis")
            yield STORE.skipped("the worker's commands", "no connection")
            return
        yield await _calls(store)
        if info := await store.info("server") | await store.info("memory"):
            yield await _eviction(store)
        async for finding in _check_info(info):
            yield finding
    finally:
        await store.close()


async def _calls(store: StoreConnection) -> Finding:
    what = "the worker's commands"
    try:
        await store.prove()
    except FAILURES as error:
        return _refused(what, store.explain(error), "see Redis's message")
    return STORE.well(what, "outcomes can be stored and looked up")


def _refused(what: str, explained: str, otherwise: str) -> Finding:
    """Report a refusal, with the remedy in its explanation if there is one."""
    said, _, cure = explained.partition(" - ")
    return STORE.wrong(what, said, cure or otherwise)


async def _eviction(store: StoreConnection) -> Finding:
    what = "eviction policy"
    try:
        await store.refuse_eviction()
    except RedisError as error:
        return STORE.wrong(what, str(error), "set maxmemory-policy noeviction in its configuration")
    return STORE.well(what, "keys are not evicted")


async def _check_info(info: dict[str, str]) -> Findings:
    """Check Redis's release, memory and clock."""
    if not info:
        yield STORE.note("release", _NO_INFO, "allow INFO under its own name, as deploy/redis/users.acl does")
        return
    yield _release(info.get("redis_version", "0"))
    yield _memory(int(info.get("used_memory", 0)), int(info.get("maxmemory", 0)))
    if "server_time_usec" in info:
        yield _clock(int(info["server_time_usec"]) / _US_PER_S - time.time())


def _release(version: str) -> Finding:
    if older(version, _RELEASE):
        return STORE.wrong("release", f"Redis {version}", f"Redis {_RELEASE} or later is needed")
    return STORE.well("release", f"Redis {version}")


def _memory(used: int, limit: int) -> Finding:
    if limit and used > _FULL * limit:
        cure = "raise its maxmemory, or lower HEIMDALL_RESULT_TTL_S"
        return STORE.note("memory", f"{used} of {limit} bytes are in use", cure)
    return STORE.well("memory", f"{used} bytes in use, " + (f"of {limit}" if limit else "without a limit"))


def _clock(ahead_s: float) -> Finding:
    if abs(ahead_s) > _SKEW_S:
        found = f"Redis' clock is {abs(ahead_s):.1f} s {'ahead of' if ahead_s > 0 else 'behind'} this machine's"
        cure = "synchronise both by NTP: deadlines and the flag `stale` depend on the worker's clock"
        return CLOCK.wrong("agreement", found, cure)
    return CLOCK.well("agreement", f"within {_SKEW_S:g} s of Redis'")
