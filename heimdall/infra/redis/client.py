"""A uniform interface to redis-py's standalone, Sentinel and Cluster clients, with a timeout on every call."""

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import cache
from hashlib import sha1
from typing import Any, Final

import redis.exceptions
from redis.asyncio import ConnectionPool, Redis, RedisCluster
from redis.asyncio.cluster import ClusterNode
from redis.asyncio.connection import parse_url
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import ClusterCrossSlotError, NoScriptError, RedisClusterException, RedisError, ResponseError

from heimdall.infra.redis.renewal import use_renewed_certificates
from heimdall.infra.redis.sentinels import Sentinels
from heimdall.infra.tasks import cancel_all, keeping_cancellation
from heimdall.wire.urls import RedisAddress, redis_address

Word = bytes | str | int | float
FAILURES: Final = (RedisError, OSError, TimeoutError)
"""The exceptions that a call raises if Redis does not respond or rejects it."""
_IGNORED: Final = ("decode_responses", "encoding", "legacy_responses", "timeout")
"""URL parameters that are ignored, because they would change the reply format or only apply to a blocking pool."""
_MAX_CONNECTIONS: Final = 10_000
"""Connection pool size, equal to the Redis server's default limit on clients.

redis-py's default pool has only 100 connections, and further concurrent calls would fail.
"""
_NODE_TIME: Final = 0.4
"""Fraction of the timeout allowed for one cluster node, which leaves time to try another."""
_SENTINEL_TIME: Final = 0.9
"""Fraction of the timeout allowed for a Sentinel. All are asked at once; the rest lets the error name a silent one."""
_SENTINEL_POLL_S: Final = 0.25
"""Interval in seconds at which the Sentinels are asked for the current Redis primary.

In a planned failover, writes are lost until the client learns of the new primary. That takes up to this interval, plus
the one second that a Sentinel needs to notice the promotion.
"""
_PROBED_KEYS: Final = 2000
"""Number of key names that are tried in order to find a key on each primary of a Redis cluster.

Even a primary with only 1 % of the hash slots is missed with a probability of just 0.99^2000 = 2e-9.
"""
# ARGV: for each key, a value and its lifetime in seconds. An error for one key must not prevent the others from being
# set.
_SET_NEW: Final = """
local before = {}
for i, key in ipairs(KEYS) do
  before[i] = redis.pcall('SET', key, ARGV[2 * i - 1], 'NX', 'GET', 'EX', ARGV[2 * i])
end
return before
"""


def connect(url: str, timeout: float) -> RedisClient:
    """Create a Redis client, which connects on first use.

    Each call times out after `timeout` seconds, unless the URL sets `socket_timeout`.

    Raises:
        ValueError: the URL or one of its parameters is not valid.
    """
    address = redis_address(url)
    try:
        options: dict[str, Any] = {
            name: value for name, value in parse_url(address.first_url).items() if name not in _IGNORED
        }
        timeout = options.get("socket_timeout", timeout)
        options.setdefault("socket_connect_timeout", timeout)
        options["socket_timeout"] = None  # With one, each write would start a task.
        options["max_connections"] = _MAX_CONNECTIONS
        options["protocol"] = 2  # With 3, redis-py takes a closed connection for one with a maintenance message.
        if "password" not in options:
            # Redis says why it refuses a connection, and closes it. Only a first command that awaits its reply, AUTH
            # or this check's PING, reads the reason.
            options.setdefault("health_check_interval", 1)
        kind = {"single": RedisClient, "sentinel": _SentinelClient, "cluster": _ClusterClient}[address.kind]
        return kind(address, options, timeout)
    except (AttributeError, TypeError, RedisError, RedisClusterException) as error:
        raise ValueError(str(error)) from None


