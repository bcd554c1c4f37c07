"""Tests of a worker's memory footprint, and that it frees job bodies once the jobs are finished."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import psutil
import pytest

from bench.models import build
from bench.recipe import RawJob
from bench.workloads import WORKLOADS
from heimdall import HeimdallClient, LocalizationResult, load
from heimdall.inference.builtin import BUILTIN
from tests.support.bad_jobs import BAD_JOBS
from tests.support.checkout import ROOT
from tests.support.models import tone
from tests.support.station import AS_IN_SERVICE, PATIENCE_S, Publisher, Station, publisher
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SAMPLES = 30_000
BATCH = 32
BATCHES = 4
BODIES_BYTES = len(BAD_JOBS) * BATCHES * BATCH * 8 * SAMPLES
SERVING_BYTES = 205 * 1024 * 1024
TINY_JOBS = 2048
BUILTIN_BYTES = 300 * 1024 * 1024
SCENE_JOBS = 8000


async def batch(jobs: Publisher, first_job: dict[str, Any]) -> None:
    """Publish a batch of `first_job` followed by valid jobs, and wait for all replies."""
    good = {"body": tone(1, n=SAMPLES)}
    sent = await asyncio.gather(*(jobs.publish(**(first_job if number == 0 else good)) for number in range(BATCH)))
    await asyncio.gather(*(jobs.reply(correlation_id) for correlation_id in sent))
    for kept in (jobs.replies, jobs.events, jobs.dead):
        kept.clear()


async def test_failed_job_does_not_keep_the_rest_of_its_batch_in_memory(own_station: Station) -> None:
    """A failed job does not keep the other jobs of its batch in memory.

    With an invalid job in every batch, memory use must grow by less than 5 % of the size of the data processed.
    """
    process = psutil.Process(own_station.worker(HEIMDALL_CACHE_ENABLED="false", **AS_IN_SERVICE).pid)
    async with publisher(own_station.amqp_url) as jobs:
        for _ in range(6 * BATCHES):  # Warm up, so that the worker reaches its baseline memory use.
            await batch(jobs, {"body": tone(1, n=SAMPLES)})
        before = peak = process.memory_info().rss
        for make in BAD_JOBS.values():
            for _ in range(BATCHES):
                await batch(jobs, make())
                peak = max(peak, process.memory_info().rss)
    assert peak - before < BODIES_BYTES / 20


@pytest.mark.timeout(1200)
async def test_worker_with_a_tiny_model_stays_within_its_memory_limit(own_station: Station, tmp_path: Path) -> None:
    """Under the smallest benchmark workload, a worker stays below `SERVING_BYTES` and keeps no child process."""
    tiny = WORKLOADS["tiny"]
    bodies = tiny.make_bodies(BATCH)
    own_station.registry.register(
        build(tiny.plan, tmp_path, RawJob("golden", tiny.sigmf(), bodies[0])), alias="production"
    )
    process = psutil.Process(own_station.patient_worker(HEIMDALL_REGISTRY_POLL_S="2", **AS_IN_SERVICE).pid)
    sigmf, peak = json.loads(tiny.sigmf()), 0
    async with publisher(own_station.amqp_url) as jobs:
        for first in range(0, TINY_JOBS, 4 * BATCH):
            numbers = range(first, first + 4 * BATCH)
            sent = [await jobs.publish(tiny.marked(bodies[n % BATCH], n), sigmf=sigmf) for n in numbers]
            assert {(await jobs.reply(correlation_id)).code for correlation_id in sent} == {None}
            peak = max(peak, process.memory_info().rss)
    await until(lambda: not process.children(), "the registry's client to end", timeout=PATIENCE_S)
    assert peak < SERVING_BYTES


@pytest.mark.timeout(1200)
async def test_worker_with_the_built_in_model_stays_within_its_memory_limit(own_station: Station) -> None:
    """Peak memory stays below `BUILTIN_BYTES` at full load with the result cache disabled."""
    own_station.registry.register(BUILTIN, alias="production")
    worker = own_station.patient_worker(HEIMDALL_CACHE_ENABLED="false", **AS_IN_SERVICE)
    scene = load(ROOT / "examples/scene.sigmf-meta").capture
    async with HeimdallClient(own_station.amqp_url) as client:
        answers = await client.locate_many([scene] * SCENE_JOBS, concurrency=8 * BATCH, timeout=PATIENCE_S)
    assert {type(answer) for answer in answers} == {LocalizationResult}
    status = await asyncio.to_thread(Path(f"/proc/{worker.pid}/status").read_text)
    assert 1024 * int(re.search(r"VmHWM:\s*(\d+) kB", status)[1]) < BUILTIN_BYTES
