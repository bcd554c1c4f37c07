"""Tests that servers configured from deploy/ keep results, queued jobs and dead letters across a restart."""

import asyncio
import json
import os
import shutil
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import redis as redis_client
import yaml

from heimdall_apps.cli.commands.dead.cli import app as dead
from heimdall_apps.stack.server import Home
from heimdall_apps.stack.store import RedisServer, redis
from tests.acceptance.test_dead_letters import sender
from tests.integration.test_shipped_logins import run
from tests.support.composed import SERVICES, Service
from tests.support.manifests import KUBERNETES
from tests.support.models import tone
from tests.support.own_servers import needs_own_servers
from tests.support.secured import secured_servers, shipped_redis, with_login
from tests.support.station import PATIENCE_S, station
from tests.support.waiting import until
from tests.support.worlds import copied_registry
from worker.config import Settings
from worker.factory import build_store
from worker.store.outcomes import OutcomeStore
from worker.telemetry.metrics import Metrics

JOBS = 40
(IN_KUBERNETES,) = next(yaml.safe_load_all((KUBERNETES / "redis/redis.yaml").read_text()))["spec"]["template"]["spec"][
    "containers"
]
HEALTH_CHECKS = {
    "compose": Service.of("redis").health,
    "kubernetes": IN_KUBERNETES["readinessProbe"]["exec"]["command"],
}
pytestmark = needs_own_servers


async def written(server: RedisServer) -> None:
    """Wait until Redis has flushed its append-only file buffer.

    Redis buffers writes while the previous fsync is in progress, and killing it then would lose them.
    """
    with redis_client.Redis.from_url(server.url) as client:
        await until(lambda: not client.info("persistence")["aof_buffer_length"], "Redis to write its log")


async def assert_a_batch_is_kept(server: RedisServer, url: str, end: str) -> None:
    """Store a batch of outcomes as a worker does, restart Redis, and check that they are still there."""
    outcomes = {f"job-{number}": b"outcome %d" % number for number in range(JOBS)}
    connection = build_store(Settings(redis_url=url), Metrics(), lambda _: None)
    store = OutcomeStore(connection, 3600)
    await store.save(list(outcomes.items()))
    await store.count_suspect("a")
    await connection.close()
    await written(server)
    getattr(server, end)()
    server.start()
    assert await store.lookup(list(outcomes)) == outcomes
    assert await store.count_suspect("a") == 2
    await connection.close()
    with redis_client.Redis.from_url(server.url) as client:
        assert all(client.ttl(key) > 0 for key in client.scan_iter())


@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_redis_with_the_deployment_config_keeps_outcomes_across_a_restart(end: str) -> None:
    """Outcomes written in a transaction survive a restart of Redis with the deployment's ACL.

    Before version 8.6, Redis replays a transaction only if the `default` user may run its commands.
    """
    with shipped_redis() as server:
        await assert_a_batch_is_kept(server, with_login(server.url, "worker"), end)


async def test_redis_started_by_heimdall_up_keeps_outcomes_across_a_restart(tmp_path: Path) -> None:
    """Outcomes survive a restart when the `default` Redis user has a password, as under `heimdall up`."""
    with redis(home=Home(tmp_path), password="1a2b") as server:
        await assert_a_batch_is_kept(server, server.url, "stop")


def test_kubernetes_and_compose_use_the_same_redis_image_and_arguments() -> None:
    """Kubernetes and Compose use the same Redis image and arguments, so testing one covers both."""
    assert IN_KUBERNETES["image"] == SERVICES["redis"]["image"]
    assert IN_KUBERNETES["args"] == ["--dir", "/data", *SERVICES["redis"]["command"][1:]]


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")
@pytest.mark.parametrize("where", HEALTH_CHECKS)
def test_redis_health_check_passes_only_while_redis_is_usable(where: str) -> None:
    """The Redis health check passes only while Redis is usable.

    The check also works with the ACL file of Heimdall 0.4.0, which an existing Kubernetes Secret may still contain.
    """
    with shipped_redis() as server, redis_client.Redis.from_url(server.url) as admin:
        port = urlsplit(server.url).port
        argv = [word.replace("redis-cli", f"redis-cli -p {port}") for word in HEALTH_CHECKS[where]]

        def healthy() -> bool:
            return subprocess.run(argv, check=False, capture_output=True).returncode == os.EX_OK

        assert healthy()
        admin.acl_deluser("health")
        assert not healthy()
        admin.execute_command("ACL", "SETUSER", "default", "reset", "on", "nopass", "+ping")
        assert healthy()
        server.stop()
        assert not healthy()


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_results_queued_jobs_and_dead_letters_survive_server_restarts(
    end: str, registry_file: Path, tmp_path: Path
) -> None:
    """Restarting Redis and RabbitMQ loses nothing, although RabbitMQ re-imports its queue definitions."""
    with (
        secured_servers(tmp_path, {}) as servers,
        station(servers.amqp("worker"), servers.redis("worker"), copied_registry(registry_file, tmp_path)) as world,
    ):
        worker = world.worker(HEIMDALL_DECLARE_TOPOLOGY="false")
        async with sender(servers.amqp("client")) as client:
            bodies = {f"before-{number}": tone(number) for number in range(JOBS)} | {"bad": tone(1)[:-3]}
            sent = await asyncio.gather(*(client.publish(body, job_id=name) for name, body in bodies.items()))
            replies = [(await client.reply(correlation)).body for correlation in sent]
            await asyncio.to_thread(worker.close)
            waiting = [f"waiting-{number}" for number in range(JOBS)]
            await asyncio.gather(*(client.publish(tone(1), job_id=name) for name in waiting))

        await written(servers.store)
        for server in (servers.store, servers.broker):
            await asyncio.to_thread(getattr(server, end))
            await asyncio.to_thread(server.start)

        assert world.redis.mget([f"heimdall:result:{name}" for name in bodies]) == replies
        world.worker(HEIMDALL_DECLARE_TOPOLOGY="false")
        keys = [f"heimdall:result:{name}" for name in waiting]
        await until(lambda: all(world.redis.mget(keys)), "the waiting jobs' results", timeout=PATIENCE_S)
        assert all("position" in json.loads(stored) for stored in world.redis.mget(keys))
        listed = await asyncio.to_thread(run, dead, "list", "--url", servers.amqp("operator"))
        assert {letter["job_id"] for letter in listed["letters"]} == {"bad"}
