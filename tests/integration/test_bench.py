"""Parts of the benchmark on real servers: script and worker give the same results, and measurements work."""

import asyncio
import json
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import aio_pika
import pytest

from bench.contest import contest
from bench.drain import drain
from bench.equal import _done, check_outcomes
from bench.floors import measure
from bench.models import build
from bench.options import QUICK
from bench.place import Place
from bench.processes import paused
from bench.recipe import RawJob, Recipe
from bench.requests import Address
from bench.setting import Setting
from bench.source import JobSource
from bench.subjects import BARE_WORKER, HEIMDALL, PLAIN_SCRIPT, Conditions, Program, Running, Subject, running
from bench.traffic import Traffic, traffic
from bench.workloads import WORKLOADS, Workload
from worker.stack import BrokerServer, RedisServer, Stack, StartFailed
from worker.stack.server import NoControls

pytestmark = pytest.mark.slow

TOLERANCE_DEG = 1e-6


@dataclass(frozen=True)
class SmallWorkload:
    """A workload whose model is in the test's directory."""

    inner: Workload
    path: Path

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def model(self) -> Path:
        """Path of the model file."""
        return self.path


@pytest.fixture
def workload(tmp_path: Path) -> SmallWorkload:
    """A workload with seven receivers."""
    known = WORKLOADS["network"]
    return SmallWorkload(known, build(known.plan, tmp_path, RawJob("g", known.sigmf(), known.make_bodies(1)[0])))


@pytest.fixture
def where(amqp_url: str, redis_url: str, registry_file: Path, tmp_path: Path) -> Place:
    """A place with the test's own virtual host and database."""
    shutil.copy(registry_file, tmp_path / "mlflow.db")
    broker = BrokerServer(amqp_url, NoControls("RabbitMQ", ""), None)
    store = RedisServer(redis_url, NoControls("Redis", ""))
    return Place(Stack(broker, store, tmp_path), [], [])


@pytest.fixture
def source(where: Place) -> Iterator[Traffic]:
    """The load generator."""
    with traffic(where.amqp_url) as it:
        yield it


def located(it: Running, jobs: list[RawJob]) -> dict[str, dict[str, Any]]:
    """Map job ids to results."""
    heard = asyncio.run(_done(it, jobs))
    return {job_id: json.loads(reply) for job_id, reply in heard.replies.items()}


def test_a_leftover_job_does_not_disturb_the_check(where: Place, workload: SmallWorkload, source: Traffic) -> None:
    """Events of jobs from an earlier turn do not count as those of the check."""
    with running(PLAIN_SCRIPT, Conditions(where, workload, "heimdall.bench-leftover", max_batch=1)) as it:
        with paused(it.pids, where.amqp_port):
            source.fill(it.address, 300)
        check_outcomes(it)


LATE_ACKS = """
import asyncio, runpy, aio_pika
ack = aio_pika.IncomingMessage.ack
async def late(message, multiple):
    await asyncio.sleep(0.1)
    await ack(message, multiple)
aio_pika.IncomingMessage.ack = late
runpy.run_module("bench.plain_script", run_name="__main__")
"""


def test_a_subject_is_not_dropped_unfairly(where: Place, workload: SmallWorkload, source: Traffic) -> None:
    """After a failed turn it has another, and it is not stopped between its last reply and the acknowledgement."""
    turns = iter(["raise SystemExit(3)", LATE_ACKS])

    def programs(given: Conditions) -> list[Program]:
        return [Program([sys.executable, "-c", next(turns)], given.settings().environment())]

    short = replace(QUICK, repeats=2, drain_s=0.1, floor_s=0.05, lone_jobs=1)
    report = contest(Setting(where, source, workload, short), [replace(PLAIN_SCRIPT, programs=programs)])
    [found] = report["subjects"].values()
    assert "ended with code 3" in found["failed"]
    assert len(found["idle_ms"]["raw"]) == 1


def recorded_long_ago(sigmf: str) -> str:
    """Give the metadata an old capture time: always stale, however long the machine takes."""
    metadata = json.loads(sigmf)
    metadata["captures"][0]["core:datetime"] = "2024-05-01T12:00:00.000Z"
    return json.dumps(metadata)


