"""Check Redis's connection, version, permissions, eviction policy, capacity, replicas, persistence and clock."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from redis.exceptions import NoPermissionError, RedisError, ResponseError

from heimdall.errors.message import Advised
from heimdall.infra.connection_advice import advice_for
from heimdall.infra.redis.client import FAILURES
from heimdall.wire.recent import INDEX_KEY_PREFIX
from heimdall.wire.result import RESULT_KEY_PREFIX
from heimdall.wire.urls import model_pages_key, redis_address
from heimdall_apps.cli.commands.doctor import passwords
from heimdall_apps.cli.commands.doctor.round_trip import examine_round_trip
from heimdall_apps.cli.commands.doctor.service.host import older
from heimdall_apps.cli.console.finding import Finding, Findings, Part, State
from worker.config import Settings
from worker.factory import build_store
from worker.feedback.trial import evidence
from worker.store import cache, fleet, shares
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore
from worker.store.recent import RecentIndex
from worker.telemetry.metrics import Metrics

STORE: Final = Part("Redis")
CLOCK: Final = Part("clock")
_NO_INFO: Final = (
    "the command INFO is renamed or not permitted, so Redis's version, eviction policy, memory and clock cannot be "
    "checked"
)
_RELEASE: Final = "7.0"
_RESTORES_FREELY: Final = "8.6"
"""First Redis version that can reload its append-only file even if the ACL user `default` cannot write.

