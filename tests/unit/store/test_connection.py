import asyncio
from functools import partial

import pytest
import uvloop
from prometheus_client import CollectorRegistry, Counter
from redis import Redis
from structlog.testing import capture_logs

from heimdall.store.client import FAILURES, connect
from tests.chaos.passages import through
from tests.support.waiting import until
from worker.errors import Unavailable
from worker.stack import redis
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore

PATIENCE_S = 30.0


@pytest.fixture(scope="module")
def server():
    """A Redis that may be stopped."""
    with redis() as started:
        yield started


class Station:
    """A connection, what it was told, and the watch over it."""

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
        """Wait until it was told all of this."""
        await until(lambda: self.changes == list(changes))

    @property
    def failures(self):
        """Calls that failed."""
        return self.registry.get_sample_value("failures_total")

    async def set(self, value):
        """A call that writes."""
        return await self.connection.call_with_retry(lambda: self.connection.commands.execute("SET", "key", value))

    async def get(self):
        """A call that reads."""
        return await self.connection.call_with_retry(lambda: self.connection.commands.execute("GET", "key"))


@pytest.fixture
async def station(server):
    """A station on the server, which is up before and after."""
    made = Station(server.url)
    await made.until(True)
    yield made
    made.watching.cancel()
    await asyncio.gather(made.watching, return_exceptions=True)
    await made.connection.close()


@pytest.mark.parametrize(("away", "back"), [("pause", "resume"), ("stop", "start"), ("kill", "start")])
async def test_a_call_insists_until_redis_is_back(server, station, away, back):
    """A call that began while Redis is away ends when it is back; both changes are told, once."""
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


async def test_limits_stay_while_redis_is_away(server, station):
    """Otherwise, publishers over their share, and the cache, could fill it with what was held in the meantime."""
    connection = station.connection
    connection.max_memory, connection.used_memory = 1000, 500
    server.pause()
    try:
        assert await connection.memory_bytes() == 0
        assert (connection.max_memory, connection.usage) == (1000, 0.5)
    finally:
        server.resume()


async def test_an_attempt_is_none_while_redis_is_away(server, station):
    """What may be missing is asked once: it fails quietly, and is not asked at all while Redis is known to be away."""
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


async def test_a_call_gives_up_after_the_hold(server):
    """Jobs are held for so long and no longer; the text says for how long."""
    made = Station(server.url, hold=0.5, timeout=0.1)
    await made.until(True)
    server.pause()
    try:
        with pytest.raises(Unavailable, match=r"for 0\.5 s"):
            await made.set(b"x")
    finally:
        server.resume()
    await made.until(True, False, True)
    made.watching.cancel()
    await asyncio.gather(made.watching, return_exceptions=True)
    await made.connection.close()


async def test_connections_that_redis_closed_are_no_failure(server, station):
    """Redis closes what is idle (`timeout`), and an operator may: no job is held and nothing is reported for that."""
    await station.get()
    with Redis.from_url(server.url) as operator:
        operator.client_kill_filter(_type="normal", skipme=True)
    await asyncio.sleep(0.1)  # The event loop hears of it.
    await station.get()
    assert station.failures == 0
    assert station.changes == [True]


async def test_another_callers_answer_is_never_read(server, station):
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


async def test_the_watch_ends_whenever_it_is_cancelled(server):
    """In Python 3.11 `asyncio.wait_for`, which redis-py uses, may ignore a cancellation: at one step in a hundred."""
    for steps in range(200):
        made = Station(server.url)
        for _ in range(steps):
            await asyncio.sleep(0)
        made.watching.cancel()
        await asyncio.wait_for(asyncio.wait([made.watching]), PATIENCE_S)
        await made.connection.close()


async def test_a_bug_in_a_call_is_not_repeated(station):
    """Only what Redis and the network raise is tried again."""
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


