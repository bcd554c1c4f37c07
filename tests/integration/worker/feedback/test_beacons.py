"""Tests of scoring and archiving beacon jobs, which carry a ground-truth position, on real servers."""

import asyncio
import json
import re
import shutil
import socket
import subprocess
import sys
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from mlflow import MlflowClient
from pydantic import ValidationError
from sigmf import sigmffile
from typer.testing import CliRunner

import heimdall
from examples.training.model_file import read_contract, write_contract
from heimdall.client.transport.job_message import check_truth
from heimdall.evaluation.labels import find_labelled
from heimdall.inference.builtin import BUILTIN
from heimdall.numerics.geo.wgs84 import destination, distance_m
from heimdall.simulation.network import TORINO
from heimdall.simulation.scenes import fresh_scenes
from heimdall_apps.cli.commands.doctor.service.keep import examine_keep
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT
from tests.support.metrics import page, value
from tests.support.models import LATITUDE, LONGITUDE, SAMPLE_RATE, metadata, tone, write_model
from tests.support.object_store import LOGIN, object_store
from tests.support.services import running_service
from tests.support.station import PATIENCE_S, publisher
from tests.support.waiting import until
from worker.config import Settings
from worker.rollout.plan import CANARY, FAILED_TAG, SHADOW, WEIGHT_TAG

DEMO_MODEL = ROOT / "examples/models/torino.onnx"
GUEST = {"user_id": "guest"}


def point(latitude=LATITUDE, longitude=LONGITUDE):
    """Return a GeoJSON Point."""
    return {"type": "Point", "coordinates": [longitude, latitude]}


def stating(*place):
    """Return the arguments that publish a job as `guest` with a ground-truth position header."""
    return {"headers": {"truth": json.dumps(point(*place))}, "properties": GUEST}


def annotated(document, *truths):
    """Return the metadata with one annotation per (first sample, sample count, position) tuple."""
    names = ("core:sample_start", "core:sample_count", "heimdall:truth")
    return document | {"annotations": [dict(zip(names, truth, strict=True)) for truth in truths]}


async def counted(worker, name, **expected):
    """Wait until a counter reaches the expected value for each of its `result` labels."""

    async def reached():
        text = await worker.get("/metrics")
        return all(f'{name}{{result="{result}"}} {count}.0' in text for result, count in expected.items())

    await until(reached, f"{name}: {expected}")


def make_canary(station, model):
    """Register a canary, and return a function that reads its failure reason from the registry."""
    version, mlflow = station.registry.register(model, alias=CANARY), MlflowClient(station.tracking_uri)
    mlflow.set_model_version_tag("heimdall", version, WEIGHT_TAG, "10")
    return lambda: mlflow.get_model_version("heimdall", version).tags.get(FAILED_TAG)


async def test_each_model_version_is_scored_once_per_recording(own_station, tmp_path):
    """Duplicates of a recording are scored only once, whether or not they hit the cache.

    A recording first sent without ground truth is still scored later. Ground truth does not alter the result.
    """
    own_station.registry.register(write_model(tmp_path / "far.onnx", latitude=LATITUDE + 0.5), alias=SHADOW)
    async with running_service(own_station, truth_users="guest") as worker, publisher(own_station.amqp_url) as jobs:
        plain = (await jobs.locate(tone(1), properties=GUEST)).json
        fix = plain["position"]["latitude"], plain["position"]["longitude"]
        truth = destination(*fix, 0.0, 300.0)
        told = (await jobs.locate(tone(1), job_id="a", **stating(*truth))).json
        await jobs.locate(tone(1), job_id="a", **stating(*truth))
        await jobs.locate(tone(1), **stating(*truth))
        uncached = {"cache_enabled": False}
        sigmf = annotated(metadata(), (0, 1024, point(*truth)))
        await jobs.locate(tone(1), sigmf=sigmf, headers=uncached, properties=GUEST)
        await counted(worker, "heimdall_truth_jobs_total", scored=1, repeated=2)
        production, shadow = await worker.get("/model/performance")
        assert await worker.metric("heimdall_truth_error_meters_count") == 2
        assert await worker.metric("heimdall_truth_covered_total") == 1
    assert (told["position"], told["uncertainty"]) == (plain["position"], plain["uncertainty"])
    assert [(version["truth_count"], version["truth_coverage95"]) for version in (production, shadow)] == [
        (1, 1),
        (1, 0),
    ]
    assert production["truth_error_p50_m"] == pytest.approx(300, abs=0.5)
    assert shadow["truth_error_p50_m"] == pytest.approx(distance_m(fix[0] + 0.5, fix[1], *truth), abs=2)