class RedisClient:
    """A client for a standalone Redis, created by `connect`. Calls can be cancelled, and raise one of `FAILURES`.

    It also serves a sharded Redis behind one endpoint, which accepts MGET across hash slots, but no script. It notices
    this at the first refusal.
    """

    def __init__(self, address: RedisAddress, options: dict[str, Any], timeout_s: float) -> None:
        self.kind = address.kind
        self.encrypted = address.first_url.startswith("rediss:")
        self._timeout_s = timeout_s
        self._is_sharded = address.kind == "cluster"
        self._redis = self._make(address, options)
        use_renewed_certificates(self._redis)

    async def execute(self, *words: Word) -> Any:
        """Send a command with at most one key, and return the reply as redis-py parses it."""
        return await self._call(self._redis.execute_command(*words))

    async def on_primaries(self, *words: Word) -> list[Any]:
        """Send a command without keys to every primary, and return their replies."""
        return [await self.execute(*words)]

    async def key_on_each_primary(self, prefix: str) -> list[str]:
        """Return key names with the given prefix, chosen so that at least one maps to each Redis primary."""
        return [f"{prefix}0", f"{prefix}1"]  # Keys of two slots reveal a cluster behind the URL of a single Redis.

    async def get_all(self, keys: Sequence[str | bytes]) -> list[bytes | None]:
        """Return the value of each key, or None where the key is missing or not a string."""
        return list(await self.execute("MGET", *keys))

    async def set_new(self, entries: Sequence[tuple[str, bytes, int]]) -> list[Any]:
        """Set each key unless it already exists. Each entry is (key, value, TTL in seconds).

        Returns:
            For each entry: None if the key was set, its existing value if it had one, or the error from Redis.
        """
        if not self._is_sharded:
            # One script, because parsing a reply for each key takes longer than Redis needs to set it.
            arguments = [word for entry in entries for word in entry[1:]]
            try:
                return list(await self.run_script(_SET_NEW, [entry[0] for entry in entries], arguments))
            except ResponseError as error:
                # redis-py does not recognise the code if a proxy puts `ERR` before it.
                if not (isinstance(error, ClusterCrossSlotError) or str(error).startswith("CROSSSLOT")):
                    raise
                self._is_sharded = True
        pipeline = self._redis.pipeline(transaction=False)
        for key, value, life_s in entries:
            pipeline.execute_command("SET", key, value, "NX", "GET", "EX", life_s, get=True)
        return list(await self._call(_replies(pipeline, returned=(ResponseError,))))

    async def pipeline(self, commands: Sequence[Sequence[Word]], *, atomic: bool = False) -> list[Any]:
        """Send commands, each with one key, in one write per primary. Returns the replies, or raises the first error.

        With `atomic`, they form a transaction, except on a cluster.
        """
        pipeline = self._redis.pipeline(transaction=atomic and self.kind != "cluster")
        for words in commands:
            pipeline.execute_command(*words)
        return list(await self._call(_replies(pipeline)))

    async def run_script(self, script: str, keys: Sequence[str], arguments: Sequence[Word]) -> Any:
        """Run a Lua script, and load it first if Redis does not have it. On a cluster, its keys must share a slot."""
        words = ("EVALSHA", _digest(script), len(keys), *keys, *arguments)
        try:
            return await self.execute(*words)
        except NoScriptError:
            await self.execute("SCRIPT LOAD", script)
            return await self.execute(*words)

    async def rediscover(self) -> None:
        """Close idle connections after a failure, since they may lead to a former primary that is now a replica."""
        await self._call(self._redis.connection_pool.disconnect(inuse_connections=False))

    async def sentinel_faults(self) -> list[str]:
        """Describe each Sentinel of the URL that does not name the primary. Other kinds of URL have none."""
        return []

    async def close(self) -> None:
        """Close all connections. Never raises. The next call connects again."""
        with suppress(*FAILURES):
            await self._limited(self._redis.aclose())

    def _make(self, _address: RedisAddress, options: dict[str, Any]) -> Any:
        return _checked(Redis.from_pool(ConnectionPool(**options)))

    def _call(self, call: Awaitable[Any]) -> Awaitable[Any]:
        """Apply the timeout to a call. Subclasses override this hook, through which every command passes."""
        return self._limited(call)

    async def _limited(self, call: Awaitable[Any]) -> Any:
        try:
            with keeping_cancellation():
                async with asyncio.timeout(self._timeout_s):
                    return await call
        except TimeoutError:
            raise redis.exceptions.TimeoutError(f"Timeout: no answer within {self._timeout_s} s") from None
        except RuntimeError as error:  # uvloop raises it for a write to a connection that has just been closed.
            raise redis.exceptions.ConnectionError(f"the connection was closed: {error}") from error


