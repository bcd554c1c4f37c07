"""Tests of the worker service's readiness, shutdown and failure handling."""

import asyncio
import gc
import json
import threading
import time
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from redis import Redis

from heimdall.wire.urls import MODEL_PAGES_KEY
from tests.support.children import children_in_process  # noqa: F401
from tests.support.graphs import contract, load, write
from tests.support.models import tone
from tests.support.services import running_service, without_servers
from tests.support.station import publisher
from tests.support.waiting import until
from worker import service
from worker.batch.intake import Intake
from worker.operate import health
from worker.rollout.plan import Rollout
from worker.rollout.registry import Registry
from worker.store.outcomes import OutcomeStore

NO_MODEL = "no valid model"
SHORT_GRACE_S = service.RESERVE_S + 0.05


@pytest.fixture
def saving(monkeypatch):
    """Patch outcome storage so that a test can hold jobs in progress.

    Each save sets the `entered` event, waits for `may_begin`, writes to Redis, and then waits for `may_end`.
    """
    gate = SimpleNamespace(entered=asyncio.Event(), may_begin=asyncio.Event(), may_end=asyncio.Event())
    save = OutcomeStore.save

    async def held(*arguments):
        gate.entered.set()
        await gate.may_begin.wait()
        stored = await save(*arguments)
        await gate.may_end.wait()
        return stored

    monkeypatch.setattr(OutcomeStore, "save", held)
    return gate


@pytest.fixture
def by_hand(monkeypatch, tmp_path):
    """Return controls that let a test activate and fail model versions without a registry."""
    swapper, monitor = Mock(wraps=service.build_swapper), Mock(wraps=service.VersionMonitor)
    monkeypatch.setattr(service, "build_swapper", swapper)
    monkeypatch.setattr(service, "VersionMonitor", monitor)
    (tmp_path / "8").mkdir()
    return SimpleNamespace(
        production=load(tmp_path),
        canary=load(tmp_path / "8", version="8"),
        serve=lambda *versions: swapper.call_args.args[1].replace(Rollout(*versions)),
        fail=lambda version: monitor.call_args.args[0](version, "5 of 5"),
    )


async def test_ready_worker_has_frozen_the_gc_and_published_its_model_info(own_station):
    """By the time a worker is ready, it has called `gc.freeze` and stored its model information in Redis.

    The full garbage collection therefore happens before any job. The gateway reads the model information.
    """
    gc.unfreeze()
    async with running_service(own_station) as worker:
        assert gc.get_freeze_count() > 0
        shared = json.loads(await until(lambda: own_station.redis.get(MODEL_PAGES_KEY)))
        assert shared == {
            path: await worker.get(path) for path in ("/model/info", "/model/versions", "/model/performance")
        }
        assert own_station.redis.ttl(MODEL_PAGES_KEY) > 0
    assert worker.exit_code.result() == 0


async def test_worker_serves_before_mlflow_has_sent_the_training_metrics(own_station, tmp_path, monkeypatch):
    """The start does not wait for metrics. `/model/info` shows them when they have arrived."""
    write(tmp_path, beside=contract())
    own_station.registry.register(
        tmp_path / "model.onnx", contract=tmp_path / "contract.json", alias="production", metrics={"accuracy_m": 40}
    )
    may_answer, read = threading.Event(), Registry._metrics
    monkeypatch.setattr(Registry, "_metrics", lambda *arguments: may_answer.wait() and read(*arguments))
    async with running_service(own_station, require_golden=False) as worker:
        try:
            assert (await worker.get("/model/info"))["accuracy_meters"] is None
        finally:
            may_answer.set()

        async def shows_the_metric():
            return (await worker.get("/model/info"))["accuracy_meters"] == 40

        await until(shows_the_metric)


async def test_worker_serves_jobs_with_a_restricted_redis(own_station, start_redis):
    """Jobs are answered even if INFO is renamed and the ACL denies the model information and the index."""
    url = start_redis(**{"rename-command INFO": "hidden"}).url
    with Redis.from_url(url) as admin:
        admin.execute_command("ACL", "SETUSER", "w", "on", ">pw", "+@all", "~heimdall:result:*", "~heimdall:suspect:*")
    settings = {"redis_url": url.replace("//", "//w:pw@"), "cache_enabled": False}
    async with running_service(own_station, **settings) as worker, publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).code is None
        await until(lambda: worker.logged("store.pages_unshared") and worker.logged("store.unlisted"))
        assert await worker.metric("heimdall_store_failures_total") == 0


