"""Tests of claims with a real S3 server behind TLS, and a worker with two processes and the built-in model."""

import asyncio
import io
import json
import signal
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import numpy as np
import psutil
import pytest

from heimdall import ClaimStore, load
from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.commands.doctor.service.host import examine_claims
from tests.support.checkout import ROOT
from tests.support.metrics import value
from tests.support.processes import of_each
from tests.support.scripted_store import use_only
from tests.support.seaweed import BUCKET, Seaweed, seaweed
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import Station, publisher, station
from tests.support.waiting import until
from worker.config import Settings
from worker.feedback.keeper import try_writing

pytestmark = pytest.mark.slow
SOURCE = f"s3://{BUCKET}/sessions"


@pytest.fixture(scope="module")
def store(tmp_path_factory) -> Iterator[Seaweed]:
    """Run the server."""
    with seaweed(tmp_path_factory.mktemp("seaweed")) as it:
        yield it


@pytest.fixture(scope="module")
def site(broker, redis_server, store, tmp_path_factory) -> Iterator[Station]:
    """Run a worker that reads from the server."""
    registry = f"sqlite:///{tmp_path_factory.mktemp('registry')}/registry.db"
    with (
        fresh_vhost(broker) as amqp_url,
        fresh_database(redis_server) as redis_url,
        station(amqp_url, redis_url, registry) as it,
    ):
        it.registry.register(BUILTIN, alias="production")
        sources = {"HEIMDALL_CLAIM_SOURCES": SOURCE, "HEIMDALL_CLAIM_IMMUTABLE_SOURCES": SOURCE}
        it.workers.append(it.patient_worker(argv=[*it.argv, "--processes", "2"], **sources, **store.env))
        yield it


@pytest.fixture(scope="module")
def scene():
    """Load the example recording, and return its samples and its metadata."""
    path = ROOT / "examples/scene.sigmf-meta"
    return load(path).capture.array().astype("<c8"), json.loads(path.read_text())


def job_of(store, scene, channels):
    """Store one file for each channel, and return the arguments that publish their job."""
    claims = []
    for samples in channels:
        np.save(file := io.BytesIO(), samples)
        key = f"sessions/{uuid4().hex} é+.npy"
        store.client.put_object(Bucket=BUCKET, Key=key, Body=file.getvalue())
        claims.append({"url": f"s3://{BUCKET}/{key}"})
    stated = scene[1]["global"]
    info = stated | {
        "core:datatype": "cf32_le",
        "core:num_channels": len(claims),
        "heimdall:receivers": stated["heimdall:receivers"][: len(claims)],
    }
    info.pop("core:sha512", None)
    return {"body": b"", "headers": {"claim": json.dumps(claims)}, "sigmf": scene[1] | {"global": info}}


async def test_both_processes_locate_files_from_the_store(site, store, scene):
    """The processes are forked, and each connects by itself. The fix is that of the same samples in a body."""
    samples, (worker,) = scene[0][:7], site.workers
    job = job_of(store, scene, samples)

    async def are_both_connected():
        answers = await asyncio.gather(*(jobs.locate(**job) for _ in range(8)))
        assert [answer.json.get("position") for answer in answers] == [pytest.approx(expected, abs=1e-6)] * 8
        port = int(store.url.rpartition(":")[2])
        sockets = of_each(psutil.Process(worker.pid).children(), psutil.Process.net_connections)
        return sum(any(link.raddr[1:] == (port,) for link in links) for links in sockets.values()) == 2

    async with publisher(site.amqp_url) as jobs:
        expected = (await jobs.locate(samples.T.tobytes(), sigmf=job["sigmf"])).json["position"]
        await until(are_both_connected)
    await until(lambda: value(worker, "heimdall_stage_seconds_count", stage="fetch") >= 8)


async def test_short_and_missing_files_cost_only_their_receivers(site, store, scene):
    """The result names each of them with its reason."""
    samples = scene[0]
    job = job_of(store, scene, [*samples[:5], samples[5, :2000], samples[6]])
    missing = json.loads(job["headers"]["claim"])[-1]["url"]
    store.client.delete_object(Bucket=BUCKET, Key=missing.removeprefix(f"s3://{BUCKET}/"))
    async with publisher(site.amqp_url) as jobs:
        result = (await jobs.locate(**job)).json
    short, absent = (receiver["reason"] for receiver in result["receivers_ignored"])
    assert (len(result["receivers_used"]), "only 2000 samples" in short, "NoSuchKey" in absent) == (5, True, True)


async def test_signal_that_was_cut_off_is_not_blamed_on_the_antennas(site, store, scene):
    """One of three recorders stops before the signal begins."""
    noise = np.random.default_rng(1).normal(0, 0.01, (3, 4096, 2)).astype("<f4").view("<c8")[..., 0]
    late = np.concatenate([noise, scene[0][:3]], axis=1)
    job = job_of(store, scene, [late[0], late[1], noise[2]])
    async with publisher(site.amqp_url) as jobs:
        problem = (await jobs.locate(**job)).json
    short = json.loads(job["headers"]["claim"])[-1]["url"]
    assert (problem["reason"], "antenna" in problem["detail"]) == ("no_common_signal", False)
    assert f"all files were cut to the 4096 samples of {short}" in problem["detail"]


async def test_client_keeper_and_doctor_use_the_store(store, monkeypatch, tmp_path):
    """The server checks their signatures: with a wrong secret, the doctor says what is wrong."""
    use_only(monkeypatch, tmp_path, store.env)
    body, settings = bytes(6 << 20), Settings(claim_sources=SOURCE)
    claim = await ClaimStore(SOURCE).deposit(body)
    assert store.client.get_object(Bucket=BUCKET, Key=f"sessions/{claim.sha256}")["Body"].read() == body
    try_writing(f"{SOURCE}/")
    assert [found.state async for found in examine_claims(settings)] == ["well"]
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    (found,) = [found async for found in examine_claims(settings)]
    assert (found.state, "SignatureDoesNotMatch" in str(found)) == ("wrong", True)


async def test_store_that_is_killed_during_a_job_fails_only_that_job(site, store, scene):
    """The error is retriable, jobs with a body go on, and claims work again once the store is back."""
    job = job_of(store, scene, scene[0][:7])
    port = int(store.url.rpartition(":")[2])
    async with publisher(site.amqp_url) as jobs:
        assert (await jobs.locate(**job)).code is None
        store.process.signal(signal.SIGSTOP)
        try:
            interrupted = await jobs.publish(**job)
            await until(lambda: has_unread_request(port))
            assert (await jobs.locate(scene[0][:7].T.tobytes(), sigmf=job["sigmf"])).code is None
        finally:
            store.process.kill()
        problem = (await jobs.reply(interrupted)).json
        assert (problem["code"], problem["retriable"]) == ("claim_unavailable", True)
        await asyncio.to_thread(store.restart)
        assert (await jobs.locate(**job_of(store, scene, scene[0][:7]))).code is None


def has_unread_request(port):
    """Return whether data waits in a connection to the server at this port."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return any(local.endswith(f":{port:04X}") and int(queues[-8:], 16) for _, local, _, _, queues, *_ in rows)