@pytest.mark.slow
async def test_beacon_jobs_without_a_fix_are_counted_for_each_version(own_station, tmp_path):
    """Beacon jobs that yield no fix are counted separately for the production model and the shadow model.

    The shadow model is scored even on jobs that the production model rejects. Expired jobs are not counted for either
    model.
    """
    own_station.registry.register(write_model(tmp_path / "lenient.onnx", min_samples=256), alias=SHADOW)
    expired = {"headers": stating()["headers"] | {"deadline_ms": 1}, "properties": GUEST}
    async with running_service(own_station, truth_users="guest") as worker, publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1, n=300), **stating())).code == "too_few_samples"
        assert (await jobs.locate(tone(2, amplitude=np.nan), **stating())).code == "non_finite_iq"
        assert (await jobs.locate(tone(3), **expired)).code == "expired"
        await counted(worker, "heimdall_truth_jobs_total", no_fix=3)
        assert await worker.metric("heimdall_beacon_last_fix_timestamp_seconds") == 0
        before = time.time()
        await jobs.locate(tone(4), **stating())
        await counted(worker, "heimdall_truth_jobs_total", scored=1)
        assert await worker.metric("heimdall_beacon_last_fix_timestamp_seconds") >= before
        versions = await worker.get("/model/performance")
    assert [(version["truth_no_fix_count"], version["truth_fix_rate"]) for version in versions] == [
        (2, 0.333),
        (1, 0.667),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("suffix", "coverage"), [("", 0), (",sigma=5km", 1)])
async def test_an_uncertain_ground_truth_widens_the_ellipse(own_station, tmp_path, suffix, coverage):
    """A true position 9 km from the fix counts as inside the ellipse only if that position is very uncertain.

    The coverage that the worker reports agrees with a later evaluation of the archived job.
    """
    kept, file = tmp_path / "kept", tmp_path / "beacon.sigmf-meta"
    file.write_text(json.dumps(metadata()))
    file.with_suffix(".sigmf-data").write_bytes(tone())
    run = partial(asyncio.to_thread, CliRunner().invoke, app, env={"HEIMDALL_AMQP_URL": own_station.amqp_url})
    async with running_service(own_station, truth_users="guest", keep_to=kept.as_uri()) as worker:
        assert (await run(["locate", str(file), "--truth", f"45.05,7.6{suffix}"])).exit_code == 0
        await counted(worker, "heimdall_truth_jobs_total", scored=1)
        await counted(worker, "heimdall_kept_jobs_total", kept=1)
        (live,) = await worker.get("/model/performance")
        report = json.loads((await run(["evaluate", str(kept), "--json"])).stdout)
    assert (live["truth_coverage95"], report["figures"]["coverage95"]["value"]) == (coverage, coverage)


@pytest.mark.parametrize("sigma", ["", "-5m", "nan", "5 miles", "20000km"])
def test_invalid_ground_truth_sigma_is_rejected(sigma):
    """The sigma of `--truth` is validated on the client, before anything is sent."""
    with pytest.raises(heimdall.CaptureError, match=r"^truth.*sigma"):
        check_truth(f"45,7,sigma={sigma}")


async def test_invalid_ground_truth_does_not_fail_the_job(own_station):
    """A job with invalid ground truth still succeeds, and the problem is counted and logged.

    If the ground-truth header is `null`, any ground truth in the SigMF annotations is ignored.
    """
    two = annotated(metadata(), (0, 10, point()), (10, 10, point(46.0)))
    bad = [{"headers": {"truth": truth}} for truth in ("45,7", 7, json.dumps(point(91.0)), {"a": 1})]
    bad += [{"sigmf": two}, {"sigmf": annotated(metadata(), (0, 10, "here"))}]
    async with running_service(own_station, truth_users="guest") as worker, publisher(own_station.amqp_url) as jobs:
        for job in [{"sigmf": annotated(metadata(), (0, 10, point())), "headers": {"truth": "null"}}, *bad]:
            assert (await jobs.locate(properties=GUEST, **job)).code is None
        await counted(worker, "heimdall_truth_jobs_total", invalid=len(bad), scored=0)
        assert len(worker.logged("truth.invalid")) == len(bad)


