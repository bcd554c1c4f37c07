import asyncio
from functools import partial

import pytest
import uvloop
from prometheus_client import CollectorRegistry, Counter
from redis import Redis
from structlog.testing import capture_logs

from heimdall.infra.redis.client import FAILURES, connect
from heimdall_apps.stack.store import redis
from tests.chaos.passages import through
from tests.support.waiting import until
from worker.runtime.errors import Unavailable
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore

PATIENCE_S = 30.0


@pytest.fixture(scope="module")
def server():
    """Run a private Redis server that tests may stop."""
    with redis() as started:
        yield started


class Station:
    """A monitored `StoreConnection` that records each change between up and down."""

    def __init__(self, url, *, hold=PATIENCE_S, timeout=0.2):
        self.changes = []
        self.registry = CollectorRegistry()
        self.connection = StoreConnection(
            connect(url, timeout),
            hold=hold,
            failures=Counter("failures", "x", registry=self.registry),
            on_change=self.changes.append,
        )
        self.watching = asyncio.create_task(self.connection.watch())

    async def until(self, *changes):
        """Wait until exactly this sequence of up and down changes has been reported."""
        await until(lambda: self.changes == list(changes))

    @property
    def failures(self):
        """The number of Redis calls that have failed."""
        return self.registry.get_sample_value("failures_total")

    async def set(self, value):
        """Write a test key, retrying while Redis is down."""
        return await self.connection.call_with_retry(lambda: self.connection.commands.execute("SET", "key", value))

    async def get(self):
        """Read the test key, retrying while Redis is down."""
        return await self.connection.call_with_retry(lambda: self.connection.commands.execute("GET", "key"))


@pytest.fixture
async def station(server):
    """Return a monitored connection to the private Redis, once it is up."""
    probe = Station(server.url)
    await probe.until(True)
    yield probe
    probe.watching.cancel()
    await asyncio.gather(probe.watching, return_exceptions=True)
    await probe.connection.close()


@pytest.mark.parametrize(("away", "back"), [("pause", "resume"), ("stop", "start"), ("kill", "start")])
async def test_call_is_retried_until_redis_is_back(server, station, away, back):
    """A call made during an outage completes afterwards, and each state change is reported once."""
    await station.set(b"before")
    assert station.connection.up
    getattr(server, away)()
    try:
        calling = asyncio.create_task(station.set(b"after"))
        await station.until(True, False)
        assert not station.connection.up
        assert not calling.done()
    finally:
        await asyncio.to_thread(getattr(server, back))
    async with asyncio.timeout(PATIENCE_S):
        assert await calling
    await station.until(True, False, True)
    assert station.connection.up
    assert station.failures >= 1
    assert await station.get() == b"after"


async def test_memory_figures_are_kept_during_an_outage(server, station):
    """The last known memory usage of Redis is kept during an outage.

    Forgetting it would disable the quotas just when the delayed writes arrive.
    """
    connection = station.connection
    connection.max_memory, connection.used_memory = 1000, 500
    server.pause()
    try:
        assert await connection.memory_bytes() == 0
        assert (connection.max_memory, connection.usage) == (1000, 0.5)
    finally:
        server.resume()


async def test_optional_call_returns_none_during_an_outage(server, station):
    """During a Redis outage, `attempt` returns None instead of raising an error.

    It tries the call once, or not at all if Redis is already known to be down.
    """
    ping = partial(station.connection.commands.execute, "PING")
    assert await station.connection.attempt(ping)
    assert await station.connection.memory_bytes() > 0
    server.pause()
    try:
        assert await station.connection.attempt(ping) is None
        assert station.failures == 1
        assert station.changes == [True], "an attempt says nothing about jobs"
        calling = asyncio.create_task(station.set(b"x"))
        await station.until(True, False)
        requested = []

        async def ask():
            requested.append(1)

        assert await station.connection.attempt(ask) is None
        assert requested == []
        assert await station.connection.memory_bytes() == 0
    finally:
        server.resume()
    await asyncio.wait_for(calling, PATIENCE_S)


