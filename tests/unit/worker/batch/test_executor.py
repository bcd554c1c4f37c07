"""Tests that inference runs queued for a slow model are merged without changing any batch item's result."""

import asyncio
import math
import threading
from types import SimpleNamespace

import numpy as np
import pytest

from heimdall.errors.jobs import InferenceFailed
from tests.support.graphs import LINEAR, Shape, load, tone
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted, filled_runs
from worker.batch.executor import BatchOutputs, Executor, FilledRun
from worker.batch.plan import ComputeLimits, plan
from worker.batch.threads import LowPriority, Stage
from worker.telemetry.metrics import Metrics

CAPACITY = 4
QUIET, LOUD = 1e-3, 1000.0


class Queue:
    """An executor with real models whose first run blocks, so that later runs queue up behind it."""

    def __init__(self, folder):
        self.metrics, self.outputs, self.stage = Metrics(), BatchOutputs(), Stage("session")
        self.executor = Executor(None, self.metrics, Stage("features"), self.stage)
        self.sizes = []
        """Number of batch items in each ONNX call."""
        self.running, self.release = threading.Event(), threading.Event()
        self._folder = folder

    def version(self, shape=LINEAR, label="7"):
        """Load a model that the executor treats as slow, and whose runs block until released."""
        version = load(self._folder(), shape, version=label)
        session, run = version.model.session, version.model.session.run

        def held(outputs, feed):
            self.sizes.append(len(feed["mel"]))
            self.running.set()
            assert self.release.wait(60)
            return run(outputs, feed)

        session.run, session.full_batch_s = held, math.inf
        return version

    def run(self, version, *amplitudes):
        """Prepare an inference run that has one batch item for each given signal amplitude."""
        jobs = admitted(version, *(sigmf_message(1, body=tone(0, amplitude=amplitude)) for amplitude in amplitudes))
        [group] = plan(jobs, (), ComputeLimits(CAPACITY))
        return FilledRun(version, group.runs[0], filled_runs(jobs, CAPACITY)[0])

    def positions(self, runs):
        """Return the model's raw position output for each batch item of the given inference runs."""
        return np.array([self.outputs.by_item[item].row["position"] for filled in runs for item in filled.run.items])

    async def waiting(self, runs):
        """Queue the given inference runs behind a single-item run that blocks the model, and return all their tasks."""
        first = asyncio.create_task(self.executor.infer([self.run(runs[0].version, QUIET)], self.outputs))
        assert await asyncio.to_thread(self.running.wait, 60)
        tasks = [asyncio.create_task(self.executor.infer([run], self.outputs)) for run in runs]
        await asyncio.sleep(0)
        return [first, *tasks]

    async def infer(self, *runs):
        """Queue the runs, execute them, and return the sizes of the resulting ONNX calls."""
        tasks = await self.waiting(runs)
        self.release.set()
        await asyncio.gather(*tasks)
        return self.sizes[1:]


@pytest.fixture
async def queue(tmp_path_factory):
    """Create an executor fixture whose first run blocks."""
    made = Queue(lambda: tmp_path_factory.mktemp("model"))
    yield made
    made.release.set()
    made.stage.close()


async def test_queued_inference_runs_are_merged_into_one_onnx_call(queue):
    """Queued inference runs are merged into one ONNX call without changing any batch item's output.

    The metrics count the ONNX calls that were actually made.
    """
    version, amplitudes = queue.version(), [(0.01,), (0.1, 0.3), (0.9,)]
    runs, alone = ([queue.run(version, *some) for some in amplitudes] for _ in range(2))
    assert await queue.infer(*runs) == [4]
    assert queue.metrics.registry.get_sample_value("heimdall_onnx_runs_total", {"version": "7"}) == 2
    assert queue.metrics.registry.get_sample_value("heimdall_run_size_sum") == 5
    expected = [output.row["position"] for filled in alone for output in filled.run.compute()]
    assert len(np.unique(expected, axis=0)) == 4
    np.testing.assert_array_equal(queue.positions(runs), expected)


