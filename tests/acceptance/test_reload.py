"""Tests of reloading the model in a running worker."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from tests.support.metrics import page, value
from tests.support.models import DEGREES_PER_DB, LATITUDE, tone, write_model
from tests.support.station import AS_IN_SERVICE, Publisher, Station, command, publisher
from tests.support.waiting import until

JOBS_AFTER = 50
NEW_LATITUDE = LATITUDE + 1.0


@pytest.mark.slow
async def test_reload_under_load_answers_every_job_exactly_once(own_station: Station, tmp_path: Path) -> None:
    """Every job sent around a reload gets one reply, which correctly names the version that computed it."""
    worker = own_station.worker(HEIMDALL_CACHE_ENABLED="false", **AS_IN_SERVICE)
    version = own_station.registry.register(write_model(tmp_path / "2.onnx", latitude=NEW_LATITUDE), alias="production")
    async with publisher(own_station.amqp_url) as jobs:
        sent = [await jobs.publish(tone(0, n=600))]
        await jobs.reply(sent[0])
        reloading, left = asyncio.create_task(command(jobs, command="reload", expect=version)), JOBS_AFTER
        while left:
            sent.append(await jobs.publish(tone(len(sent), n=600)))
            if reloading.done():
                left -= 1
            await asyncio.sleep(0.01)
        assert (await reloading)["ok"] is True
        await jobs.until(lambda: all(jobs.replies[job] for job in sent))
        latitude = {"1": LATITUDE, version: NEW_LATITUDE}
        assert {assert_one_version(jobs, job, latitude) for job in sent} == {"1", version}
        assert jobs.dead == []
    assert [v["version"] for v in page(worker, "/model/versions")] == [version]
    assert value(worker, "heimdall_samples_total", version="1") == 0, "series of a retired version are removed"


def assert_one_version(jobs: Publisher, correlation_id: str, latitude: dict[str, float]) -> str:
    """Check that a job got one reply whose position matches its reported model version, and return the version."""
    (answer,) = jobs.replies[correlation_id]
    assert answer.code is None
    document = answer.json
    assert document["model_version"] == document["model"]["version"]
    shift = document["position"]["longitude"] - 7.6
    assert abs(document["position"]["latitude"] - latitude[document["model_version"]] - shift) < DEGREES_PER_DB / 10
    return str(document["model_version"])


@pytest.mark.slow
async def test_sighup_reloads_the_model(own_station: Station, tmp_path: Path) -> None:
    """After SIGHUP, the worker serves the registry's current production version."""
    worker = own_station.worker()
    own_station.registry.register(write_model(tmp_path / "2.onnx", latitude=NEW_LATITUDE), alias="production")
    os.kill(worker.pid, signal.SIGHUP)
    await until(lambda: page(worker, "/model/versions")[0]["version"] == "2")
    async with publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).json["model_version"] == "2"


async def test_commands_from_unauthorised_users_have_no_effect(own_station: Station) -> None:
    """A command from an unauthorised user is rejected and counted in the metrics."""
    worker = own_station.worker(HEIMDALL_CONTROL_USERS="somebody-else")
    async with publisher(own_station.amqp_url) as jobs:
        reply = await command(jobs, command="reload")
    assert reply["ok"] is False
    assert "may not command" in str(reply["detail"])
    assert value(worker, "heimdall_commands_total", result="refused") == 1
    assert value(worker, "heimdall_model_swaps_total", result="succeeded") == 1