async def test_call_gives_up_after_the_retry_timeout(server):
    """The call raises `Unavailable`, with a message that says how long it retried."""
    probe = Station(server.url, hold=0.5, timeout=0.1)
    await probe.until(True)
    server.pause()
    try:
        with pytest.raises(Unavailable, match=r"for 0\.5 s"):
            await probe.set(b"x")
    finally:
        server.resume()
    await probe.until(True, False, True)
    probe.watching.cancel()
    await asyncio.gather(probe.watching, return_exceptions=True)
    await probe.connection.close()


async def test_connection_closed_by_redis_is_not_a_failure(server, station):
    """If Redis or an operator closes an idle connection, the next call reconnects silently."""
    await station.get()
    with Redis.from_url(server.url) as operator:
        operator.client_kill_filter(_type="normal", skipme=True)
    await asyncio.sleep(0.1)  # The event loop hears of it.
    await station.get()
    assert station.failures == 0
    assert station.changes == [True]


async def test_call_never_receives_the_reply_of_a_cancelled_call(server, station):
    """A cancelled call leaves no answer behind for the next one."""
    for i in range(50):
        await station.connection.commands.execute("SET", f"k{i}", f"v{i}")
    commands = station.connection.commands

    def reading(i):
        return asyncio.create_task(station.connection.call_with_retry(lambda: commands.execute("GET", f"k{i}")))

    await asyncio.gather(*(reading(i) for i in range(50)))  # With open connections, a call sends at once.
    cancelled = [reading(i) for i in range(50)]
    await asyncio.sleep(0)
    for task in cancelled:
        task.cancel()
    answers = await asyncio.gather(*(reading(i) for i in range(50)))
    assert answers == [f"v{i}".encode() for i in range(50)]
    await asyncio.gather(*cancelled, return_exceptions=True)


async def test_health_monitor_stops_whenever_it_is_cancelled(server):
    """The health monitor always stops when it is cancelled.

    This needs care because redis-py may swallow a cancellation.
    """
    for steps in range(200):
        probe = Station(server.url)
        for _ in range(steps):
            await asyncio.sleep(0)
        probe.watching.cancel()
        await asyncio.wait_for(asyncio.wait([probe.watching]), PATIENCE_S)
        await probe.connection.close()


async def test_programming_error_is_not_retried(station):
    """Only Redis and network errors are retried."""
    calls = []

    async def broken():
        calls.append(1)
        raise KeyError("bug")

    with pytest.raises(KeyError):
        await station.connection.call_with_retry(broken)
    with pytest.raises(KeyError):
        await station.connection.attempt(broken)
    assert len(calls) == 2
    assert station.connection.up


async def test_redis_counts_as_down_until_the_first_successful_write(server):
    """A new connection is not reported as up before a write has succeeded."""
    server.pause()
    probe = Station(server.url, hold=0.5, timeout=0.1)
    try:
        assert not probe.connection.up
        with pytest.raises(Unavailable):
            await probe.set(b"x")
        assert True not in probe.changes
        assert not probe.connection.up
    finally:
        server.resume()
    await until(lambda: True in probe.changes)
    assert probe.connection.up
    probe.watching.cancel()
    await asyncio.gather(probe.watching, return_exceptions=True)
    await probe.connection.close()


class Work:
    """An outcome store on a monitored connection, usable as an async context manager."""

    def __init__(self, url, **options):
        self.station = Station(url, **options)
        self.outcomes = OutcomeStore(self.station.connection, 60)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self.station.watching.cancel()
        await asyncio.gather(self.station.watching, return_exceptions=True)
        await self.station.connection.close()


async def reason(log):
    """Wait for a `store.down` log event, and return its error message."""
    reasons = await until(lambda: [entry["error"] for entry in log if entry["event"] == "store.down"])
    return reasons[-1]


async def test_connection_follows_a_failover_behind_the_same_address(start_redis):
    """When the primary becomes a replica, old connections are dropped and the new primary is used."""
    first, second = start_redis(), start_redis()
    with Redis.from_url(first.url) as old, Redis.from_url(second.url) as new, through(first.url) as (address, url):
        port = new.connection_pool.connection_kwargs["port"]
        async with Work(url) as work:
            await work.station.until(True)
            await work.outcomes.save([("before", b"1")])
            old.replicaof("127.0.0.1", port)
            address.lead_to(port)
            async with asyncio.timeout(PATIENCE_S):
                assert await work.outcomes.save([("after", b"2")]) == [b"2"]
            await work.station.until(True, False, True)
            assert new.get("heimdall:result:after") == b"2"