@pytest.mark.parametrize(("users", "properties"), [("beacon", GUEST), ("guest", {})])
async def test_ground_truth_from_an_untrusted_publisher_is_ignored(own_station, tmp_path, users, properties):
    """Ground truth from an unlisted or unverified user is not scored, stored or archived."""
    settings = {"truth_users": users, "keep_to": (tmp_path / "kept").as_uri(), "keep_share": 1}
    async with running_service(own_station, **settings) as worker, publisher(own_station.amqp_url) as jobs:
        await jobs.locate(tone(1), **stating() | {"properties": properties})
        await jobs.locate(tone(2), sigmf=annotated(metadata(), (0, 1024, point())), properties=properties)
        await counted(worker, "heimdall_kept_jobs_total", kept=2)
        assert await worker.metric("heimdall_truth_jobs_total") == 0
        cause = "untrusted" if properties else "no_user_id"
        assert f'heimdall_truth_ignored_total{{cause="{cause}"}} 2.0' in await worker.get("/metrics")
        assert [line["publisher"] for line in worker.logged("truth.ignored")] == [properties.get("user_id")]
    assert own_station.redis.keys("heimdall:truth:*") == []
    with pytest.raises(heimdall.CaptureError, match="none of its 2 recordings has a ground truth"):
        find_labelled(tmp_path / "kept")


@pytest.mark.slow
@pytest.mark.expects_log("model.failed")
async def test_canary_with_biased_positions_is_rolled_back_within_50_jobs(own_station, tmp_path):
    """A canary model whose positions are biased is rolled back within 50 jobs.

    The bias is three times the median position error. Two workers pool their accuracy scores to detect it.
    """
    own_station.registry.register(DEMO_MODEL, alias="production")
    shifted = Path(shutil.copy(DEMO_MODEL, tmp_path))
    contract = read_contract(shifted)
    origin = contract["position"]["origin"]
    origin["latitude"], _ = destination(*TORINO.origin, 0.0, 3 * contract["card"]["accuracy_m"])
    write_contract(shifted, contract)
    reason = make_canary(own_station, shifted)
    workers = [own_station.worker(HEIMDALL_TRUTH_USERS="guest") for _ in range(2)]
    async with publisher(own_station.amqp_url) as jobs:
        for scene in fresh_scenes(TORINO, 50, 7):
            job = stating(scene.latitude_deg, scene.longitude_deg)
            assert (await jobs.locate(scene.body, sigmf=scene.metadata, **job)).code is None
    assert "its mean error is" in await until(reason)
    assert all(value(worker, "heimdall_truth_jobs_total", result="scored") for worker in workers)
    await until(lambda: any(len(page(worker, "/model/versions")) == 1 for worker in workers))


@pytest.mark.expects_log("model.failed")
async def test_single_beacon_is_enough_to_fail_an_inaccurate_canary(own_station, tmp_path):
    """Jobs from a single beacon are enough to mark an inaccurate canary as failed.

    This works even though the jobs arrive together and the production model answers nearly all of them.
    """
    reason = make_canary(own_station, write_model(tmp_path / "far.onnx", latitude=LATITUDE + 0.5))
    async with running_service(own_station, truth_users="guest") as worker, publisher(own_station.amqp_url) as jobs:
        fix = (await jobs.locate(tone(0), headers={"session_id": "a"})).json["position"]
        truth = fix["latitude"] - 0.5 * (fix["latitude"] > LATITUDE + 0.25), fix["longitude"]
        await asyncio.gather(*(jobs.locate(tone(seed), **stating(*truth)) for seed in range(20)))
        # Which of the sequential tests decides first depends on the order of the answers.
        errors = re.search(r"its mean error is ([\d.]+) m \(production: ([\d.]+) m\)", await until(reason))
        assert float(errors[1]) == pytest.approx(55_600, rel=0.01)
        assert float(errors[2]) < 100
        assert [version["version"] for version in await worker.get("/model/versions")] == ["1"]


async def test_evaluating_archived_jobs_reproduces_the_live_error(own_station, tmp_path):
    """Running `evaluate` on the archived jobs reproduces the median position error that the worker reported.

    Jobs without ground truth are skipped.
    """
    kept, file = tmp_path / "kept here", tmp_path / "beacon.sigmf-meta"
    file.write_text(json.dumps(metadata(2)))
    file.with_suffix(".sigmf-data").write_bytes(tone(n=4800, channels=2))

    async def run(*words):
        ran = await asyncio.to_thread(CliRunner().invoke, app, [*map(str, words), "--amqp-url", own_station.amqp_url])
        assert ran.exit_code == 0, ran.output
        return ran.stdout

    async with running_service(own_station, truth_users="guest", keep_to=kept.as_uri(), keep_share=1) as worker:
        await run("publish", file, "--window-ms", 20, "--truth", "45.01,7.61", "--session", "../../out")
        await run("locate", file)
        await counted(worker, "heimdall_kept_jobs_total", kept=6)
        await counted(worker, "heimdall_truth_jobs_total", scored=5)
        recordings = list(kept.glob("????-??-??/*.sigmf-meta"))
        report = json.loads(await run("evaluate", kept, "--json"))
        (live,) = await worker.get("/model/performance")
    assert (len(recordings), report["n"], live["truth_count"]) == (6, 5, 5)
    assert report["figures"]["median_m"]["value"] == pytest.approx(live["truth_error_p50_m"], abs=0.5)
    for path in recordings:
        sigmffile.fromfile(path).validate()
        assert json.loads(path.with_suffix(".result.json").read_text())["model_version"] == "1"
    recordings[0].write_text(recordings[0].read_text().replace('"heimdall:kept":1', '"heimdall:kept":2'))
    with pytest.raises(heimdall.CaptureError, match="heimdall:kept is 2"):
        find_labelled(kept)