async def test_liveness_tolerates_jobs_stalled_by_a_redis_outage(own_station, start_redis, saving, monkeypatch):
    """An hour without progress fails the liveness probe, except during and just after an outage."""
    store = start_redis()
    async with running_service(own_station, redis_url=store.url) as worker, publisher(own_station.amqp_url) as jobs:
        await jobs.publish(tone(1))
        await until(saving.entered.is_set)
        monkeypatch.setattr(health, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 3600))
        await worker.until_reported("no progress", "live")
        with Redis.from_url(store.url) as admin:
            admin.config_set("maxmemory", 1)
            saving.may_begin.set()
            await worker.until_reported("Redis does not take writes")
            await worker.until_reported("", "live")
            admin.config_set("maxmemory", 0)
        await until(lambda: len(worker.logged("store.up")) > 1)
        assert await worker.problems("live") == ""
        saving.may_end.set()


async def test_a_job_that_cannot_finish_in_the_grace_period_returns_to_the_queue(own_station, saving):
    """A job that is unfinished when the shutdown grace period ends returns to the queue.

    The worker logs the unfinished batch and exits with code 0.
    """
    async with running_service(own_station, grace_s=SHORT_GRACE_S) as worker, publisher(own_station.amqp_url) as jobs:
        await jobs.publish(tone(1))
        await until(saving.entered.is_set)
        worker.service.stop()
        assert await worker.exit_code == 0
        await until(jobs.queue_counts)
    assert [line["batches"] for line in worker.logged("drain.unfinished")] == [1]


@pytest.mark.parametrize("error", [KeyError("a bug"), asyncio.CancelledError()])
@pytest.mark.expects_log("service.task_failed")
async def test_failed_background_task_stops_the_worker(error, monkeypatch):
    """A task that raises or is unexpectedly cancelled is logged, and the worker exits with code 1."""
    monkeypatch.setattr(health.LoopBeat, "run", lambda _: _fail(error))
    async with running_service(without_servers(), ready=False) as worker:
        assert await worker.exit_code == 1
    assert [line["log_level"] for line in worker.logged("service.task_failed")] == ["critical"]
    assert worker.logged("service.stopped")


@pytest.mark.expects_log("service.task_failed")
async def test_task_failure_during_the_drain_exits_with_code_1(own_station, saving, monkeypatch):
    """If a background task fails during shutdown, the worker answers its current job and exits with code 1."""
    failing = asyncio.Event()
    monkeypatch.setattr(health.LoopBeat, "run", lambda _: _fail(KeyError("a bug"), failing))
    async with running_service(own_station) as worker, publisher(own_station.amqp_url) as jobs:
        sent = await jobs.publish(tone(1))
        await until(saving.entered.is_set)
        worker.service.stop()
        await worker.until_reported("draining")
        failing.set()
        saving.may_begin.set()
        saving.may_end.set()
        assert ((await jobs.reply(sent)).code, await worker.exit_code) == (None, 1)


async def _fail(error, when=None):
    if when is not None:
        await when.wait()
    raise error


@pytest.mark.expects_log("model.failed")
async def test_worker_is_unready_when_the_production_and_canary_models_both_fail(by_hand):
    """A worker is not ready once both its production model and its canary model have failed.

    Since there is no registry, the failed production version stays listed, but the `model_loaded` metric drops to 0.
    """
    async with running_service(without_servers(), ready=False) as worker:
        assert await worker.metric("model_loaded") == 0
        by_hand.serve(by_hand.production, by_hand.canary, 50.0)
        assert NO_MODEL not in await worker.problems()
        assert await worker.metric("model_loaded") == 1
        for version in (by_hand.production, by_hand.canary):
            await by_hand.fail(version)
        assert [version["version"] for version in await worker.get("/model/versions")] == ["7"]
        assert NO_MODEL in await worker.problems()
        assert await worker.metric("model_loaded") == 0


async def test_promoted_canary_is_not_retired(by_hand):
    """A promotion retires only the previous production version."""
    async with running_service(without_servers(), ready=False) as worker:
        by_hand.serve(by_hand.production, by_hand.canary, 50.0)
        by_hand.serve(replace(by_hand.canary))
    assert [line["version"] for line in worker.logged("model.retired")] == ["7"]


async def test_shutdown_continues_when_one_component_fails_to_close(monkeypatch):
    """If cancelling the job intake raises, the HTTP server and the intake are still closed."""
    closed = AsyncMock()
    monkeypatch.setattr(Intake, "cancel", AsyncMock(side_effect=RuntimeError("cannot cancel")))
    monkeypatch.setattr(Intake, "close", closed)
    with pytest.raises(RuntimeError, match="cannot cancel"):
        async with running_service(without_servers(), ready=False) as worker:
            await worker.get("/health/live")
    closed.assert_awaited_once_with()
    with pytest.raises(OSError, match="Cannot connect"):
        await worker.get("/health/live")