@pytest.mark.parametrize(
    ("grants", "missing"),
    [
        ("+@all -evalsha", "evalsha"),
        ("+@all -mget", "mget"),
        ("+@all -incrby", "incrby"),
    ],
)
async def test_redis_counts_as_down_if_its_acl_denies_a_required_command(start_redis, grants, missing):
    """The error names the missing permission and points to users.acl."""
    server = start_redis()
    with Redis.from_url(server.url) as admin:
        admin.execute_command("ACL", "SETUSER", "worker", "on", ">pw", "~*", *grants.split())
        with capture_logs() as log:
            async with Work(server.url.replace("redis://", "redis://worker:pw@")) as work:
                why = await reason(log)
                assert missing in why
                assert "users.acl" in why
                assert work.station.changes == []
                admin.execute_command("ACL", "SETUSER", "worker", "+@all")
                await work.station.until(True)


async def test_missing_info_permission_is_not_a_failure(start_redis):
    """The store works without permission to run INFO. The memory usage of Redis is then unknown."""
    server = start_redis()
    with Redis.from_url(server.url) as admin:
        admin.execute_command("ACL", "SETUSER", "worker", "on", ">pw", "~*", "+@all", "-info")
    async with Work(server.url.replace("redis://", "redis://worker:pw@")) as work:
        await work.station.until(True)
        assert await work.station.connection.memory_bytes() == 0
        assert work.station.failures == 0


async def test_redis_counts_as_down_if_its_policy_allows_key_eviction(start_redis):
    """Redis counts as down until its policy is `noeviction`, because stored job results must not be evicted."""
    server = start_redis(maxmemory_policy="volatile-lru")
    with Redis.from_url(server.url) as admin, capture_logs() as log:
        async with Work(server.url) as work:
            assert "volatile-lru" in await reason(log)
            assert work.station.changes == []
            admin.config_set("maxmemory-policy", "noeviction")
            await work.station.until(True)


async def test_redis_client_limit_is_reported(start_redis):
    """The worker reports when Redis has reached its maximum number of clients.

    Redis sends its reason and then disconnects, so the reason must be read before the connection is lost.
    """
    server = start_redis()
    with Redis.from_url(server.url) as admin, capture_logs() as log:
        admin.config_set("maxclients", 1)
        async with Work(server.url, timeout=PATIENCE_S) as work:
            assert "max number of clients reached - raise Redis's maxclients" in await reason(log)
            for _ in range(8):  # Each is a new connection.
                with pytest.raises(FAILURES, match="max number of clients reached"):
                    await work.station.connection.commands.execute("PING")
            admin.config_set("maxclients", 100)
            await work.station.until(True)


async def test_error_suggests_the_cluster_url_scheme_if_a_plain_url_points_to_a_cluster(start_redis):
    """If a plain Redis URL points to a cluster, the error suggests the URL scheme for clusters.

    A plain client cannot run the Lua script that stores results, because the script's keys span several hash slots.
    """
    server = start_redis(cluster_enabled="yes", databases="1")
    with Redis.from_url(server.url) as admin, capture_logs() as log:
        admin.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        async with Work(server.url) as work:
            await until(lambda: any("redis+cluster://" in entry.get("error", "") for entry in log))
            assert work.station.changes == []


def test_write_to_a_closed_uvloop_transport_is_a_connection_failure(server):
    """On a closed transport, uvloop raises its own error type, which must count as a lost connection."""

    async def write_to_what_is_closed():
        client = connect(server.url, PATIENCE_S)
        connection = await client._redis.connection_pool.get_connection()
        connection._writer.transport.abort()
        await asyncio.sleep(0.01)
        with pytest.raises(FAILURES):
            await client._call(connection.send_command("PING"))
        await client.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(write_to_what_is_closed())


async def test_redis_can_be_reached_through_a_unix_socket(start_redis, tmp_path):
    """The worker's store comes up with a `unix://` URL."""
    start_redis(unixsocket=str(tmp_path / "redis.sock"))
    async with Work(f"unix://{tmp_path}/redis.sock?db=1") as work:
        await work.station.until(True)
