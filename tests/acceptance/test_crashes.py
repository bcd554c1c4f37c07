"""Tests that crashes and server outages lose no confirmed job, and that duplicate replies are identical."""

import asyncio
import signal
import sys
from contextlib import suppress
from urllib.parse import quote, urlsplit
from uuid import uuid4

import pytest

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.store import redis
from tests.support.metrics import get, value
from tests.support.models import tone
from tests.support.secured import shipped_redis, with_login
from tests.support.stack import management
from tests.support.station import PATIENCE_S, Publisher, Station, publisher
from tests.support.waiting import until

JOBS = 60


async def publish_all(
    jobs: Publisher, count: int | None, pause: float = 0.0, enough: asyncio.Event | None = None
) -> dict[str, str]:
    """Publish `count` jobs in sequence, stopping early if the event `enough` is set.

    Return a mapping from job id to correlation id.
    """
    sent: dict[str, str] = {}
    while len(sent) != count and not (enough and enough.is_set()):
        job_id = uuid4().hex
        sent[job_id] = await jobs.publish(tone(len(sent), n=600), job_id=job_id)
        await asyncio.sleep(pause)
    return sent


def assert_each_answered_alike(jobs: Publisher, station: Station, sent: dict[str, str]) -> None:
    """Check that every job has a result, and that all its replies are byte-identical to the copy in Redis."""
    for job_id, correlation_id in sent.items():
        bodies = {answer.body for answer in jobs.replies[correlation_id]}
        assert len(bodies) == 1
        assert bodies == {station.redis.get(f"heimdall:result:{job_id}")}
        assert b'"position"' in bodies.pop()


@pytest.mark.slow
async def test_killing_the_worker_under_load_loses_no_jobs(own_station: Station) -> None:
    """Killing a busy worker twice loses no confirmed job, and duplicate replies are byte-identical."""
    worker = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        sent: dict[str, str] = {}
        for _ in range(2):
            publishing, enough = asyncio.create_task(publish_all(jobs, JOBS)), len(sent) + 10
            await jobs.until(lambda n=enough: len(jobs.replies) > n)
            await asyncio.to_thread(worker.kill)
            worker.start()
            sent |= await publishing
            await asyncio.to_thread(worker.wait_ready)
        await jobs.until(lambda: all(jobs.replies[c] for c in sent.values()))
        assert_each_answered_alike(jobs, own_station, sent)
        job_id, correlation_id = next(iter(sent.items()))
        again = await jobs.locate(tone(0, n=600), job_id=job_id)
        assert again.body == jobs.replies[correlation_id][0].body


@pytest.mark.slow
async def test_job_that_crashes_the_worker_is_dead_lettered(own_station: Station) -> None:
    """A job that crashes the worker is dead-lettered as `crashes_worker`, and all other jobs succeed."""
    argv = (sys.executable, "-m", "tests.support.crashing_worker")
    worker = own_station.worker(argv=argv)
    deadly = uuid4().hex
    async with publisher(own_station.amqp_url) as jobs, restarted(worker) as restarts:
        before = await publish_all(jobs, 30)
        killer = await jobs.publish(tone(1, amplitude=1e3), job_id=deadly)
        after = await publish_all(jobs, 30)
        await jobs.until(lambda: all(jobs.replies[c] for c in [*before.values(), *after.values(), killer]), 120)
        assert jobs.replies[killer][0].code == "crashes_worker"
        assert_each_answered_alike(jobs, own_station, before | after)
        await jobs.until(lambda: jobs.dead)
        assert [letter.headers["heimdall-job-id"] for letter in jobs.dead] == [deadly]
        assert jobs.dead[0].headers["heimdall-code"] == "crashes_worker"
        # The job crashes the worker twice in a batch and twice alone. It is not computed a fifth time.
        assert restarts == [-signal.SIGKILL] * 4
        assert not own_station.redis.exists(f"heimdall:suspect:{deadly}")


@pytest.mark.slow
@pytest.mark.parametrize("manner", ["stopped", "frozen"])
async def test_worker_pauses_during_a_redis_outage_and_then_answers_all_jobs(manner: str, own_station: Station) -> None:
    """Without Redis, the worker takes no jobs and is not ready; afterwards every job gets its result."""
    with shipped_redis() as server:
        own_station.redis_url = with_login(server.url, "worker")
        worker = own_station.worker(HEIMDALL_REDIS_TIMEOUT_S="1")
        async with publisher(own_station.amqp_url) as jobs:
            await jobs.locate(tone())
            publishing = asyncio.create_task(publish_all(jobs, JOBS, pause=0.01))
            await jobs.until(lambda: len(jobs.replies) > 20)
            await asyncio.to_thread(server.stop if manner == "stopped" else server.pause)
            sent = await publishing | await publish_all(jobs, 10)
            await until_ready(worker, ready=False)
            assert get(worker, "/health/live")[0] == 200
            await until(lambda: not value(worker, "heimdall_consuming"), timeout=PATIENCE_S)
            await asyncio.to_thread(server.start if manner == "stopped" else server.resume)
            await jobs.until(lambda: all(jobs.replies[c] for c in sent.values()))
            assert_each_answered_alike(jobs, own_station, sent)
        await until_ready(worker, ready=True)
        assert value(worker, "heimdall_store_failures_total") > 0


