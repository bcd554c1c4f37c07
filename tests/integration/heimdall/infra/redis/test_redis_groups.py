"""Tests of all Redis clients on Sentinel and Cluster deployments, with the shipped configuration."""

import asyncio
import json
import re
from contextlib import ExitStack, asynccontextmanager, suppress
from unittest.mock import Mock

import pytest

from heimdall.client.outcomes import Outcomes, StoreUnreachable
from heimdall.infra.redis.client import FAILURES, connect
from heimdall.infra.redis.listing import Selection
from heimdall.wire.recent import INDEX_KEY_PREFIX
from heimdall_apps.cli.commands.dead.replay import StoredOutcomes, StoredState
from heimdall_apps.cli.commands.doctor.service.store import examine_store
from heimdall_apps.cli.console.finding import State
from tests.support.own_servers import needs_own_servers
from tests.support.redis_groups import HOST, SERVICE, Group, redis_cluster, redis_sentinel
from tests.support.services import NOBODY
from tests.support.waiting import until
from worker.config import Settings
from worker.factory import build_store
from worker.feedback.trial.evidence import EvidenceStore
from worker.store.cache import FrontEntry, OutputCache, row_key
from worker.store.fleet import FleetBoard
from worker.store.outcomes import OutcomeStore
from worker.store.recent import Listed, RecentIndex
from worker.store.shares import Shares, Stored
from worker.telemetry.metrics import Metrics

pytestmark = needs_own_servers

NAMES = [f"job-{number}" for number in range(30)]


@pytest.fixture(scope="module")
def sentinel():
    """Run a minimal Sentinel deployment: one primary, one replica and one Sentinel."""
    with redis_sentinel(replicas=1, sentinels=1, tls=True) as started:
        yield started


@pytest.fixture(scope="module")
def cluster():
    """Run a cluster of three primaries without TLS, whose handshakes are too slow for the quick tests."""
    with redis_cluster(replicas=0) as started:
        yield started


@pytest.fixture(scope="module")
def cluster_with_tls():
    """Run a cluster of three primaries with TLS."""
    with redis_cluster(replicas=0, tls=True) as started:
        yield started


@pytest.fixture(params=["sentinel", "cluster", pytest.param("cluster_with_tls", marks=pytest.mark.slow)])
def group(request):
    """Return each kind of replicated Redis deployment in turn."""
    return request.getfixturevalue(request.param)


@asynccontextmanager
async def worker_store(group):
    """Yield a worker's Redis connection and outcome store, once the connection is up."""
    connection = build_store(Settings(redis_url=group.url("worker")), Metrics(), lambda _: None)
    outcomes = OutcomeStore(connection, 60)
    watching = asyncio.create_task(connection.watch())
    try:
        await until(lambda: connection.up)
        yield connection, outcomes
    finally:
        watching.cancel()
        await asyncio.wait([watching])
        await connection.close()


async def complaints(url):
    """Return the doctor's warnings and errors about a Redis URL, except for the tests' published passwords."""
    findings = [finding async for finding in examine_store(Settings(redis_url=url))]
    return [str(finding) for finding in findings if finding.state is not State.WELL and finding.what != "password"]


async def test_all_worker_operations_work_across_hash_slots(group):
    """Outcomes, crash counts, cache, quotas, beacon scores and fleet messages all work with many keys."""
    async with worker_store(group) as (connection, outcomes):
        first = {name: name.encode() for name in NAMES}
        assert await outcomes.save(list(first.items())) == list(first.values())
        assert await outcomes.save([(name, b"second") for name in NAMES]) == list(first.values())
        assert await outcomes.lookup([*NAMES, "absent"]) == first

        assert [await outcomes.count_suspect(name) for name in "aab"] == [1, 2, 1]
        await outcomes.clear_suspects("ab")
        assert await outcomes.count_suspect("a") == 1

        cache = OutputCache(connection, 60)
        fronts = {row_key(b"", body): FrontEntry(body, clipped=False, assignment={}) for body in first.values()}
        await cache.store(fronts, {})
        assert await cache.fronts(list(fronts)) == fronts

        await Shares(connection, 0.2, 60).fill([Stored(name, name, 1000, 60) for name in NAMES])
        assert all(await connection.commands.get_all([f"heimdall:publisher:{name}" for name in NAMES]))

        evidence = EvidenceStore(connection.commands, 60)
        assert await evidence.are_new([*NAMES, NAMES[0]]) == [True] * len(NAMES) + [False]
        assert [await evidence.update("2", lambda before: (before + b"x", before)) for _ in range(2)] == [b"", b"x"]

        own, other = (FleetBoard(connection.commands, "model") for _ in range(2))
        await other.exchange_reports(b"other")
        assert sorted(await own.exchange_reports(b"own")) == [b"other", b"own"]
        await other.post_notice("2", b"rolled back")
        assert await own.notices(["1", "2", "3"]) == [b"rolled back"]