async def test_a_redis_that_was_never_up_is_not_counted_on(server):
    """Before a first write has succeeded Redis is away; a call that fails says so, and success is told once."""
    server.pause()
    made = Station(server.url, hold=0.5, timeout=0.1)
    try:
        assert not made.connection.up
        with pytest.raises(Unavailable):
            await made.set(b"x")
        assert True not in made.changes
        assert not made.connection.up
    finally:
        server.resume()
    await until(lambda: True in made.changes)
    assert made.connection.up
    made.watching.cancel()
    await asyncio.gather(made.watching, return_exceptions=True)
    await made.connection.close()


class Work:
    """What a worker does with Redis, and what it is told of it."""

    def __init__(self, url):
        self.station = Station(url)
        self.outcomes = OutcomeStore(self.station.connection, 60)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self.station.watching.cancel()
        await asyncio.gather(self.station.watching, return_exceptions=True)
        await self.station.connection.close()


async def reason(log):
    """Why the store counts as down, as the log has it."""
    reasons = await until(lambda: [entry["error"] for entry in log if entry["event"] == "store.down"])
    return reasons[-1]


async def test_a_primary_that_became_a_replica_is_left_for_the_one_behind_the_same_address(start_redis):
    """Connections that stayed open are not used again: what answers behind the address now is."""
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
async def test_a_login_that_may_not_do_the_work_is_no_store(start_redis, grants, missing):
    """A write that works says nothing of the calls of the work; the reason names the permission and its cure."""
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


async def test_a_login_that_may_not_read_the_memory_usage_fails_no_call(start_redis):
    """The permission `info` is optional: without it, the usage is unknown, which is not a failure of the store."""
    server = start_redis()
    with Redis.from_url(server.url) as admin:
        admin.execute_command("ACL", "SETUSER", "worker", "on", ">pw", "~*", "+@all", "-info")
    async with Work(server.url.replace("redis://", "redis://worker:pw@")) as work:
        await work.station.until(True)
        assert await work.station.connection.memory_bytes() == 0
        assert work.station.failures == 0


async def test_a_redis_that_may_evict_is_no_store(start_redis):
    """An outcome must not be dropped before its time; with the right policy, work begins."""
    server = start_redis(maxmemory_policy="volatile-lru")
    with Redis.from_url(server.url) as admin, capture_logs() as log:
        async with Work(server.url) as work:
            assert "volatile-lru" in await reason(log)
            assert work.station.changes == []
            admin.config_set("maxmemory-policy", "noeviction")
            await work.station.until(True)


async def test_a_redis_that_takes_no_more_clients_says_so(start_redis):
    """Redis closes such a connection with its reason, which must be read before the connection is lost."""
    server = start_redis()
    with Redis.from_url(server.url) as admin, capture_logs() as log:
        admin.config_set("maxclients", 1)
        async with Work(server.url) as work:
            assert "max number of clients reached - raise its maxclients" in await reason(log)
            for _ in range(8):  # Each is a new connection.
                with pytest.raises(FAILURES, match="max number of clients reached"):
                    await work.station.connection.commands.execute("PING")
            admin.config_set("maxclients", 100)
            await work.station.until(True)


async def test_a_cluster_behind_a_plain_url_is_refused_with_the_right_scheme(start_redis):
    """Outcomes of a batch are stored by one script, whose keys lie in several slots of a cluster."""
    server = start_redis(cluster_enabled="yes", databases="1")
    with Redis.from_url(server.url) as admin, capture_logs() as log:
        admin.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        async with Work(server.url) as work:
            await until(lambda: any("redis+cluster://" in entry.get("error", "") for entry in log))
            assert work.station.changes == []


def test_a_connection_that_closes_under_a_write_is_a_lost_one(server):
    """uvloop, on which a worker runs, raises an error of its own there, which is none of the network's."""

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


async def test_redis_behind_a_unix_socket(start_redis, tmp_path):
    """The settings accept such a URL, and the worker's own calls succeed on it."""
    start_redis(unixsocket=str(tmp_path / "redis.sock"))
    async with Work(f"unix://{tmp_path}/redis.sock?db=1") as work:
        await work.station.until(True)
