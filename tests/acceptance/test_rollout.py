"""Tests of canary and shadow deployments, rollback and pausing, using real workers and a registry."""

import asyncio
from pathlib import Path

import pytest
from mlflow.tracking import MlflowClient

from tests.support.faulty_models import worker_that_on_failure
from tests.support.metrics import get, page, value
from tests.support.models import LATITUDE, tone, write_model
from tests.support.station import Publisher, Station, command, publisher
from tests.support.waiting import until
from worker.rollout.plan import CANARY, FAILED_TAG, LOADED_TAG, PAUSED_TAG, PREVIOUS_TAG, SHADOW, WEIGHT_TAG

OTHER_LATITUDE = LATITUDE + 1.0
LOUD, LOUD_DB = 300.0, 5.0
"""A signal amplitude that makes the faulty test models fail, and their failure threshold in dB.

Warm-up inputs and golden vectors stay below the threshold.
"""


@pytest.fixture
def registry(own_station: Station) -> MlflowClient:
    """Return an MLflow client for the test's registry."""
    return MlflowClient(own_station.tracking_uri, registry_uri=own_station.tracking_uri)


def register(station: Station, directory: Path, alias: str, **changes: float) -> str:
    """Register another version with an alias, and return its number."""
    model = write_model(directory / f"{alias}.onnx", **{"latitude": OTHER_LATITUDE} | changes)
    return station.registry.register(model, alias=alias)


async def versions_by_session(jobs: Publisher, sessions: int) -> dict[str, str]:
    """Send one job per session, and return the model version that answered each session."""
    names = [f"source-{number}" for number in range(sessions)]
    sent = {name: await jobs.publish(tone(number), headers={"session_id": name}) for number, name in enumerate(names)}
    return {name: (await jobs.reply(sent[name])).json["model_version"] for name in names}


@pytest.mark.slow
async def test_session_is_always_routed_to_the_same_model_version(
    own_station: Station, registry: MlflowClient, tmp_path: Path
) -> None:
    """Every worker routes a given session id to the same model version.

    A canary with weight 30 gets about 30 % of the session ids.
    """
    canary = register(own_station, tmp_path, CANARY)
    registry.set_model_version_tag("heimdall", canary, WEIGHT_TAG, "30")
    first = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        chosen = await versions_by_session(jobs, 200)
        assert 0.2 < list(chosen.values()).count(canary) / len(chosen) < 0.4
        own_station.worker()
        assert await versions_by_session(jobs, 200) == chosen
        first.terminate()
        assert await asyncio.to_thread(first.wait, 30) == 0
        assert await versions_by_session(jobs, 200) == chosen


@pytest.mark.slow
@pytest.mark.expects_log("model.failed")
async def test_canary_that_fails_on_real_jobs_is_rolled_back(
    own_station: Station, registry: MlflowClient, tmp_path: Path
) -> None:
    """A canary that passes validation but fails on real jobs is rolled back within 100 jobs. No job is lost."""
    canary = register(own_station, tmp_path, CANARY, poison_above_db=LOUD_DB)
    registry.set_model_version_tag("heimdall", canary, WEIGHT_TAG, "50")
    worker = own_station.worker(HEIMDALL_MAX_BATCH_SIZE="8", HEIMDALL_PREFETCH_COUNT="32")
    assert [v["version"] for v in page(worker, "/model/versions")] == ["1", canary]
    async with publisher(own_station.amqp_url) as jobs:
        for seed in range(400):
            answer = await jobs.locate(tone(seed, amplitude=LOUD), headers={"session_id": str(seed)})
            assert (answer.code, answer.json["model_version"]) == (None, "1")
            if seed % 10 == 0 and len(page(worker, "/model/versions")) == 1:
                break
    assert value(worker, "heimdall_canary_reruns_total") <= 100
    await until(lambda: "items failed" in registry.get_model_version("heimdall", canary).tags.get(FAILED_TAG, ""))


@pytest.mark.slow
@pytest.mark.expects_log("model.failed")
async def test_failing_production_model_is_rolled_back_to_the_previous_version(
    own_station: Station, registry: MlflowClient, tmp_path: Path
) -> None:
    """The previous model version takes over if it can handle jobs on which the production version keeps failing."""
    worker = own_station.worker(HEIMDALL_MAX_BATCH_SIZE="8", HEIMDALL_PREFETCH_COUNT="32")
    faulty = register(own_station, tmp_path, "production", poison_above_db=LOUD_DB)
    registry.set_model_version_tag("heimdall", faulty, PREVIOUS_TAG, "1")
    async with publisher(own_station.amqp_url) as jobs:
        assert (await command(jobs, command="reload"))["ok"] is True
        for seed in range(20):  # Both versions fail on these.
            assert (await jobs.locate(tone(seed, amplitude=1e6))).code == "inference_failed"
        assert (await jobs.locate(tone())).json["model_version"] == faulty
        answers = [await jobs.locate(tone(seed, amplitude=LOUD)) for seed in range(20)]
    codes = [answer.code for answer in answers]
    assert codes[-1] is None
    # Each job is its own batch. The eighth consecutive failure triggers the rollback, and that job is rerun.
    assert codes.count("inference_failed") == 7
    assert answers[7].json["model_version"] == "1"
    assert "failed" in registry.get_model_version("heimdall", faulty).tags[FAILED_TAG]
    assert value(worker, "heimdall_model_rollbacks_total", alias="production") == 1