async def test_results_are_listed_across_hash_slots(group):
    """The worker and the client each use their own restricted Redis user."""
    async with worker_store(group) as (connection, outcomes), Outcomes(group.url("client")) as reader:
        names = [f"listed-{name}" for name in NAMES]
        await outcomes.save([(name, b'{"publisher": "a", "session_id": "s"}') for name in names])
        await RecentIndex(connection).write([Listed(name, "a", "s", 60) for name in names])
        page = await reader.page(Selection("a", "s"), 100)
    assert [job_id for job_id, _ in page.results] == names[::-1]


async def test_no_entry_is_lost_while_the_slot_of_the_index_migrates():
    """Results arrive after each key that moves, for old sessions and for new ones."""
    with redis_cluster(replicas=0) as group:
        async with worker_store(group) as (connection, _):
            index, job_ids = RecentIndex(connection), {"old": [], "new": []}

            async def add(session):
                job_ids[session].append(f"{session}-{len(job_ids[session])}")
                await index.add([Listed(job_ids[session][-1], "a", session, 600)])

            def cluster(node, *words):
                return node.admin.execute_command("CLUSTER", *words)

            await add("old")
            slot = cluster(group.nodes[0], "KEYSLOT", INDEX_KEY_PREFIX)
            target, _, source = sorted(group.nodes, key=lambda node: cluster(node, "COUNTKEYSINSLOT", slot))
            cluster(target, "SETSLOT", slot, "IMPORTING", cluster(source, "MYID"))
            cluster(source, "SETSLOT", slot, "MIGRATING", cluster(target, "MYID"))
            while keys := cluster(source, "GETKEYSINSLOT", slot, 100):
                login = ("AUTH2", "heimdall", "heimdall")
                source.admin.execute_command("MIGRATE", HOST, target.port, min(keys), 0, 60_000, *login)
                await add("old")
            await add("new")
            for node in (target, source):
                cluster(node, "SETSLOT", slot, "NODE", cluster(target, "MYID"))
            retrying = asyncio.create_task(index.run())
            await until(lambda: not index._waiting)
            retrying.cancel()
            for session, added in job_ids.items():
                listed = await connection.commands.execute("ZRANGE", f"{INDEX_KEY_PREFIX}session:{session}", 0, -1)
                assert {job_id.decode() for job_id in listed} == set(added)


async def test_replay_can_delete_and_restore_a_stored_error(group):
    """A job's stored error can be deleted for a replay and restored, on a replicated Redis deployment.

    The worker, operator and client each use their own restricted Redis user.
    """
    error, letter = json.dumps({"code": "internal"}).encode(), Mock(job_id="failed")
    writer, replay = connect(group.url("worker"), 30), StoredOutcomes(group.url("operator"))
    await writer.set_new([("heimdall:result:failed", error, 60)])
    async with Outcomes(group.url("client")) as outcomes:
        assert await replay.delete_error(letter) is StoredState.FREE
        assert await outcomes.stored("failed") is None
        await replay.restore_error(letter)
        assert await outcomes.stored("failed") == error
    await replay.close()
    await writer.close()


async def test_doctor_command_warns_only_about_missing_replicas_with_the_shipped_configuration(sentinel, cluster):
    """With the shipped Redis users and settings, `heimdall doctor` reports only that replicas are missing."""
    assert await complaints(sentinel.url("worker")) == []
    (complaint,) = await complaints(cluster.url("worker"))
    assert "without a replica: 3 of 3" in complaint


async def test_doctor_command_warns_of_a_url_that_bypasses_the_sentinels():
    """A worker that kept its plain URL after the move to Sentinel would stop at the first failover."""
    with redis_sentinel(replicas=1, sentinels=1) as group:
        (complaint,) = await complaints(f"redis://worker:worker@{group.nodes[0].address}/0")
    assert "cannot follow a failover" in complaint


async def test_doctor_command_recognises_a_cluster_behind_a_plain_url(cluster):
    """A node of a real cluster is not mistaken for a sharding proxy, although both refuse the same script."""
    for node in cluster.nodes:
        assert "must start with redis+cluster://" in (await complaints(f"redis://worker:worker@{node.address}"))[0]


async def test_doctor_command_names_a_dead_sentinel():
    """Jobs flow as long as one Sentinel answers, so nothing else shows that a failover is at risk."""
    with redis_sentinel(replicas=1, sentinels=2) as group:
        dead = group.sentinels[1]
        dead.process.stop(0)
        (complaint,) = await complaints(group.url("worker"))
    assert dead.address in complaint