Earlier versions, and Valkey, replay the file's transactions with the permissions of that user.
"""
_ROUND_TRIPS: Final = 4
"""A job waits for Redis to look up its outcome, to look in the cache, to store its outcome, and to list it."""
_SKEW_S: Final = 2.0
_FULL: Final = 0.9
_BYTES_PER_JOB: Final = 12_000
"""Approximate bytes of Redis memory used by a job with one fix, including its cache entries (docs/scaling.md)."""
_GRANT: Final = "grant this user the permissions of `worker`, as listed in deploy/redis/users.acl"
_CHECK_URL: Final = "check that Redis is running, and check the host and the port in HEIMDALL_REDIS_URL"
_US_PER_S: Final = 1_000_000


async def examine_store(settings: Settings) -> Findings:
    """Check that Redis accepts the commands that a worker uses.

    Yields:
        The result of each check.
    """
    store = build_store(settings, Metrics(), lambda _: None)
    OutcomeStore(store, settings.result_ttl_s)  # Registers the calls that the connection must test.
    try:
        try:
            await store.commands.execute("PING")
        except FAILURES as error:
            yield await _failed_ping(error, store, settings)
            yield STORE.skipped("the worker's commands", "no connection")
            return
        yield await examine_round_trip(STORE, partial(store.commands.execute, "PING"), per_job=_ROUND_TRIPS)
        async for finding in _url(store, settings):
            yield finding
        calls = await _calls(store)
        yield calls
        if calls.state is State.WELL:
            async for finding in _other_keys(store, settings):
                yield finding
        if info := await store.info("server") | await store.info("memory"):
            yield await _eviction(store)
            yield _capacity(store, settings.result_ttl_s)
            async for finding in _replicas(store):
                yield finding
        async for finding in _check_info(info):
            yield finding
        if info and await _restart_loses_results(store, info.get("redis_version", "0")):
            found = (
                "a restart of Redis would lose results, because Redis reloads them as the user `default`, which lacks "
                "write permission"
            )
            yield STORE.note("restart", found, "use the rules in deploy/redis/users.acl, and restart Redis")
    except FAILURES as error:
        yield _refused("connection", store.explain(error), "check that every Redis primary is running")
    finally:
        await store.close()


async def _url(store: StoreConnection, settings: Settings) -> Findings:
    for fault in await store.commands.sentinel_faults():
        yield STORE.note(
            "Sentinel", fault, "start or repair this Sentinel, because a failover needs a majority of the Sentinels"
        )
    for finding in passwords.of_redis(STORE, settings.redis_url.get_secret_value()):
        yield finding


async def _calls(store: StoreConnection) -> Finding:
    what = "the worker's commands"
    try:
        await store.prove()
        if store.commands.kind == "cluster":
            await _try_asking(store)
    except FAILURES as error:
        return _refused(what, store.explain(error), "see Redis's message")
    return STORE.well(what, "outcomes can be stored and looked up")


async def _try_asking(store: StoreConnection) -> None:
    """Raise an error if the user may not run ASKING, which would otherwise show only while slots move.

    A managed service that lacks the command never redirects a client with ASK, so that is no fault.
    """
    try:
        await store.commands.on_primaries("ASKING")
    except ResponseError as error:
        if isinstance(error, NoPermissionError):
            raise


async def _other_keys(store: StoreConnection, settings: Settings) -> Findings:
    """Check write permission on auxiliary keys, such as the cache and quotas.

    Jobs succeed without these keys, so a missing permission would otherwise go unnoticed.
    """
    pages_key = model_pages_key(settings.routing_key)
    wanted: list[tuple[str, str, Callable[[str, str, str], Finding]]] = [
        ("the gateway's model pages", pages_key, STORE.note),
        ("messages between workers", f"{fleet.KEY_PREFIX}*", STORE.note),
        ("publishers' quotas", f"{shares.KEY_PREFIX}*", STORE.note),
    ]
    if settings.cache_enabled:
        wanted.append(("the cache", f"{cache.KEY_PREFIX.decode()}*", STORE.note))
    if settings.truth_users:
        wanted.append(("scores of beacons", f"{evidence.KEY_PREFIX}*", STORE.wrong))
    else:
        wanted.append(("trials of new versions", f"{evidence.KEY_PREFIX}*", STORE.note))
    for what, key, complain in wanted:
        if (refusal := await _write_refusal(store, key)) is None:
            yield STORE.well(what, f"the worker may write {key}")
        else:
            yield complain(what, f"{key}: {refusal}", _GRANT)
    yield await _index(store)


async def _index(store: StoreConnection) -> Finding:
    what, keys = "the list of recent results", f"{INDEX_KEY_PREFIX}*"
    try:
        await RecentIndex(store).write([])
    except FAILURES as error:
        return STORE.note(what, f"jobs succeed, but are not listed: {keys}: {error}", _GRANT)
    return STORE.well(what, f"the worker may write {keys}")


async def _write_refusal(store: StoreConnection, key: str) -> str | None:
    """Return Redis's error message if `key` is not writable, or None if it is.

    The probe changes nothing. It sets an expiry of 0, which Redis rejects after checking permissions.
    """
    try:
        await store.commands.execute("SET", key, "", "EX", 0)
    except FAILURES as error:
        if "invalid expire time" not in str(error):
            return str(error)
    return None


async def _failed_ping(error: BaseException, store: StoreConnection, settings: Settings) -> Finding:
    """Return the finding for a failed connection. A slow name server looks like a silent Redis, so test it first."""
    explained = store.explain(error)
    if isinstance(error, ResponseError):  # Redis has answered, so the address is right.
        return _refused("connection", explained, "see Redis's message and its log")
    advice = explained.advice
    if advice_for(error, encrypted=store.commands.encrypted):  # That advice does not know the setting's name.
        advice += " (see HEIMDALL_REDIS_URL)"
    return STORE.wrong("connection", explained.finding, await _slow_lookup(settings) or advice or _CHECK_URL)


async def _slow_lookup(settings: Settings) -> str | None:
    """Return advice if looking up a host name of the URL takes up half the time that a call to Redis may take."""
    limit_s = settings.redis_timeout_s / 2
    for host in redis_address(settings.redis_url.get_secret_value()).hosts:
        try:
            await asyncio.wait_for(asyncio.get_running_loop().getaddrinfo(host, None), limit_s)
        except TimeoutError:
            return (
                f"looking up the host name {host} takes more than {limit_s:g} s: repair this machine's name server "
                "(DNS), use IP addresses, or raise HEIMDALL_REDIS_TIMEOUT_S"
            )
        except OSError:  # The connection's own error says that the name is unknown.
            continue
    return None


def _refused(what: str, explained: Advised, otherwise: str) -> Finding:
    """Return the finding of a check that Redis has refused. `otherwise` is the advice if the error has none."""
    return STORE.wrong(what, explained.finding, explained.advice or otherwise)


async def _eviction(store: StoreConnection) -> Finding:
    what = "eviction policy"
    try:
        await store.refuse_eviction()
    except RedisError as error:
        return STORE.wrong(what, str(error), "set `maxmemory-policy noeviction` in Redis's configuration")
    return STORE.well(what, "keys are not evicted")


def _capacity(store: StoreConnection, ttl_s: int) -> Finding:
    """Report the highest job rate at which Redis can keep every result for its full TTL."""
    what = "result lifetime"
    if not store.max_memory:
        return STORE.well(
            what,
            f"outcomes are kept for {ttl_s} s, and at one job per second, they need about "
            f"{ttl_s * _BYTES_PER_JOB / 1e6:g} MB",
        )
    rate = shares.FULL_LIFE_USAGE * store.max_memory / (ttl_s * _BYTES_PER_JOB)
    rounded = float(f"{rate:.2g}")
    found = (
        f"outcomes are kept for {ttl_s} s; at {_BYTES_PER_JOB // 1000} kB per job, Redis's memory is enough for about "
        f"{rounded:g} jobs/s"
    )
    if store.usage <= shares.FULL_LIFE_USAGE:
        return STORE.well(what, found)
    found += f"; Redis is {store.usage:.0%} full, so results of publishers beyond their quota expire earlier"
    return STORE.note(what, found, "raise Redis's maxmemory, or lower HEIMDALL_RESULT_TTL_S: see docs/scaling.md")


async def _replicas(store: StoreConnection) -> Findings:
    counts = [info.get("connected_slaves", 0) for info in await store.commands.on_primaries("INFO", "replication")]
    if store.commands.kind == "single":
        if any(counts):
            found = "this Redis has replicas, but the URL names one server, so the worker cannot follow a failover"
            yield STORE.note(
                "replicas",
                found,
                "use a redis+sentinel:// URL, unless this address always leads to the current primary",
            )
    elif 0 in counts:
        found = f"primaries without a replica: {counts.count(0)} of {len(counts)}"
        yield STORE.note(
            "replicas", found, "start a replica for each primary, because no job is answered while a primary is down"
        )
    else:
        yield STORE.well("replicas", f"every primary has at least {min(counts)} replica(s)")


async def _restart_loses_results(store: StoreConnection, version: str) -> bool:
    """Return whether Redis would lose its stored results on a restart.

    Older Redis versions replay the append-only file as the `default` user, so results are lost if that user lacks write
    permission. If the permissions cannot be determined, return False. The check can leave the connection logged out.
    """
    if not older(version, _RESTORES_FREELY) or (await store.info("persistence")).get("aof_enabled") != "1":
        return False
    write = ("SET", f"{RESULT_KEY_PREFIX}:doctor", "", "XX")  # There is no such key, so nothing is written.
    try:
        with suppress(ResponseError):  # Only an administrator may ask.
            return set(await store.commands.on_primaries("ACL", "DRYRUN", "default", *write)) != {b"OK"}
        if store.commands.kind != "cluster":  # There, the two commands may go to different nodes.
            await store.commands.pipeline([("RESET",), write])  # Without a login, a client is `default`.
    except FAILURES as error:
        return isinstance(error, NoPermissionError)
    return False


async def _check_info(info: dict[str, str]) -> Findings:
    """Check Redis's version, memory and clock."""
    if not info:
        yield STORE.note(
            "release", _NO_INFO, "allow the command INFO without renaming it, as deploy/redis/users.acl does"
        )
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
        remedy = "raise Redis's maxmemory, or lower HEIMDALL_RESULT_TTL_S"
        return STORE.note("memory", f"{used} of {limit} bytes are in use", remedy)
    return STORE.well("memory", f"{used} bytes in use, " + (f"of {limit}" if limit else "without a limit"))


def _clock(ahead_s: float) -> Finding:
    if abs(ahead_s) > _SKEW_S:
        found = f"Redis's clock is {abs(ahead_s):.1f} s {'ahead of' if ahead_s > 0 else 'behind'} this machine's"
        remedy = "synchronise both clocks with NTP, because deadlines and the flag `stale` depend on the worker's clock"
        return CLOCK.wrong("agreement", found, remedy)
    return CLOCK.well("agreement", f"this machine's clock is within {_SKEW_S:g} s of Redis's")
