import asyncio
import gc
import time
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from tests.support.graphs import load
from worker.config import Settings
from worker.errors import Unavailable
from worker.rollout.plan import Rollout
from worker.service import Service


@pytest.fixture
def rarely():
    """The collector's settings are put back."""
    threshold = gc.get_threshold()
    gc.unfreeze()
    yield
    gc.unfreeze()
    gc.set_threshold(*threshold)
    gc.enable()


@pytest.mark.usefixtures("rarely")
async def test_no_job_meets_the_collection_of_the_start(tmp_path):
    """What the start left is collected when a model serves, and before the first job is taken."""
    worker = Service(Settings(state_dir=tmp_path / "state"))
    worker._readiness.on_store(True)
    frozen = []
    clear = worker._readiness.flow.clear

    def note(reason):
        frozen.append(gc.get_freeze_count())
        clear(reason)

    worker._readiness.flow.clear = note
    worker._models.replace(Rollout(load(tmp_path)))
    assert worker._readiness.flow.open
    assert frozen[0] > 0, "a job that is taken from here on would wait for the collection"


@pytest.mark.parametrize("dependency", ["store", "model"])
@pytest.mark.usefixtures("rarely")
async def test_held_jobs_have_time_to_go_on_after_an_outage(tmp_path, dependency):
    """They made no progress during an outage of an hour, which is no reason to restart the worker after it."""
    worker = Service(Settings(state_dir=tmp_path / "state"))
    worker._broker.session = SimpleNamespace(lost=asyncio.Event(), held=1)
    readiness = worker._readiness
    readiness.on_store(True)
    readiness.on_serving()
    readiness.cleared_at = worker._locator._filled_at = long_ago = time.monotonic() - 3600
    for part in (worker._intake._batcher, worker._intake._claims, worker._locator._inference):
        part.progress_at = long_ago
    assert "no progress" in worker._probes().live()[0]
    stop, resume = {
        "store": (partial(readiness.on_store, False), partial(readiness.on_store, True)),
        "model": (readiness.on_production_failed, readiness.on_serving),
    }[dependency]
    stop()
    assert worker._probes().live() == []
    resume()
    assert worker._probes().live() == []


async def test_batches_that_cannot_finish_end_while_redis_can_be_told(tmp_path):
    """They are cancelled at the end of the grace period, before the connection to Redis is closed."""
    worker = Service(Settings(state_dir=tmp_path / "state", grace_s=5.01, http_port=0))
    worker._steps = list
    reported = []

    async def run_batch(*_):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            reported.append("batch")

    async def close():
        reported.append("closed")

    batcher = worker._intake._batcher
    batcher._run_batch = run_batch
    batcher._start(["job"])
    worker._store.close = close
    worker.stop()
    assert await worker.run() == 0
    assert reported == ["batch", "closed"]


@pytest.mark.parametrize("draining", [False, True])
@pytest.mark.parametrize("error", [KeyError("a bug"), asyncio.CancelledError()])
async def test_a_task_that_ends_by_itself_is_logged_and_the_rest_is_closed(tmp_path, error, draining):
    """Also during a drain, and if a library cancelled it: the exit code is 1, and every connection is closed."""
    worker = Service(Settings(state_dir=tmp_path / "state", grace_s=5.01, http_port=0))

    async def step():
        if draining:
            worker.stop()
            await asyncio.sleep(0)
            await worker._readiness.flow.wait(open_=False)
            await asyncio.sleep(0.001)
        raise error

    closed = []
    worker._steps = lambda: [step()]
    worker._operations.until_nothing_is_held = partial(asyncio.sleep, 0.1)
    worker._intake.close = lambda: closed.append(True)
    with capture_logs() as logs:
        assert await worker.run() == 1
    assert closed
    assert [line["log_level"] for line in logs if line["event"] == "service.task_failed"] == ["critical"]


@pytest.mark.usefixtures("rarely")
async def test_a_canary_that_fails_after_production_opens_no_flow(tmp_path):
    """The registry is away, so production stays in place, and must get no more jobs."""
    worker = Service(Settings(state_dir=tmp_path / "state"))
    versions = []
    for label in ("7", "8"):
        (tmp_path / label).mkdir()
        versions.append(load(tmp_path / label, version=label))

    async def sync():
        raise Unavailable("away")

    worker._swapper.sync = sync
    worker._readiness.on_store(True)
    worker._models.replace(Rollout(versions[0], versions[1], 50.0))
    assert worker._readiness.flow.open
    for version in versions:
        await worker._fail(version, "5 of 5")
    assert worker._models.current.canary is None
    assert worker._readiness.flow.reasons == ("model",)


@pytest.mark.usefixtures("rarely")
async def test_a_canary_that_is_promoted_does_not_retire(tmp_path):
    """Its object as a canary goes, but the version serves on, with its figures."""
    worker = Service(Settings(state_dir=tmp_path / "state"))
    (tmp_path / "8").mkdir()
    production, canary = load(tmp_path), load(tmp_path / "8", version="8")
    worker._models.replace(Rollout(production, canary, 50.0))
    worker._performance.record("8", [0.1], 1)
    with capture_logs() as logs:
        worker._models.replace(Rollout(replace(canary)))
    assert [line["version"] for line in logs if line["event"] == "model.retired"] == ["7"]
    assert list(worker._performance.latencies()) == ["8"]


@pytest.mark.usefixtures("rarely")
async def test_a_model_counts_as_loaded_while_it_serves(tmp_path):
    """Dashboards of the system show this figure; production that has failed does not serve."""
    worker = Service(Settings(state_dir=tmp_path / "state"))
    found = [worker._metrics.registry.get_sample_value("model_loaded")]
    worker._models.replace(Rollout(load(tmp_path)))
    found.append(worker._metrics.registry.get_sample_value("model_loaded"))
    worker._readiness.on_production_failed()
    found.append(worker._metrics.registry.get_sample_value("model_loaded"))
    assert found == [0, 1, 0]