@pytest.mark.slow
async def test_held_jobs_are_requeued_during_a_long_redis_outage(own_station: Station) -> None:
    """A worker requeues its jobs if Redis is down for longer than `HEIMDALL_REDIS_HOLD_S`.

    The jobs are answered once Redis is back.
    """
    with redis() as server:
        own_station.redis_url = server.url
        worker = own_station.worker(HEIMDALL_REDIS_TIMEOUT_S="1", HEIMDALL_REDIS_HOLD_S="2")
        async with publisher(own_station.amqp_url) as jobs:
            await jobs.locate(tone())
            await asyncio.to_thread(server.stop)
            sent = await publish_all(jobs, 10)
            await until(
                lambda: value(worker, "heimdall_released_total") and not value(worker, "heimdall_in_flight"),
                timeout=PATIENCE_S,
            )
            await asyncio.to_thread(server.start)
            await jobs.until(lambda: all(jobs.replies[c] for c in sent.values()))
            assert_each_answered_alike(jobs, own_station, sent)


@pytest.mark.slow
async def test_worker_waits_for_redis_at_startup(own_station: Station) -> None:
    """A worker takes no jobs until Redis is reachable."""
    with redis() as server:
        own_station.redis_url = server.url
        server.stop()
        worker = own_station.unready_worker()
        try:
            worker.start()
            await asyncio.to_thread(worker.wait_ready, path="/health/live")
            await until(lambda: "Redis does not take writes" in get(worker, "/health/ready")[1], timeout=PATIENCE_S)
            assert value(worker, "heimdall_consuming") == 0
            await asyncio.to_thread(server.start)
            await asyncio.to_thread(worker.wait_ready)
        finally:
            worker.close()


@pytest.mark.slow
async def test_worker_reconnects_when_the_broker_closes_its_connections(
    own_station: Station, broker: BrokerServer
) -> None:
    """The worker reconnects under load without losing a job, and duplicate replies are identical."""
    worker = own_station.worker()
    vhost = urlsplit(own_station.amqp_url).path.removeprefix("/")
    async with publisher(own_station.amqp_url) as jobs:
        enough = asyncio.Event()
        publishing = asyncio.create_task(publish_all(jobs, None, 0.02, enough))
        for round_ in range(3):
            seen = len(jobs.replies)
            await jobs.until(lambda seen=seen: len(jobs.replies) > seen + 20)
            await asyncio.to_thread(close_connections, broker, vhost)
            await until(lambda n=round_: value(worker, "heimdall_broker_connects_total") >= n + 2, timeout=PATIENCE_S)
        enough.set()
        sent = await publishing
        await jobs.until(lambda: all(jobs.replies[c] for c in sent.values()))
        assert_each_answered_alike(jobs, own_station, sent)


def close_connections(broker: BrokerServer, vhost: str) -> None:
    """Close the worker's connections with the management API."""
    closed = 0
    while not closed:  # The management plugin learns of a connection with some delay.
        for connection in management(broker, "GET", "/connections"):
            name = connection.get("client_properties", {}).get("connection_name", "")
            if connection.get("vhost") == vhost and name.startswith("heimdall-worker"):
                with suppress(RuntimeError):  # It may have ended since it was listed.
                    management(broker, "DELETE", f"/connections/{quote(connection['name'], safe='')}")
                    closed += 1


async def test_worker_finishes_in_flight_jobs_on_sigterm(own_station: Station) -> None:
    """On SIGTERM a worker drains and exits with 0. Every job is answered exactly once across the restart."""
    first = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        publishing = asyncio.create_task(publish_all(jobs, JOBS, pause=0.002))
        await jobs.until(lambda: len(jobs.replies) > 20)
        first.terminate()
        first.terminate()
        assert await asyncio.to_thread(first.wait, 30) == 0
        own_station.worker()
        sent = await publishing
        await jobs.until(lambda: all(jobs.replies[c] for c in sent.values()))
        assert_each_answered_alike(jobs, own_station, sent)
        assert all(len(jobs.replies[c]) == 1 for c in sent.values())


class restarted:  # noqa: N801 - a context manager, used as a statement
    """Context manager that restarts a worker whenever it dies, and yields the list of its exit codes."""

    def __init__(self, worker: ServiceProcess) -> None:
        self._worker = worker
        self._codes: list[int] = []

    async def __aenter__(self) -> list[int]:
        self._task = asyncio.create_task(self._run())
        return self._codes

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task

    async def _run(self) -> None:
        while True:
            if not self._worker.running:
                self._codes.append(self._worker.returncode)
                self._worker.start()
            await asyncio.sleep(0.05)


async def until_ready(worker: ServiceProcess, *, ready: bool) -> None:
    """Wait until the worker reports that it is ready or, if `ready` is false, that it is not ready."""
    await until(lambda: (get(worker, "/health/ready")[0] == 200) == ready, timeout=PATIENCE_S)