async def test_archived_job_is_evaluated_with_its_search_area(own_station, tmp_path):
    """An archived job is evaluated with the search area (`within`) that it was submitted with.

    This matters because the search area determines the fix when the receivers' clocks are inaccurate.
    """
    own_station.registry.register(BUILTIN, alias="production")
    capture = heimdall.load(DEMO_MODEL.parents[1] / "scene.sigmf-meta").capture
    capture = replace(
        capture, receivers=[receiver.model_copy(update={"time_sigma_ns": 2e4}) for receiver in capture.receivers]
    )
    alone = heimdall.locate(capture).position
    place = (alone.latitude + 0.02, alone.longitude)
    settings = {"truth_users": "guest", "keep_to": (tmp_path / "kept").as_uri()}
    async with running_service(own_station, **settings) as worker:
        async with heimdall.HeimdallClient(own_station.amqp_url) as client:
            served = await client.locate(capture, truth=place, within=(*place, 300), timeout=PATIENCE_S)
        await counted(worker, "heimdall_kept_jobs_total", kept=1)
    ran = await asyncio.to_thread(CliRunner().invoke, app, ["evaluate", str(tmp_path / "kept"), "--local", "--json"])
    error_m = distance_m(*place, served.position.latitude, served.position.longitude)
    assert error_m < 300
    assert json.loads(ran.stdout)["figures"]["median_m"]["value"] == pytest.approx(error_m, abs=1)


async def test_batch_and_json_jobs_are_archived_with_their_ground_truth(own_station, tmp_path):
    """Each window of an archived batch keeps its own ground truth, even where windows overlap."""
    ranges = [{"sample_start": 400, "sample_count": 624}, {"sample_start": 0, "sample_count": 600}]
    batch = annotated(metadata(**{"heimdall:samples": ranges}), (0, 1, point(45.1)), (1000, 1, point(45.2)))
    iq = np.frombuffer(tone(3, channels=2), np.complex64).reshape(-1, 2).T
    pairs = np.stack([iq.real, iq.imag], axis=-1).tolist()
    body = json.dumps({"iq_samples": [pairs, pairs], "receivers": metadata(2)["global"]["heimdall:receivers"]})
    settings = {"truth_users": "guest", "keep_to": (tmp_path / "kept").as_uri(), "keep_share": 0}
    async with running_service(own_station, **settings) as worker, publisher(own_station.amqp_url) as jobs:
        await jobs.locate(tone(1))
        await jobs.locate(tone(2), sigmf=batch, properties=GUEST)
        await jobs.locate(body.encode(), content_type="application/json", **stating(45.3))
        await counted(worker, "heimdall_kept_jobs_total", kept=2)
        await counted(worker, "heimdall_truth_jobs_total", scored=2)
    found = {
        tuple(label.truth.latitude for label in recording.labels): recording
        for recording in find_labelled(tmp_path / "kept")
    }
    assert (found.keys(), len(list(tmp_path.glob("kept/*/*")))) == ({(45.2, 45.1), (45.3, 45.3)}, 6)
    capture = heimdall.load(found[45.3, 45.3].path).capture
    assert (capture.sample_rate, capture.array().tolist()) == (SAMPLE_RATE, np.tile(iq, 2).tolist())


async def test_archive_stays_within_its_daily_byte_quota(own_station, tmp_path):
    """The job archive stays within its daily byte quota, part of which is reserved for jobs with ground truth."""
    settings = {"truth_users": "guest", "keep_to": (tmp_path / "kept").as_uri(), "keep_share": 1}
    async with (
        running_service(own_station, keep_bytes_per_day=1_000_000, **settings) as worker,
        publisher(own_station.amqp_url) as jobs,
    ):
        for seed in range(7):
            await jobs.locate(tone(seed, n=22_000), **(stating() if seed > 4 else {}))
        await counted(worker, "heimdall_kept_jobs_total", kept=5, over_quota=2)
    assert len(find_labelled(tmp_path / "kept")) == 1
    assert sum(path.stat().st_size for path in tmp_path.glob("kept/*/*")) <= 1_000_000