def without_names(result: dict[str, Any]) -> dict[str, Any]:
    """Remove what depends on the run: times, and the version number."""
    spoken = {"position", "covariance_m2", "uncertainty", "ellipses", "receivers_used", "receivers_ignored", "flags"}
    shapes = [feature["geometry"] for feature in result["geojson"]["features"]]
    styles = [feature["properties"] | {"model_version": None} for feature in result["geojson"]["features"]]
    ids = [feature["id"] for feature in result["geojson"]["features"]]
    named = {"job_id": result["job_id"], "digest": result["model"]["digest"], "captured": result["capture_time"]}
    return {name: result[name] for name in spoken} | named | {"shapes": shapes, "styles": styles, "ids": ids}


def approximately(value: Any) -> Any:
    """Compare numbers to a millionth, because rounding depends on the batch size."""
    if isinstance(value, dict):
        return {key: approximately(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [approximately(inner) for inner in value]
    return pytest.approx(value, rel=1e-5, abs=TOLERANCE_DEG) if isinstance(value, float) else value


def test_worker_and_recipe_answer_alike(where: Place, workload: SmallWorkload) -> None:
    """The worker's results through the real queue agree with the script: positions, ellipses, GeoJSON and names."""
    sigmf = recorded_long_ago(workload.sigmf())
    jobs = [RawJob(f"alike-{n}", sigmf, body) for n, body in enumerate(workload.make_bodies(3, seed=11))]
    with running(HEIMDALL, Conditions(where, workload, "heimdall.bench-alike")) as it:  # type: ignore[arg-type]
        results = located(it, jobs)
        check_outcomes(it)
    expected = [json.loads(answer.result) for answer in Recipe(workload.path).locate(jobs)]
    for document in expected:
        got = results[document["job_id"]]
        assert set(document) | {"input_digest", "publisher"} == set(got)
        assert without_names(got) == approximately(without_names(document))
        assert "stale" in got["flags"]


@pytest.mark.parametrize("script", [PLAIN_SCRIPT, BARE_WORKER], ids=lambda script: script.name)
def test_a_script_is_measured(script: Subject, where: Place, workload: SmallWorkload, source: Traffic) -> None:
    """It completes its jobs, draining a queue gives a rate, and all kinds of load are answered."""
    with running(script, Conditions(where, workload, "heimdall.bench-script")) as it:  # type: ignore[arg-type]
        check_outcomes(it)
        one = drain(it, source, 96)
        lone = source.lone(it.address, 3)
        steady = source.open_loop(it.address, 40.0, 0.5, 5)
    assert one.jobs == 76
    assert one.jobs_per_s > 0
    assert 0 < one.cpu_us < 1e6 / one.jobs_per_s * 4
    assert len(lone) == 3
    assert min(lone) > 0
    assert (steady.answered, steady.errors) == (steady.sent, 0)
    assert 15 <= steady.sent <= 25


async def test_a_lone_job_without_an_answer_ends_its_measurement(
    amqp_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a consumer there is no latency, and the benchmark continues with the next subject."""
    monkeypatch.setattr("bench.source.LONE_TIMEOUT_S", 0.2)
    source = JobSource(amqp_url)
    async with await aio_pika.connect(amqp_url) as connection:
        queue = await (await connection.channel()).declare_queue(exclusive=True)
        assert await source.lone(Address(queue.name, "tiny"), 3) == []
    for line in source._lines:
        await line.connection.close()


def test_a_subject_that_ends_is_said_to(where: Place, workload: SmallWorkload) -> None:
    """The reason is the last output of the process."""
    broken = Subject("broken", "queue", {}, lambda _: [Program(["python3", "-c", "raise SystemExit('no such thing')"])])
    with (
        pytest.raises(StartFailed, match="no such thing"),
        running(broken, Conditions(where, workload, "heimdall.bench-broken")),  # type: ignore[arg-type]
    ):
        pass


def test_floors_are_measured(redis_url: str, workload: SmallWorkload) -> None:
    """Every lower bound is positive, and the best batch size is one of those tried."""
    found = measure("network", workload.path, redis_url, 0.2)
    assert min(found.features_us, found.onnx_us, found.answers_us, found.redis_us) > 0
    assert found.lone_compute_ms > 0
    assert found.batch_size in {1, 2, 4, 8, 16, 32}
    assert found.stored_bytes > found.result_bytes > 1000
