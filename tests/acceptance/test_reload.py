"""Changing the model under load: no job is lost or refused, and each is located by exactly one version."""

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from tests.support.metrics import page, value
from tests.support.models import DEGREES_PER_DB, LATITUDE, tone, write_model
from tests.support.stack import fresh_vhost
from tests.support.station import AS_IN_SERVICE, Publisher, Station, command, publisher, station
from tests.support.worlds import copied_registry
from worker.stack import BrokerServer

JOBS = 500
LONE_JOBS = 100
NEW_LATITUDE = LATITUDE + 1.0


async def moderate_interval(jobs: Publisher) -> float:
    """Twice the median latency of single jobs, seconds: near full load, the test would compare queueing times."""
    latencies = []
    for seed in range(LONE_JOBS):
        started = time.perf_counter()
        await jobs.locate(tone(seed, n=600))
        latencies.append(time.perf_counter() - started)
    return 2.0 * float(np.median(latencies))


async def steady_load(
    jobs: Publisher, interval: float, count: int, until: "asyncio.Future[object]"
) -> list[tuple[str, float]]:
    """Publish a job every `interval` seconds until an event, and a number of jobs after it.

    Returns:
        Correlation ids with their latencies, once all are answered.
    """
    latencies: dict[str, float] = {}

    async def one(seed: int) -> None:
        started = time.perf_counter()
        correlation_id = await jobs.publish(tone(seed, n=600))
        await jobs.reply(correlation_id)
        latencies[correlation_id] = time.perf_counter() - started

    tasks: list[asyncio.Task[None]] = []
    left = count
    while left:
        tasks.append(asyncio.create_task(one(len(tasks))))
        left -= until.done()
        await asyncio.sleep(interval)
    await asyncio.gather(*tasks)
    return list(latencies.items())


def p99(load: list[tuple[str, float]]) -> float:
    """99th percentile of the latencies, seconds."""
    return float(np.percentile([latency for _, latency in load], 99))


@pytest.fixture
def reference_station(
    broker: BrokerServer, redis_url: str, registry_file: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Station]:
    """A worker with a queue and a registry of its own."""
    uri = copied_registry(registry_file, tmp_path_factory.mktemp("reference"))
    with fresh_vhost(broker) as amqp_url, station(amqp_url, redis_url, uri) as it:
        it.worker(HEIMDALL_CACHE_ENABLED="false", **AS_IN_SERVICE)
        yield it


@pytest.mark.slow
async def test_reload_under_load(own_station: Station, reference_station: Station, tmp_path: Path) -> None:
    """Hundreds of jobs during reloads are located by the version they name, with at most twice the p99 latency.

    The reference is a worker that gets the same load at the same time and does not reload, so that other work on the
    machine delays both.
    """
    worker = own_station.worker(HEIMDALL_CACHE_ENABLED="false", **AS_IN_SERVICE)
    ratios = []
    async with publisher(own_station.amqp_url) as jobs, publisher(reference_station.amqp_url) as reference:
        interval = await moderate_interval(jobs)
        latitude = {"1": LATITUDE}
        for attempt in range(3):  # A stall of this machine in one of them says nothing of the worker.
            model = write_model(tmp_path / f"{attempt}.onnx", latitude=NEW_LATITUDE + attempt)
            version = await asyncio.to_thread(own_station.registry.register, model)
            latitude[version] = NEW_LATITUDE + attempt
            reloading = asyncio.create_task(command(jobs, command="reload", expect=version))
            during, beside = await asyncio.gather(
                *(steady_load(to, interval, JOBS // 2, reloading) for to in (jobs, reference))
            )
            reply = await reloading
            assert (reply["ok"], reply["serving"][0]["version"]) == (True, version)  # type: ignore[index]
            seen = {assert_one_version(jobs, correlation_id, latitude) for correlation_id, _ in during}
            assert version in seen
            ratios.append(p99(during) / p99(beside))
            if ratios[-1] <= 2.0:
                break
        assert jobs.dead == []
    assert min(ratios) <= 2.0, ratios
    assert [v["version"] for v in page(worker, "/model/versions")] == [version]
    assert value(worker, "heimdall_samples_total", version="1") == 0, "series of a retired version are removed"


def assert_one_version(jobs: Publisher, correlation_id: str, latitude: dict[str, float]) -> str:
    """Check that the only reply is a result with the position of the version it names, and return the version."""
    (answer,) = jobs.replies[correlation_id]
    assert answer.code is None
    document = answer.json
    assert document["model_version"] == document["model"]["version"]
    shift = document["position"]["longitude"] - 7.6
    assert abs(document["position"]["latitude"] - latitude[document["model_version"]] - shift) < DEGREES_PER_DB / 10
    return str(document["model_version"])


async def test_reload_by_signal(own_station: Station, tmp_path: Path) -> None:
    """After SIGHUP the worker serves what the registry names."""
    worker = own_station.worker()
    own_station.registry.register(write_model(tmp_path / "2.onnx", latitude=NEW_LATITUDE))
    os.kill(worker.pid, signal.SIGHUP)
    async with asyncio.timeout(120):
        while page(worker, "/model/versions")[0]["version"] != "2":
            await asyncio.sleep(0.05)
    async with publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).json["model_version"] == "2"


@pytest.mark.slow
async def test_a_bad_version_leaves_the_old_one_serving(own_station: Station, tmp_path: Path) -> None:
    """A version with a wrong golden vector is rejected with the reason, and jobs go on."""
    own_station.worker()
    bad = write_model(tmp_path / "2.onnx", latitude=NEW_LATITUDE, golden_error=0.1)
    own_station.registry.register(bad)
    async with publisher(own_station.amqp_url) as jobs:
        reply = await command(jobs, command="reload")
        assert reply["ok"] is False
        assert "golden[0]" in str(reply["detail"])
        assert (await jobs.locate(tone(1))).json["model_version"] == "1"


async def test_commands_of_others_have_no_effect(own_station: Station) -> None:
    """Commands without a validated and allowed user are refused and counted, and change nothing."""
    worker = own_station.worker(HEIMDALL_CONTROL_USERS="somebody-else")
    async with publisher(own_station.amqp_url) as jobs:
        reply = await command(jobs, command="reload")
    assert reply["ok"] is False
    assert "may not command" in str(reply["detail"])
    assert value(worker, "heimdall_commands_total", result="refused") == 1
    assert value(worker, "heimdall_model_swaps_total", result="succeeded") == 1