@pytest.mark.slow
@pytest.mark.expects_log("model.failed")
async def test_worker_pauses_if_the_production_model_fails_and_there_is_no_fallback(
    own_station: Station, registry: MlflowClient, tmp_path: Path
) -> None:
    """With a failing model and no previous version, jobs wait until a working version is deployed.

    Re-enabling the failed version resets its failure count, so it must fail eight more times to be withdrawn.
    """
    registry.delete_model_version_tag("heimdall", "1", LOADED_TAG)  # Otherwise it would become the previous version.
    faulty = register(own_station, tmp_path, "production", poison_above_db=LOUD_DB)
    losing_its_device = worker_that_on_failure("session._session = None")  # The golden vectors then fail too.
    worker = own_station.worker(argv=losing_its_device, HEIMDALL_REGISTRY_POLL_S="0.5")
    async with publisher(own_station.amqp_url) as jobs:
        for seed in range(7):
            assert (await jobs.locate(tone(seed, amplitude=LOUD))).code == "inference_failed"
        eighth = await jobs.publish(tone(7, amplitude=LOUD))
        await until(lambda: FAILED_TAG in registry.get_model_version("heimdall", faulty).tags)
        registry.delete_model_version_tag("heimdall", faulty, FAILED_TAG)
        assert (await command(jobs, command="reload"))["ok"] is True
        assert (await jobs.reply(eighth)).code == "inference_failed"
        for seed in range(10, 16):
            assert (await jobs.locate(tone(seed, amplitude=LOUD))).code == "inference_failed"
        kept = [await jobs.publish(tone(seed, amplitude=LOUD)) for seed in range(100, 110)]
        await until(lambda: "no valid model" in get(worker, "/health/ready")[1])
        assert get(worker, "/health/live")[0] == 200
        good = register(own_station, tmp_path, "production")
        assert good != faulty
        answers = [await jobs.reply(correlation_id) for correlation_id in kept]
        assert [answer.json.get("model_version") for answer in answers] == [good] * len(kept)


@pytest.mark.slow
async def test_shadow_model_is_compared_with_production_but_never_answers(own_station: Station, tmp_path: Path) -> None:
    """Metrics report the distance between the fixes of the shadow model and of the production model.

    Only the production model's fixes are sent as replies.
    """
    register(own_station, tmp_path, SHADOW)
    worker = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        for seed in range(10):
            assert (await jobs.locate(tone(seed))).json["model_version"] == "1"
            await until(lambda seed=seed: value(worker, "heimdall_shadow_samples_total") > seed)
    compared = value(worker, "heimdall_shadow_samples_total", result="compared")
    assert compared > 0
    mean_m = value(worker, "heimdall_shadow_distance_meters_sum") / compared
    assert mean_m == pytest.approx(111_160, rel=0.01)
    assert value(worker, "heimdall_shadow_area_ratio_sum") / compared == pytest.approx(1.0, rel=0.03)


@pytest.mark.slow
async def test_fleet_wide_pause_also_applies_to_workers_started_later(
    own_station: Station, registry: MlflowClient
) -> None:
    """The registry's pause tag stops both running and newly started workers until it is removed."""
    first = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        registry.set_registered_model_tag("heimdall", PAUSED_TAG, "operator: maintenance")
        reply = await command(jobs, command="pause")
        assert "the fleet is paused" in str(reply["state"])
        later = own_station.unready_worker()
        try:
            later.start()
            await asyncio.to_thread(later.wait_ready, path="/health/live")
            await until(lambda: "the fleet is paused" in get(later, "/health/ready")[1])
            waiting = await jobs.publish(tone(1))
            await until(jobs.queue_counts)
            assert not jobs.replies[waiting]
            registry.delete_registered_model_tag("heimdall", PAUSED_TAG)
            await command(jobs, command="resume")
            assert (await jobs.reply(waiting)).code is None
        finally:
            later.close()
    await until(lambda: get(first, "/health/ready")[0] == 200)


@pytest.mark.slow
async def test_worker_starts_from_saved_models_while_the_registry_is_down(own_station: Station, tmp_path: Path) -> None:
    """A worker can start without the registry by verifying and serving its locally saved model versions."""
    state = {"HEIMDALL_STATE_DIR": str(tmp_path / "state")}
    first = own_station.worker(**state)
    first.terminate()
    assert await asyncio.to_thread(first.wait, 30) == 0
    second = own_station.worker(HEIMDALL_MLFLOW_TRACKING_URI=f"sqlite:///{tmp_path}/unmounted/mlflow.db", **state)
    assert [v["version"] for v in page(second, "/model/versions")] == ["1"]
    async with publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).json["model_version"] == "1"
        reply = await command(jobs, command="reload")
        assert reply["ok"] is False
        assert "there is no registry" in str(reply["detail"])
        assert (await jobs.locate(tone(2))).json["model_version"] == "1"