async def test_merged_run_is_reported_once_with_all_its_jobs_and_without_their_wait(queue, monkeypatch):
    """Otherwise, the scheduler would take the time of a whole batch for that of a lone job."""
    now = [0.0]
    monkeypatch.setattr("heimdall.inference.runner.time", SimpleNamespace(perf_counter=lambda: now[0]))
    version = queue.version()
    runs = [queue.run(version, QUIET) for _ in range(3)]
    for run in runs:
        run.run.items[0].times.decode, run.run.items[0].times.features = 1.0, 2.0
    tasks = [asyncio.create_task(queue.stage.run(queue.release.wait))]
    tasks += [asyncio.create_task(queue.executor.infer([run], queue.outputs)) for run in runs]
    await asyncio.sleep(0)
    now[0] += 3600
    queue.release.set()
    _, *reported = await asyncio.gather(*tasks)
    assert [[(cost.jobs, cost.seconds) for cost in costs] for costs in reported] == [[(3, 9.0)], [], []]


async def test_merging_inference_runs_keeps_no_second_copy_of_their_tensors(queue):
    """Merged runs share one buffer, because the memory budget does not allow for a copy."""
    version = queue.version()
    first, second = queue.run(version, 0.1), queue.run(version, 0.2)
    await queue.infer(first, second)
    assert first.run.tensors["mel"].base is second.run.tensors["mel"].base is not None


async def test_merged_run_does_not_exceed_the_maximum_batch_size(queue):
    """An inference run waits for the next ONNX call if merging it would exceed the maximum batch size."""
    version = queue.version()
    assert await queue.infer(*(queue.run(version, *[0.1] * count) for count in (2, 3, 2, 1))) == [4, 4]


async def test_runs_of_different_model_versions_are_not_merged(queue):
    """Inference runs for the production model are never merged with those for the canary model."""
    production, canary = queue.version(), queue.version(Shape(position=(10.0, 20.0)), "8")
    runs = [queue.run(version, 0.1) for version in (production, canary, production, canary)]
    assert await queue.infer(*runs) == [2, 2]
    assert (queue.positions(runs)[:, 0] < 30).tolist() == [False, True, False, True]


async def test_low_priority_inference_runs_of_large_jobs_are_not_merged(queue):
    """Small jobs overtake the runs of a large job instead of being merged with them."""
    version = queue.version()
    large, small = queue.run(version, 0.1, 0.1), queue.run(version, 0.1)
    tasks = await queue.waiting([small])
    low = LowPriority(queue.stage)
    tasks.append(asyncio.create_task(Executor(None, queue.metrics, low, low).infer([large], queue.outputs)))
    await asyncio.sleep(0)
    queue.release.set()
    await asyncio.gather(*tasks)
    assert queue.sizes == [1, 1, 2]


async def test_inference_runs_are_retried_separately_if_their_merged_call_fails(queue):
    """If a merged ONNX call fails, the original inference runs are retried separately.

    Only the run that fails again is split further.
    """
    version = queue.version(Shape(fails_above=0.0))
    runs = [queue.run(version, QUIET), queue.run(version, QUIET, LOUD), queue.run(version, QUIET)]
    assert await queue.infer(*runs) == [4, 1, 2, 1, 1, 1]
    found = [queue.outputs.by_item[item] for filled in runs for item in filled.run.items]
    assert [isinstance(output, InferenceFailed) for output in found] == [False, False, True, False]


async def test_cancelled_inference_run_is_skipped_and_does_not_block_the_queue(queue):
    """Cancelling queued runs, even the first in the queue, does not stop the rest from being merged."""
    version = queue.version()
    runs = [queue.run(version, 0.1) for _ in range(4)]
    first, *tasks = await queue.waiting(runs)
    for task in tasks[::2]:
        task.cancel()
    await asyncio.wait(tasks[::2])
    queue.release.set()
    await asyncio.gather(first, *tasks[1::2])
    assert queue.sizes == [1, 2]
    assert [run.run.items[0] in queue.outputs.by_item for run in runs] == [False, True, False, True]
