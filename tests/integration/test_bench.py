"""Tests of the benchmark harness on real servers, including that the worker matches the baseline script."""

import asyncio
import json
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from bench.equal import _done, check_outcomes
from bench.models import build
from bench.place import Place
from bench.processes import paused
from bench.recipe import RawJob, Recipe
from bench.subjects import HEIMDALL, PLAIN_SCRIPT, Program, RunConditions, Running, Subject, running
from bench.traffic.control import Traffic, traffic
from bench.workloads import WORKLOADS, Workload
from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.errors import StartFailed
from heimdall_apps.stack.server import Controls
from heimdall_apps.stack.stack import Stack
from heimdall_apps.stack.store import RedisServer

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
        """Return the path of the model file."""
        return self.path


@pytest.fixture
def workload(tmp_path: Path) -> SmallWorkload:
    """A workload with seven receivers."""
    known = WORKLOADS["network"]
    return SmallWorkload(known, build(known.plan, tmp_path, RawJob("g", known.sigmf(), known.make_bodies(1)[0])))


@pytest.fixture
def where(amqp_url: str, redis_url: str, registry_file: Path, tmp_path: Path) -> Place:
    """Return a benchmark environment with the test's own virtual host and Redis database."""
    shutil.copy(registry_file, tmp_path / "mlflow.db")
    broker = BrokerServer(amqp_url, Controls("shared"), None)
    store = RedisServer(redis_url, Controls("shared"))
    return Place(Stack(broker, store, tmp_path), [], [])


@pytest.fixture
def source(where: Place) -> Iterator[Traffic]:
    """Run the load generator."""
    with traffic(where.amqp_url) as it:
        yield it


def located(it: Running, jobs: list[RawJob]) -> dict[str, dict[str, Any]]:
    """Run the jobs, and return their results by job id."""
    heard = asyncio.run(_done(it, jobs))
    return {job_id: json.loads(reply) for job_id, reply in heard.replies.items()}


def test_outcome_check_ignores_jobs_left_from_an_earlier_trial(
    where: Place, workload: SmallWorkload, source: Traffic
) -> None:
    """The benchmark's check of job results ignores 300 jobs that an earlier trial left in the queue."""
    with running(PLAIN_SCRIPT, RunConditions(where, workload, "heimdall.bench-leftover", max_batch=1)) as it:
        with paused(it.pids, where.amqp_port):
            source.fill(it.address, 300)
        check_outcomes(it)


def recorded_long_ago(sigmf: str) -> str:
    """Set an old capture time, so that the job is flagged as stale regardless of machine speed."""
    metadata = json.loads(sigmf)
    metadata["captures"][0]["core:datetime"] = "2024-05-01T12:00:00.000Z"
    return json.dumps(metadata)


def without_names(result: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a result that do not vary between runs, omitting timings and model version."""
    spoken = {"position", "covariance_m2", "uncertainty", "ellipses", "receivers_used", "receivers_ignored", "flags"}
    shapes = [feature["geometry"] for feature in result["geojson"]["features"]]
    styles = [feature["properties"] | {"model_version": None} for feature in result["geojson"]["features"]]
    ids = [feature["id"] for feature in result["geojson"]["features"]]
    named = {"job_id": result["job_id"], "digest": result["model"]["digest"], "captured": result["capture_time"]}
    return {name: result[name] for name in spoken} | named | {"shapes": shapes, "styles": styles, "ids": ids}


def approximately(value: Any) -> Any:
    """Wrap all nested floats in `pytest.approx`, because rounding depends on the batch size."""
    if isinstance(value, dict):
        return {key: approximately(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [approximately(inner) for inner in value]
    return pytest.approx(value, rel=1e-5, abs=TOLERANCE_DEG) if isinstance(value, float) else value


def test_worker_and_baseline_script_give_the_same_results(where: Place, workload: SmallWorkload) -> None:
    """The worker and the baseline script agree on positions, ellipses, GeoJSON and identifiers."""
    sigmf = recorded_long_ago(workload.sigmf())
    jobs = [RawJob(f"alike-{n}", sigmf, body) for n, body in enumerate(workload.make_bodies(3, seed=11))]
    with running(HEIMDALL, RunConditions(where, workload, "heimdall.bench-alike")) as it:  # type: ignore[arg-type]
        results = located(it, jobs)
        check_outcomes(it)
    expected = [json.loads(answer.result) for answer in Recipe(workload.path).locate(jobs)]
    for document in expected:
        got = results[document["job_id"]]
        assert set(document) | {"input_digest", "publisher"} == set(got)
        assert without_names(got) == approximately(without_names(document))
        assert "stale" in got["flags"]


def test_benchmarked_program_that_exits_early_raises_start_failed(where: Place, workload: SmallWorkload) -> None:
    """The `StartFailed` error includes the last output of the process."""
    broken = Subject("broken", "queue", {}, lambda _: [Program(["python3", "-c", "raise SystemExit('no such thing')"])])
    with (
        pytest.raises(StartFailed, match="no such thing"),
        running(broken, RunConditions(where, workload, "heimdall.bench-broken")),  # type: ignore[arg-type]
    ):
        pass