async def test_full_archive_disk_does_not_fail_jobs(own_station, tmp_path):
    """When its 64 KiB disk fills up, the worker keeps replying and leaves no partial recording behind."""
    (kept := tmp_path / "kept").mkdir()
    on_small_disk = ["unshare", "-rm", "sh", "-c", 'mount -t tmpfs -o size=64k tmpfs "$0" && exec "$@"', str(kept)]
    if not shutil.which("unshare") or (await asyncio.to_thread(subprocess.run, [*on_small_disk, "true"])).returncode:
        pytest.skip("a small disk needs unshare(1), and the right to mount in a user namespace")
    settings = {"HEIMDALL_KEEP_TO": kept.as_uri(), "HEIMDALL_KEEP_SHARE": "1"}
    worker = own_station.worker(argv=[*on_small_disk, sys.executable, "-m", "worker"], **settings)
    async with publisher(own_station.amqp_url) as jobs:
        assert [(await jobs.locate(tone(seed))).code for seed in range(10)] == [None] * 10
    await until(lambda: value(worker, "heimdall_kept_jobs_total") == 10)
    written = value(worker, "heimdall_kept_jobs_total", result="kept")
    assert (0 < written < 10, worker.log_text().count("No space left")) == (True, 1)
    assert len(list(Path(f"/proc/{worker.pid}/root{kept}").glob("*/*"))) == 3 * written


async def test_hanging_object_store_does_not_fail_jobs(own_station, monkeypatch):
    """Jobs are answered while an archive write hangs. Recordings over the memory limit are dropped."""
    settings = {"keep_to": "s3://kept", "keep_share": 1, "keep_memory_bytes": 1 << 20}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for name, text in (LOGIN | {"AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{silent.getsockname()[1]}"}).items():
            monkeypatch.setenv(name, text)
        monkeypatch.setattr("heimdall.infra.s3.client._PAUSES_S", ())
        async with running_service(own_station, **settings) as worker, publisher(own_station.amqp_url) as jobs:
            assert [(await jobs.locate(tone(seed, n=30_000))).code for seed in range(8)] == [None] * 8
            await counted(worker, "heimdall_kept_jobs_total", over_memory=5, failed=0)
            silent.close()
            await counted(worker, "heimdall_kept_jobs_total", failed=3, kept=0)


@pytest.mark.slow
async def test_jobs_are_archived_to_s3_and_still_answered_when_s3_is_down(own_station, tmp_path, monkeypatch):
    """Jobs archived to S3 can be downloaded and used as a data set. No job fails when S3 goes down."""
    settings = {"truth_users": "guest", "keep_to": "s3://kept/site-1"}
    monkeypatch.setattr("heimdall.infra.s3.client._PAUSES_S", ())
    async with running_service(own_station, **settings) as worker, publisher(own_station.amqp_url) as jobs:
        with object_store(tmp_path) as store:
            store.make_bucket("kept")
            for name, text in store.env.items():
                monkeypatch.setenv(name, text)
            for bucket, state in (("kept", "well"), ("missing", "wrong")):
                assert [found.state async for found in examine_keep(Settings(keep_to=f"s3://{bucket}"))] == [state]
            await jobs.locate(tone(1), **stating())
            await counted(worker, "heimdall_kept_jobs_total", kept=1)
            (tmp_path / "copy").mkdir()
            for entry in store.client.list_objects_v2(Bucket="kept", Prefix="site-1/")["Contents"]:
                store.client.download_file("kept", entry["Key"], str(tmp_path / "copy" / Path(entry["Key"]).name))
        assert (await jobs.locate(tone(2), **stating())).code is None
        await counted(worker, "heimdall_kept_jobs_total", failed=1)
    (labelled,) = find_labelled(tmp_path / "copy")
    assert heimdall.load(labelled.path, labelled.options).capture.body() == tone(1)


@pytest.mark.parametrize("target", ["/var/kept", "https://example.org/kept", "s3://kept/{user}"])
def test_unsupported_archive_url_is_rejected(target):
    """An invalid `keep_to` URL is rejected when the settings are loaded."""
    with pytest.raises(ValidationError, match="keep_to"):
        Settings(keep_to=target)