class _SentinelClient(RedisClient):
    """A client that finds the primary through Sentinel, and follows failovers from its first call until `close`."""

    _following: asyncio.Task[None] | None = None

    async def sentinel_faults(self) -> list[str]:
        return await self._sentinels.faults(self._redis.connection_pool.service_name)

    async def close(self) -> None:
        following, self._following = self._following, None
        if following is not None:
            await cancel_all({following})
        await super().close()
        await self._sentinels.stop_asking()
        for sentinel in self._sentinels.sentinels:
            with suppress(*FAILURES):
                await self._limited(sentinel.aclose())

    def _make(self, address: RedisAddress, options: dict[str, Any]) -> Any:
        options = _for_any_node(options)
        for_sentinels = {
            "username": options.pop("sentinel_username", None),
            "password": options.pop("sentinel_password", None),
            "protocol": options["protocol"],
            "retry": Retry(NoBackoff(), 0),
            **{name: value for name, value in options.items() if name.startswith("ssl")},
            **_node_timeouts(_SENTINEL_TIME * self._timeout_s),
        }
        self._sentinels = Sentinels(address.nodes, sentinel_kwargs=for_sentinels)
        for sentinel in self._sentinels.sentinels:
            use_renewed_certificates(sentinel)
        return _checked(self._sentinels.master_for(address.service, **options))

    def _call(self, call: Awaitable[Any]) -> Awaitable[Any]:
        if self._following is None:
            self._following = asyncio.create_task(self._follow_primary())
        return self._limited(call)

    async def _follow_primary(self) -> None:
        """Poll the Sentinels, and disconnect when the primary changes. redis-py only asks them when connecting.

        After a planned failover, the old primary accepts writes for another ten seconds, and then discards them.
        """
        pool, known = self._redis.connection_pool, None
        while True:
            await asyncio.sleep(_SENTINEL_POLL_S)
            with suppress(*FAILURES):
                previous = known or pool.master_address
                known = await self._limited(pool.get_master_address())
                if previous not in (None, known):
                    await self._limited(pool.disconnect())  # Calls in progress fail, rather than write in vain.


class _ClusterClient(RedisClient):
    """A client for Redis Cluster, where all keys of one command must be in the same hash slot."""

    async def on_primaries(self, *words: Word) -> list[Any]:
        await self._call(self._redis.initialize())
        primaries = self._redis.get_primaries()
        return [await self._call(self._redis.execute_command(*words, target_nodes=node)) for node in primaries]

    async def key_on_each_primary(self, prefix: str) -> list[str]:
        async def choose() -> list[str]:
            await self._redis.initialize()
            keys = (f"{prefix}{number}" for number in range(_PROBED_KEYS))
            return list({self._redis.get_node_from_key(key).name: key for key in keys}.values())

        return list(await self._call(choose()))

    async def get_all(self, keys: Sequence[str | bytes]) -> list[bytes | None]:
        return list(await self._call(self._redis.mget_nonatomic(keys)))

    async def rediscover(self) -> None:
        await self.on_primaries("PING")  # If one fails, redis-py reads the slots again.

    def _make(self, address: RedisAddress, options: dict[str, Any]) -> Any:
        return RedisCluster(
            startup_nodes=[ClusterNode(host, port) for host, port in address.nodes],
            dynamic_startup_nodes=False,  # The URL's host names outlive the addresses of the nodes.
            retry=Retry(NoBackoff(), 1),  # It reads the slots again before the retry.
            **_for_any_node(options) | _node_timeouts(_NODE_TIME * self._timeout_s),
        )

    async def _call(self, call: Awaitable[Any]) -> Any:
        try:
            return await self._limited(call)
        except RedisClusterException as error:  # It is not a RedisError.
            if isinstance(error.__cause__, redis.exceptions.AuthenticationError):
                raise error.__cause__ from None
            # redis-py says this for any refusal of CLUSTER SLOTS.
            both = "this is not a Redis Cluster, or the user lacks the permission cluster|slots"
            message = str(error).replace("Cluster mode is not enabled on this node", both)
            raise redis.exceptions.ConnectionError(message) from error
        except AttributeError as error:  # redis-py does not know a new primary until its first slot has arrived.
            raise redis.exceptions.ConnectionError(f"the cluster's nodes are changing: {error}") from error


async def _replies(pipeline: Any, returned: tuple[type[Exception], ...] = ()) -> list[Any]:
    """Run a pipeline and return its replies. Raise the first error whose type is not in `returned`.

    redis-py's own `raise_on_error` is avoided because its message quotes the stored values.
    """
    replies: list[Any] = await pipeline.execute(raise_on_error=False)
    for reply in replies:
        if isinstance(reply, Exception) and not isinstance(reply, returned):
            raise reply
    return replies


def _checked(client: Any) -> Any:
    """Check a client's parameters, without connecting."""
    client.connection_pool.make_connection()
    return client


def _for_any_node(options: dict[str, Any]) -> dict[str, Any]:
    """Return the connection options without the host and port, so that they apply to every node."""
    if "connection_class" not in options and any(name.startswith("ssl") for name in options):
        raise ValueError("ssl parameters have no effect without TLS: the scheme must start with rediss+")
    common = {name: value for name, value in options.items() if name not in ("host", "port", "connection_class")}
    return common | {"ssl": "connection_class" in options}


def _node_timeouts(timeout_s: float) -> dict[str, Any]:
    return dict.fromkeys(("socket_timeout", "socket_connect_timeout"), timeout_s)


@cache
def _digest(script: str) -> str:
    return sha1(script.encode(), usedforsecurity=False).hexdigest()
