"""What the executor reports about its runs."""

import asyncio
import math
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from heimdall.errors.jobs import InferenceFailed
from tests.support.graphs import Shape, load, tone
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted, filled_runs
from worker.batch.executor import Executor
from worker.batch.threads import Stage
from worker.telemetry.metrics import Metrics

QUIET, LOUD = 1e-3, 1000.0


@pytest.fixture
def version(tmp_path):
    """A model that counts as slow, so that it runs in a thread, and that fails on loud recordings."""
    version = load(tmp_path, Shape(fails_above=0.0))
    version.model.session.full_batch_s = math.inf
    return version


@pytest.fixture
def stage():
    """The thread that runs the model."""
    with closing(Stage("session")) as made:
        yield made


def run_of(version, *amplitudes):
    """Return a run with its features, which has one job for each amplitude."""
    messages = [sigmf_message(1, body=tone(0, amplitude=amplitude)) for amplitude in amplitudes]
    return filled_runs(admitted(version, *messages))[0]


async def test_cost_of_a_run_leaves_out_its_wait(version, stage, monkeypatch):
    """Otherwise, the scheduler would take a busy worker for a slow one."""
    now, release = [0.0], threading.Event()
    monkeypatch.setattr("heimdall.inference.runner.time", SimpleNamespace(perf_counter=lambda: now[0]))
    run = run_of(version, QUIET, QUIET, QUIET)
    for item in run.items:
        item.times.decode, item.times.features = 1.0, 2.0
    blocking = asyncio.create_task(stage.run(release.wait))
    inferring = asyncio.create_task(Executor(Metrics(), stage, stage, stage).infer(version, [run], None))
    await asyncio.sleep(0)
    now[0] += 3600
    release.set()
    await blocking
    assert await inferring == [(3, 9.0, 3.0)]


async def test_failed_calls_are_counted_but_have_no_cost(version, stage):
    """The run is halved until the faulty item is alone."""
    metrics, run = Metrics(), run_of(version, QUIET, QUIET, LOUD, QUIET)
    costs = await Executor(metrics, stage, stage, stage).infer(version, [run], None)
    assert [isinstance(item.output, InferenceFailed) for item in run.items] == [False, False, True, False]
    assert [cost.jobs for cost in costs] == [2, 1]
    assert metrics.registry.get_sample_value("heimdall_onnx_runs_total", {"version": "7"}) == 5
