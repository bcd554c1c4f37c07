"""Scenario that runs all hostile job types for several minutes against servers configured from deploy/."""

import time
from collections import Counter
from collections.abc import Sequence
from typing import Final

import httpx
from yarl import URL

from tests.chaos import broker_side, journal
from tests.chaos.recorder import USER
from tests.chaos.scenarios.broker_faults import MIB, check_no_dead_task
from tests.chaos.scenarios.hostile import check_store, check_waits, rogue, used_memory
from tests.chaos.workers import Worker
from tests.chaos.world import World
from tests.support.secured import Secured, secured_servers
from worker.config.settings import Settings

_CLIENT_QUEUE_BYTES: Final = 128 * MIB
"""Size limit of a client's queue, as set by the RabbitMQ policy `heimdall.replies`."""
_SAMPLE_S: Final = 1.0


def siege(world: World) -> None:
    """Run a hostile publisher with the `client` credentials against two default workers (scenario 41)."""
    limit, seconds = world.size("Redis of {} MiB", 32, 512) * MIB, world.size("{} s", 40, 600)
    innocent, hostile = world.scale.pick((5.0, 15.0), (10.0, 40.0))  # Jobs per second. Valid jobs fit their quota.
    servers = world.exits.enter_context(secured_servers(world.directory, {"maxmemory": str(limit)}))
    workers = _fleet(world, servers)
    jobs = int(seconds * hostile)
    world.report_size(f"{jobs:,} hostile jobs")
    used, waiting, resident = [], [], []
    with world.load(rate=innocent, jobs=1):
        world.answers(20)
        began = time.monotonic()
        with rogue(world, "everything", jobs=jobs, rate=hostile, url=servers.amqp("client")) as attack:
            while attack.running and time.monotonic() < began + 2 * seconds + 120:
                world.calm(_SAMPLE_S)
                used.append(used_memory(world.redis_url))
                waiting.append(broker_side.ready(world.amqp_url, broker_side.JOBS))
                resident.append(max(worker.system.memory_info().rss for worker in workers))
            world.check("exit code of the attack", attack.returncode == 0, attack.returncode, "0: all was published")
        took = time.monotonic() - began
        world.answers(5)
    _check_queues(world, servers)
    world.foreign = None
    world.settle()
    check_waits(world)
    check_store(world, workers, max(used), limit)
    _check_workers(world, workers, max(resident))
    refused = journal.read(*world.journals).refused
    world.check("innocent jobs that the broker refused", refused == 0, refused, 0)
    codes = Counter(code or "expired in the queue" for _, code in world.foreign_dead)
    world.notes.append(f"{jobs} hostile jobs in {took:.0f} s; at most {max(waiting)} jobs waited in the queue")
    world.notes.append(f"hostile dead letters: {', '.join(f'{count} {code}' for code, count in codes.most_common())}")


def _fleet(world: World, servers: Secured) -> list[Worker]:
    """Create a broker user for the load generator, and start two workers with the `worker` credentials."""
    servers.broker.ctl("add_user", USER, USER)
    servers.broker.ctl("set_permissions", USER, ".*", ".*", ".*")
    world.amqp_url, world.redis_url = servers.amqp(USER), servers.redis("heimdall")
    logins = {"HEIMDALL_AMQP_URL": servers.amqp("worker"), "HEIMDALL_REDIS_URL": servers.redis("worker")}
    return world.fleet(2, env={**logins, "HEIMDALL_DECLARE_TOPOLOGY": "false", "HEIMDALL_CACHE_ENABLED": "true"})


def _check_queues(world: World, servers: Secured) -> None:
    url = URL(servers.broker.management_url).with_user("heimdall").with_password("heimdall") / "api/queues"
    sizes = {queue["name"]: queue.get("message_bytes", 0) for queue in httpx.get(str(url), timeout=60.0).json()}
    unread = max(size for name, size in sizes.items() if name.startswith("heimdall.reply.client."))
    for what, size, limit in (
        (broker_side.DEAD, sizes[broker_side.DEAD], Settings.model_fields["dead_max_bytes"].default),
        ("the queue that nobody reads", unread, _CLIENT_QUEUE_BYTES),
    ):
        world.check(f"size of {what}", 0 < size <= limit, f"{size / MIB:.0f} MiB", f"≤ {limit // MIB} MiB")


def _check_workers(world: World, workers: Sequence[Worker], resident: int) -> None:
    budget = Settings.model_fields["memory_budget_bytes"].default
    world.check("peak memory of a worker", resident <= budget, f"{resident / MIB:.0f} MiB", f"≤ {budget // MIB} MiB")
    lost = [line for worker in workers for line in worker.events("broker.lost")]
    world.check("sessions that ended", not lost, lost or 0, 0)
    check_no_dead_task(world, *workers)