@pytest.mark.parametrize("permission", ["cluster|slots", "command", "asking"])
async def test_doctor_command_reports_a_missing_redis_cluster_permission(cluster, permission):
    """`heimdall doctor` names a missing permission that is required on a Redis cluster.

    The ACLs of earlier releases lack the commands that a cluster client needs.
    """
    for node in cluster.nodes:
        node.admin.execute_command("ACL SETUSER", "limited", "on", ">limited", "~*", "+@all", f"-{permission}")
    assert re.search(
        f"permissions? (to run the ')?{re.escape(permission)}",
        (await complaints(cluster.url("limited")))[0].replace("\\", ""),
    )


@pytest.mark.slow
async def test_doctor_command_accepts_a_cluster_without_the_command_asking():
    """Some managed services lack ASKING, because they never redirect a client with ASK."""
    with ExitStack() as exits:
        group = Group(exits, tls=False)
        node = group.add_cluster_node('rename-command ASKING ""')
        node.admin.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
        group.wait_for_cluster()
        (complaint,) = await complaints(group.url("worker"))
    assert "primaries without a replica" in complaint


async def test_any_full_primary_makes_the_cluster_full(cluster):
    """The write probe reaches every primary, and quotas use the memory usage of the fullest one."""
    async with worker_store(cluster) as (connection, _):
        assert connection.max_memory == 3 * 2**31
        for node in cluster.nodes:
            node.admin.config_set("maxmemory", 1)
            try:
                with pytest.raises(FAILURES, match="maxmemory"):
                    await connection.prove()
                await connection.memory_bytes()
                assert connection.usage > 1
            finally:
                node.admin.config_set("maxmemory", "2gb")


@pytest.mark.parametrize(
    ("right", "wrong", "said"),
    [
        ("=discovery", "=c4nary", "parameters sentinel_username and sentinel_password"),
        (f"/{SERVICE}/", "/other/", "monitors no service of this name"),
        ("client:client", "client:c4nary", "invalid username-password"),
        ("ssl_ca_certs", "client_name", "certificate verify failed"),
    ],
)
async def test_error_for_a_wrong_sentinel_url_gives_the_cause_and_omits_the_password(sentinel, right, wrong, said):
    """The error for a wrong Sentinel URL gives the cause and omits the password.

    The cause is reported even if the URL lists an unreachable Sentinel before a working one.
    """
    url = sentinel.url("client").replace(right, wrong).replace("@", f"@{NOBODY},")
    async with Outcomes(url) as outcomes:
        with pytest.raises(StoreUnreachable, match=said) as raised:
            await outcomes.stored("job")
    assert "c4nary" not in str(raised.value)


@pytest.mark.parametrize(
    ("kind", "path", "said"), [("sentinel", "/x", "not a Sentinel"), ("cluster", "", "not a Redis Cl")]
)
async def test_standalone_redis_behind_a_sentinel_or_cluster_url_is_reported(redis_url, kind, path, said):
    """The error says that the server is not a Sentinel or not a cluster."""
    async with Outcomes(redis_url.replace("redis:", f"redis+{kind}:").rpartition("/")[0] + path) as outcomes:
        with pytest.raises(StoreUnreachable, match=said):
            await outcomes.stored("job")


async def test_no_cancellation_is_swallowed_on_a_cluster(cluster):
    """Cancelling a call to a Redis cluster always takes effect.

    redis-py may swallow a cancellation, which would leave a client polling.
    """
    async with Outcomes(cluster.url("client")) as outcomes:
        await outcomes.stored("absent")
        for steps in range(40):
            polling = asyncio.create_task(outcomes.get("absent", wait_s=20))
            for _ in range(steps):
                await asyncio.sleep(0)
            polling.cancel()
            await asyncio.wait([polling])
            assert polling.cancelled()


async def test_client_switches_to_the_new_primary_after_a_planned_failover():
    """The client switches even though the old primary keeps its role and its connections."""
    with redis_sentinel(replicas=1, sentinels=1) as group:
        old, new = group.nodes
        old.admin.execute_command("ACL SETUSER", "sentinel", "-slaveof", "-replicaof", "-failover", "-client|kill")
        client = connect(group.url("worker"), 30)

        async def is_at(node):
            with suppress(*FAILURES):
                return (await client.execute("INFO", "server"))["tcp_port"] == node.port

        assert await is_at(old)
        group.sentinels[0].admin.execute_command("SENTINEL", "FAILOVER", SERVICE)
        await until(lambda: is_at(new))
        assert old.is_primary()
        await client.close()
