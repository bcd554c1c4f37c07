"""The connection to Redis. While Redis is down, calls are retried, and the worker does not consume."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import structlog
from prometheus_client import Counter
from redis.exceptions import (
    AuthenticationError,
    BusyLoadingError,
    ClusterCrossSlotError,
    ClusterError,
    MasterDownError,
    MovedError,
    NoPermissionError,
    OutOfMemoryError,
    ReadOnlyError,
    RedisError,
    ResponseError,
)
from tenacity import (
    AsyncRetrying,
    RetryCallState,
    RetryError,
    retry_if_exception_type,
    stop_after_delay,
    wait_exponential_jitter,
)

from heimdall.errors.message import BEFORE_ADVICE, Advised
from heimdall.infra.connection_advice import explain
from heimdall.infra.redis.client import FAILURES, RedisClient
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

_PROBE_INTERVAL = 0.5
_NO_EVICTION: Final = "noeviction"
_NO_CLUSTER: Final = "this is a Redis Cluster: its URL must start with redis+cluster://"
_REMEDIES: Final[tuple[tuple[type[RedisError] | str, str], ...]] = (
    (AuthenticationError, "correct the user name and the password in HEIMDALL_REDIS_URL, or create that user in Redis"),
    ("max number of clients", "raise Redis's maxclients, or close unused connections (see `CLIENT LIST`)"),
    (MasterDownError, "this server is a replica that has lost its primary: use the primary's URL"),
    (ClusterError, "the Redis Cluster does not serve all its slots: see `CLUSTER INFO`"),
    (MovedError, _NO_CLUSTER),
    (ClusterCrossSlotError, _NO_CLUSTER),
    (
        "NOREPLICAS",
        "the primary rejects writes, because too few replicas are in sync (min-replicas-to-write): start a replica",
    ),
    (
        "MISCONF",
        "Redis refuses writes, because it cannot write to its disk: see Redis's log, and free or repair the disk",
    ),
    (BusyLoadingError, "Redis is still loading its data: wait until it has finished"),
    (ReadOnlyError, "this server is a read-only replica: use the primary's URL, or a redis+sentinel:// URL"),
    (NoPermissionError, "grant this user the permissions of `worker`, as listed in deploy/redis/users.acl"),
    (OutOfMemoryError, "Redis is full: raise its maxmemory, or lower HEIMDALL_RESULT_TTL_S"),
)
"""Suggested fixes for known Redis errors. Each error is matched by its exception type or by part of its message."""


def _is(error: BaseException, refusal: type[RedisError] | str) -> bool:
    return refusal in str(error) if isinstance(refusal, str) else isinstance(error, refusal)


def _risk(info: dict[str, Any]) -> tuple[bool, float]:
    """Return a sort key that ranks the primary nodes of a Redis cluster by their risk of losing data.

    Nodes are compared first by whether they evict keys, and then by how full they are.
    """
    limit = info.get("maxmemory", 0)
    return info.get("maxmemory_policy", _NO_EVICTION) != _NO_EVICTION, info.get(
        "used_memory", 0
    ) / limit if limit else 0.0


async def _awaited[ResultT](call: Callable[[], Awaitable[ResultT]]) -> ResultT:
    return await call()  # tenacity awaits only what a coroutine function returns.


class StoreConnection:
    """A Redis client that tracks whether Redis accepts writes.

    Args:
        hold: how long a call is retried, seconds.
        on_change: called with `True` when writes work again, and with `False` when a call fails.
    """

    def __init__(
        self,
        client: RedisClient,
        *,
        hold: float,
        failures: Counter,
        on_change: Callable[[bool], None],
    ) -> None:
        self.commands = client
        self._hold = hold
        self.prove: Callable[[], Awaitable[object]] = partial(client.execute, "PING")
        """Health check that must succeed before Redis counts as up. On failure it raises one of `FAILURES`.

        The check should use the same commands as normal operation, because an open connection alone shows little.
        """
        self._failures = failures
        self._on_change = on_change
        self.max_memory = 0
        """Redis's `maxmemory` in bytes at the last check; 0 if it has no limit or does not report one."""
        self.used_memory = 0
        """Bytes in use at the last check."""
        self.trouble = ""
        """The last Redis error, with a suggested fix if one is known. Empty while Redis is up."""
        self._warned = False
        self._down = asyncio.Event()
        self._down.set()

    @property
    def up(self) -> bool:
        """Whether Redis accepted the last test write, and no call failed since."""
        return not self._down.is_set()

    @property
    def usage(self) -> float:
        """Fraction of `maxmemory` in use at the last check; 0 without a limit."""
        return self.used_memory / self.max_memory if self.max_memory else 0.0

    async def call_with_retry[ResultT](self, call: Callable[[], Awaitable[ResultT]]) -> ResultT:
        """Retry a call until Redis answers.

        Raises:
            Unavailable: Redis did not answer within `hold` seconds.
        """
        try:
            return await call()
        except FAILURES as error:
            self._on_failure(error)
        retrying = AsyncRetrying(
            stop=stop_after_delay(self._hold),
            wait=wait_exponential_jitter(multiplier=0.1, max=2.0),
            retry=retry_if_exception_type(FAILURES),
            before_sleep=self._on_attempt,
        )
        try:
            return await retrying(_awaited, call)
        except RetryError as error:
            raise Unavailable(f"Redis did not answer, or refused the call, for {self._hold:g} s") from error

    async def attempt[ResultT](self, call: Callable[[], Awaitable[ResultT]]) -> ResultT | None:
        """Make an optional call, such as a cache access, without retrying. Return None if Redis is down or fails."""
        if not self.up:
            return None
        try:
            return await call()
        except FAILURES as error:
            self._failures.inc()
            log.warning("cache.failed", error=str(error))
            return None

    async def watch(self) -> None:
        """Probe Redis whenever it is down, and mark it as up once it recovers. Runs until cancelled."""
        while True:
            await self._down.wait()
            try:
                await self._check()
            except FAILURES as error:
                self._record_error(error)
                log.debug("store.still_away", error=self.trouble)
                await asyncio.sleep(_PROBE_INTERVAL)
            else:
                self.trouble = ""
                self._down.clear()
                log.info("store.up")
                self._on_change(True)

    async def _check(self) -> None:
        await self.commands.rediscover()
        await self.prove()
        await self.refuse_eviction()

    async def refuse_eviction(self) -> None:
        """Check that Redis is configured not to evict keys, because an evicted outcome would be lost.

        Raises:
            RedisError: its eviction policy is not `noeviction`.
        """
        policy = (await self._read_memory()).get("maxmemory_policy", _NO_EVICTION)
        if policy != _NO_EVICTION:
            raise RedisError(
                f"Redis's maxmemory-policy is {policy}, so Redis may evict outcomes before they expire: set the "
                f"policy to {_NO_EVICTION}"
            )

    def explain(self, error: BaseException) -> Advised:
        """Describe a Redis error, adding a suggested fix if one is known."""
        described = explain(error, encrypted=self.commands.encrypted)
        remedy = next((remedy for refusal, remedy in _REMEDIES if _is(error, refusal)), "")
        return Advised(described.finding, BEFORE_ADVICE.join(filter(None, (described.advice, remedy))))

    async def info(self, section: str) -> dict[str, str]:
        """Return a section of Redis's `INFO`, or an empty dict if the command is forbidden or renamed.

        A cluster spreads keys evenly, so it is full as soon as one primary node is full. For a cluster, the section is
        therefore taken from the fullest primary. Its memory values are multiplied by the number of primaries to
        represent the whole cluster.
        """
        try:
            primaries = await self.commands.on_primaries("INFO", section)
        except ResponseError as error:
            if isinstance(error, NoPermissionError) or "unknown command" in str(error):
                return {}
            raise
        worst = max(primaries, key=_risk)
        scaled = {name: worst[name] * len(primaries) for name in ("maxmemory", "used_memory") if name in worst}
        return {name: str(value) for name, value in (worst | scaled).items()}

    async def _read_memory(self) -> dict[str, str]:
        """Return the memory section of `INFO`, and update `max_memory` and `used_memory` from it."""
        if info := await self.info("memory"):
            self.max_memory = int(info.get("maxmemory", 0))
            self.used_memory = int(info.get("used_memory", 0))
        return info

    async def memory_bytes(self) -> int:
        """Return the number of bytes that Redis uses, or 0 if unknown."""
        info = await self.attempt(self._read_memory) or {}
        policy = info.get("maxmemory_policy", _NO_EVICTION)
        if policy != _NO_EVICTION and not self._warned:
            self._warned = True
            log.warning("store.evicts", policy=policy)
        return int(info.get("used_memory", 0))

    async def close(self) -> None:
        """Close all connections, abandoning any that do not close in time."""
        await self.commands.close()

    def _record_error(self, error: BaseException) -> None:
        before, self.trouble = self.trouble, str(self.explain(error))
        if self.trouble != before:
            log.warning("store.down", error=self.trouble)

    def _on_failure(self, error: BaseException) -> None:
        self._failures.inc()
        if self.up:
            self._record_error(error)
            self._down.set()
            self._on_change(False)

    def _on_attempt(self, state: RetryCallState) -> None:
        if state.outcome is not None and (error := state.outcome.exception()) is not None:
            self._on_failure(error)
