"""Tests that workers reject a model whose output for one batch item depends on the other items."""

import asyncio
import json
from pathlib import Path

import numpy as np
import onnx
import pytest
from mlflow.tracking import MlflowClient
from onnx import helper, numpy_helper

from heimdall.inference.contract.document import METADATA_KEY
from tests.support.metrics import page
from tests.support.models import LATITUDE, tone, write_model
from tests.support.station import Publisher, Station, command, publisher
from tests.support.waiting import until
from worker.rollout.plan import CANARY, LOADED_TAG, PRODUCTION, SHADOW, WEIGHT_TAG

pytestmark = pytest.mark.slow

BATCHES = {
    "HEIMDALL_EAGER": "false",
    "HEIMDALL_MAX_WAIT_MS": "400",
    "HEIMDALL_MAX_BATCH_SIZE": "8",
    "HEIMDALL_CACHE_ENABLED": "false",
}
REASON = "mixes the items of a batch"


def mixing(path: Path) -> Path:
    """Write a faulty model that returns the first item's position for every item of a batch."""
    write_model(path, latitude=LATITUDE + 1.0)
    model = onnx.load(path)
    last = next(node for node in model.graph.node if "position" in node.output)
    last.output[0] = "own"
    model.graph.initializer.append(numpy_helper.from_array(np.array([0], np.int64), "zero_row"))
    model.graph.node.extend(
        [
            helper.make_node("Gather", ["own", "zero_row"], ["first"], axis=0),
            helper.make_node("Shape", ["own"], ["own_shape"]),
            helper.make_node("Expand", ["first", "own_shape"], ["position"]),
        ]
    )
    onnx.save(model, path)
    return path


async def answered_by(jobs: Publisher) -> set[str]:
    """Publish jobs from 16 sessions at once, and return the model versions that answered them."""
    sent = [await jobs.publish(tone(seed), headers={"session_id": str(seed)}) for seed in range(16)]
    answers = [await jobs.reply(correlation_id) for correlation_id in sent]
    assert {answer.code for answer in answers} == {None}
    return {answer.json["model_version"] for answer in answers}


def serving(station: Station) -> set[str]:
    """List the versions that any worker has loaded."""
    return {version["version"] for worker in station.workers for version in page(worker, "/model/versions")}


def name(station: Station, part: str, directory: Path) -> str:
    """Register a model that mixes up batch items under the alias given by `part`, bypassing validation."""
    version = station.registry.register(mixing(directory / "mixing.onnx"), alias=part)
    client = MlflowClient(station.tracking_uri, registry_uri=station.tracking_uri)
    client.set_model_version_tag("heimdall", version, WEIGHT_TAG, "100")
    return version


async def test_running_worker_rejects_a_model_that_mixes_batch_items(own_station: Station, tmp_path: Path) -> None:
    """A worker rejects a model that mixes up batch items, and keeps serving the old version.

    This applies whether the model is deployed as the canary, shadow or production version.
    """
    own_station.worker(**BATCHES)
    async with publisher(own_station.amqp_url) as jobs:
        for part in (CANARY, SHADOW, PRODUCTION):
            name(own_station, part, tmp_path)
            reply = await command(jobs, command="reload")
            assert (reply["ok"], REASON in str(reply["detail"])) == (False, True), part
            assert await answered_by(jobs) == {"1"}
            assert await asyncio.to_thread(serving, own_station) == {"1"}


async def gone(station: Station, **settings: str) -> None:
    """Start a worker on model version 1, then shut it down."""
    first = station.worker(**BATCHES, **settings)
    first.terminate()
    assert await asyncio.to_thread(first.wait, 30) == 0
    station.workers.clear()


async def test_restarted_worker_falls_back_if_the_new_model_mixes_batch_items(
    own_station: Station, tmp_path: Path
) -> None:
    """A restarted worker logs why it rejects the new model, and serves its previous version."""
    kept = str(tmp_path / "state")
    await gone(own_station, HEIMDALL_STATE_DIR=kept)
    name(own_station, PRODUCTION, tmp_path)
    late = own_station.worker(**BATCHES, HEIMDALL_STATE_DIR=kept)
    async with publisher(own_station.amqp_url) as jobs:
        await command(jobs, command="reload")
        assert REASON in late.log_text()
        assert await answered_by(jobs) == {"1"}
    assert await asyncio.to_thread(serving, own_station) == {"1"}


async def test_new_worker_takes_no_jobs_if_its_only_model_mixes_batch_items(
    own_station: Station, tmp_path: Path
) -> None:
    """A worker takes no jobs if it rejects the production model and knows of no version to fall back to."""
    await gone(own_station)
    name(own_station, PRODUCTION, tmp_path)
    client = MlflowClient(own_station.tracking_uri, registry_uri=own_station.tracking_uri)
    client.delete_model_version_tag("heimdall", "1", LOADED_TAG)
    late = own_station.unready_worker(**BATCHES, HEIMDALL_STATE_DIR=str(tmp_path / "empty"))
    try:
        late.start()
        async with publisher(own_station.amqp_url) as jobs:
            job = await jobs.publish(tone(1))
            await until(lambda: late.log_text().count(REASON) >= 2)
            assert await asyncio.to_thread(page, late, "/model/versions") == []
            assert job not in jobs.replies
            assert await jobs.queue_counts() == 1
    finally:
        await asyncio.to_thread(late.close)


async def test_model_that_mixes_batch_items_is_accepted_with_max_batch_1(own_station: Station, tmp_path: Path) -> None:
    """With `max_batch` set to 1, batch items cannot affect each other, so concurrent jobs get correct results."""
    model = mixing(tmp_path / "mixing.onnx")
    graph = onnx.load(model)
    entry = next(entry for entry in graph.metadata_props if entry.key == METADATA_KEY)
    entry.value = json.dumps(json.loads(entry.value) | {"max_batch": 1})
    onnx.save(graph, model)
    own_station.registry.register(model, alias=PRODUCTION)
    own_station.worker(**BATCHES)
    async with publisher(own_station.amqp_url) as jobs:
        alone = [(await jobs.locate(tone(seed))).json["position"] for seed in range(16)]
        assert len({place["longitude"] for place in alone}) > 1
        sent = [await jobs.publish(tone(seed)) for seed in range(16)]
        assert [(await jobs.reply(correlation_id)).json["position"] for correlation_id in sent] == alone
