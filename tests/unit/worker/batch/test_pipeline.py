import asyncio
import math
import re
import threading
import time
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

import numpy as np
import pytest
from structlog.testing import capture_logs

from heimdall.errors.jobs import NoCommonSignal
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall.wire.problems import Problem
from heimdall.wire.result import LocalizationResult
from tests.fuzz.memory import MemoryBroker, MemoryStore
from tests.support.garbage import cyclic_garbage
from tests.support.graphs import Shape, load, tone
from tests.support.incoming_messages import Message, sigmf_message
from tests.support.networks import Layout
from tests.support.runs import counter, delivered
from tests.support.waiting import until
from worker.batch import settle as settling
from worker.batch.executor import Executor
from worker.batch.fallback.fault_check import FaultCheck
from worker.batch.fallback.version_monitor import VersionMonitor
from worker.batch.pipeline import Pipeline
from worker.batch.plan import BatchPolicy, ComputeLimits
from worker.batch.scheduling.lanes import NormalLane
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.runtime.errors import Unavailable
from worker.telemetry.metrics import Metrics

MAX_BATCH = 4
LOUD = tone(0, amplitude=1000.0)
FAILS = Shape(fails_above=0.0)
LANE = NormalLane(BatchPolicy())


def in_flight():
    """Return the scheduler's record of a batch that has just started."""
    return LANE.start([], 0.0)


class Session:
    """A fake session that holds deliveries until they are settled."""

    def __init__(self):
        self.lost = asyncio.Event()
        self.settled = set()

    def holds(self, message):
        """Return whether the message is still unsettled."""
        return message.message_id not in self.settled


class Settler(settling.Settler):
    """A settler that only records which jobs are answered or requeued."""

    def __init__(self, outcomes, metrics):
        super().__init__(outcomes, counter(metrics), settling.AnswerPolicy("w-1", "heimdall", True, 10.0))
        self.answered = {}
        self.released = []
        self.error = None

    async def settle(self, answers, batch):
        """Record the reply."""
        for answer in answers:
            if self.error is not None:
                raise self.error
            job = answer.delivery
            assert job.job_id not in self.answered, "answered twice"
            self.answered[job.job_id] = answer
            job.session.settled.add(job.job_id)
        return answers

    async def release(self, jobs):
        """Record the jobs as requeued."""
        self.released += [job.job_id for job in jobs]


@dataclass
class Outcomes:
    """An in-memory outcome store whose lookups yield to the event loop."""

    stored: dict = field(default_factory=dict)
    starts: Counter = field(default_factory=Counter)
    error: Exception | None = None

    async def lookup(self, job_ids):
        """Return stored outcomes."""
        await asyncio.sleep(0)
        if self.error is not None:
            raise self.error
        return {job_id: self.stored[job_id] for job_id in job_ids if job_id in self.stored}

    async def count_suspect(self, job_id):
        """Increment and return the attempt count of a suspected poison message."""
        self.starts[job_id] += 1
        return self.starts[job_id]

    async def forgive_suspects(self, job_ids):
        """Decrement the attempt count of each job."""
        self.starts.subtract(job_ids)


class Line:
    """A pipeline with real models and fake services."""

    def __init__(self, previous):
        self.previous = previous
        self.session = Session()
        self.metrics = Metrics()
        self.models = Models(lambda _: None)
        self.failed = []
        check = FaultCheck(self.load_previous, ComputeLimits(MAX_BATCH))
        self.monitor = VersionMonitor(self.fail, check.evidence, self.metrics)
        self.outcomes = Outcomes()
        self.settler = Settler(self.outcomes, self.metrics)
        self.limit()

    def limit(self, cache=None, **limits):
        """Restart the pipeline with these limits."""
        self.pipeline = Pipeline(
            self.models,
            self.settler,
            self.monitor,
            counter(self.metrics),
            ComputeLimits(MAX_BATCH, **limits),
            cache=cache,
        )

    async def load_previous(self):
        """Return the version that would replace the production version in a rollback."""
        return self.previous

    async def fail(self, version, reason):
        """Record the failed version and remove it from the rollout, as the real worker does."""
        self.failed.append(version.label)
        self.models.drop(version)

    async def run(self, *names, deliveries=0):
        """Run a micro-batch with one high-amplitude job per name. `deliveries` counts earlier deliveries."""
        headers = {"x-delivery-count": deliveries} if deliveries else {}
        messages = [
            sigmf_message(1, message_id=name, body=LOUD, headers=headers, redelivered=deliveries > 0) for name in names
        ]
        await self.pipeline.run([delivered(m, self.session) for m in messages], in_flight())

    async def run_large(self, name, samples=20):
        """Run a batch job with `samples` windows, each of which covers the whole recording."""
        everything = [{"sample_start": 0, "sample_count": len(LOUD) // 8}] * samples
        message = sigmf_message(1, message_id=name, body=LOUD, info={"heimdall:samples": everything})
        await self.pipeline.run([delivered(message, self.session)], in_flight())

    @property
    def runs(self):
        """Return the number of ONNX calls made to model version 7, and the total number of batch items in them."""
        sample = self.metrics.registry.get_sample_value
        return sample("heimdall_onnx_runs_total", {"version": "7"}), sample("heimdall_run_size_sum")

    def result(self, name):
        """Return the result of a job."""
        return LocalizationResult.model_validate_json(self.settler.answered[name].body)


@pytest.fixture
async def line(good):
    """Create a pipeline for one test."""
    made = Line(previous=good)
    yield made
    await made.monitor.close()
    made.pipeline.close()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Return a function that creates a temporary folder."""
    return lambda: tmp_path_factory.mktemp("model")


@pytest.fixture(scope="module")
def good(folder):
    """A version that locates every job."""
    return load(folder())


@pytest.fixture(scope="module")
def bad(folder):
    """Return a model version that fails on high-amplitude recordings."""
    return load(folder(), FAILS, version="8")


def names(count, start=0):
    """Generate job names."""
    return [f"j{start + number}" for number in range(count)]


async def test_production_model_answers_the_jobs_that_the_canary_fails_on(line, good, bad):
    """Every job gets a result from the production model, and the failing canary is rolled back."""
    line.models.replace(Rollout(good, replace(bad, record=replace(bad.record, alias="canary")), 100.0))
    await line.run(*names(4))
    assert {line.result(name).model_version for name in names(4)} == {"7"}
    assert line.failed == []
    await line.run(*names(4, 4))
    await asyncio.sleep(0)
    assert {line.result(name).model_version for name in names(8)} == {"7"}
    assert line.failed == ["8"]
    assert line.models.current.canary is None
    assert line.metrics.registry.get_sample_value("heimdall_canary_reruns_total") == 8


@pytest.mark.parametrize("step", ["admission", "features", "run", "read"])
async def test_production_model_answers_if_any_canary_step_raises(line, good, folder, monkeypatch, step):
    """If any step raises an exception for the canary model, the production model answers the jobs.

    No job gets an error, and the canary is rolled back.
    """
    canary = load(folder(), version="9")
    model = canary.model
    owner, method = {
        "admission": (model.admission, "check"),
        "features": (model.plan, "fill"),
        "run": (model.session, "run"),
        "read": (model, "read"),
    }[step]
    original = getattr(type(owner), method)

    def broken(self, *arguments):
        if self is owner:
            raise ValueError("unexpected shape")
        return original(self, *arguments)

    monkeypatch.setattr(type(owner), method, broken)
    line.models.replace(Rollout(good, canary, 100.0))
    await line.run(*names(5))
    assert {line.result(name).model_version for name in names(5)} == {"7"}
    assert await until(lambda: line.failed) == ["9"]


@pytest.mark.parametrize("role", ["production", "canary"])
async def test_absurdly_large_samples_do_not_trigger_a_rollback(line, good, bad, role):
    """Failures on absurdly large samples do not count against the model.

    Such samples come from bytes misread as floats, and would overflow even a correct model.
    """
    line.models.replace(Rollout(bad) if role == "production" else Rollout(good, bad, 100.0))
    for name in names(12):
        message = sigmf_message(1, message_id=name, body=tone(0, amplitude=1e12))
        await asyncio.wait_for(line.pipeline.run([delivered(message, line.session)], in_flight()), 60)
    errors = {answer.error for answer in line.settler.answered.values()}
    assert (errors, line.failed) == ({"inference_failed" if role == "production" else None}, [])


@pytest.mark.parametrize("previous", ["fails too", "refuses them", "does not exist"])
async def test_production_model_is_not_rolled_back_if_the_previous_version_also_fails(line, bad, folder, previous):
    """Failing jobs never trigger a rollback if the previous model version fails on them too."""
    line.previous = {"fails too": replace(bad), "refuses them": load(folder(), min_samples=100_000)}.get(previous)
    line.models.replace(Rollout(bad))
    await asyncio.wait_for(asyncio.gather(*(line.run(*names(4, start)) for start in range(0, 40, 4))), 60)
    assert [answer.error for answer in line.settler.answered.values()] == ["inference_failed"] * 40
    assert line.failed == []


async def test_out_of_distribution_fixes_of_the_previous_version_are_no_evidence(line, bad, folder):
    """The previous version gives a position for the failed jobs, but flags it: the jobs are bad, not production."""
    statistics = {"names": ["level_db.mean"], "mean": [0.0], "precision": [[1.0]]}
    line.previous = load(folder(), checks=[{"flag": "unfamiliar", "statistics": statistics, "above": 100.0}])
    line.models.replace(Rollout(bad))
    with capture_logs() as logs:
        await asyncio.wait_for(asyncio.gather(*(line.run(*names(4, start)) for start in range(0, 12, 4))), 60)
    assert [entry["reason"] for entry in logs if entry["event"] == "model.not_rolled_back"] == [
        "the previous version, 7, locates 0 of the last 4 failed samples"
    ]
    assert (len(line.settler.answered), line.failed) == (12, [])
    line.models.replace(Rollout(line.previous))
    await line.run("located")
    assert "unfamiliar" in line.result("located").flags


async def test_production_model_answers_a_job_when_the_canary_hangs(line, good, folder):
    """The production model answers a job if the canary model hangs.

    The job waits for the canary's timeout only once, even if it needs several inference runs.
    """
    stuck, release, runs = load(folder(), version="9"), threading.Event(), []

    def hang(*_):
        runs.append(1)
        return release.wait(120)

    stuck.model.session.run = hang
    line.limit(canary_timeout_s=0.5, max_overlap=20)
    line.models.replace(Rollout(good, stuck, 100.0))
    try:
        await line.run_large("large")
        answer = line.settler.answered["large"]
        assert (answer.version, answer.located.fixes, len(runs)) == (good, 20, 1)
    finally:
        release.set()


async def test_job_rejected_by_both_models_gets_the_error_from_the_production_model(line, folder):
    """A job that the production model also rejects does not count as a canary failure."""
    production, canary = load(folder(), min_samples=100_000), load(folder(), min_samples=200_000, version="9")
    line.models.replace(Rollout(production, canary, 100.0))
    await line.run(*names(20))
    await asyncio.sleep(0)
    assert all(line.settler.answered[name].detail.endswith("at least 100000") for name in names(20))
    assert line.failed == []


@pytest.mark.parametrize(("crashes", "answered_by", "failed"), [(0, "9", []), (1, "7", ["9"])])
async def test_job_that_crashed_the_canary_is_run_on_the_production_model(
    line, good, folder, crashes, answered_by, failed
):
    """A job that crashed the worker while on the canary model is rerun on the production model.

    The crash counts against the canary only if the job was running in isolation. A redelivery alone does not count.
    """
    line.models.replace(Rollout(good, load(folder(), version="9"), 100.0))
    line.outcomes.starts["j0"] = crashes
    await line.run("j0", deliveries=3)
    await asyncio.sleep(0)
    assert (line.result("j0").model_version, line.failed) == (answered_by, failed)


async def test_working_canary_answers_its_jobs(line, good, folder):
    """A working canary model answers its own jobs, and they are not rerun on the production model."""
    canary = load(folder(), Shape(position=(45.5, 7.6)), version="9")
    line.models.replace(Rollout(good, canary, 100.0))
    await line.run("j0")
    assert line.result("j0").model_version == "9"
    assert line.metrics.registry.get_sample_value("heimdall_canary_reruns_total") == 0


async def test_canary_failure_is_not_counted_if_the_production_model_also_fails(line, bad, folder):
    """A job on which both the canary and the production model fail does not count against the canary.

    The job gets the same error as it would without a canary.
    """
    other = load(folder(), FAILS, version="9")
    line.models.replace(Rollout(bad, other, 100.0))
    await line.run(*names(7))
    await asyncio.sleep(0)
    assert {job.error for job in line.settler.answered.values()} == {"inference_failed"}
    assert "9" not in line.failed


async def test_input_rejected_by_the_contract_is_not_a_model_failure(line, bad, folder):
    """Recordings that are too short for the production model's contract do not trigger a rollback."""
    strict = load(folder(), min_samples=1_000_000)
    line.models.replace(Rollout(strict, bad, 100.0))
    async with asyncio.timeout(60):
        for batch in range(4):
            await line.run(*names(4, 4 * batch))
    await asyncio.sleep(0)
    assert {job.error for job in line.settler.answered.values()} == {"too_few_samples"}
    assert line.failed == []


async def test_jobs_are_held_while_a_failed_production_version_is_replaced(line, good, bad):
    """The batch that triggers the rollback is recomputed by the next version instead of failing."""
    line.models.replace(Rollout(bad))
    for start in (0, 4):
        await line.run(*names(4, start))
    kept = asyncio.create_task(line.run(*names(4, 8)))
    await until(lambda: line.failed)
    assert not kept.done()
    assert set(line.settler.answered) == set(names(8))
    assert line.failed == ["8"]
    line.models.replace(Rollout(good))
    async with asyncio.timeout(60):
        await kept
    assert {line.result(name).model_version for name in names(4, 8)} == {"7"}
    assert line.settler.released == []


async def test_waiting_for_a_rollback_is_not_counted_as_a_crash(line, good, bad):
    """The attempt count of a suspected poison message does not grow while it waits for a working model."""
    line.models.replace(Rollout(bad))
    for start in (0, 4):
        await line.run(*names(4, start))
    kept = asyncio.create_task(line.run("suspect", deliveries=2))
    await until(lambda: line.failed)
    assert not kept.done()
    assert line.outcomes.starts["suspect"] == 0
    line.models.replace(Rollout(good))
    async with asyncio.timeout(60):
        await kept
    assert line.result("suspect").model_version == "7"
    assert line.outcomes.starts["suspect"] == 1


async def test_cancellation_at_shutdown_is_not_counted_as_a_crash(line, good):
    """Cancelling a job at shutdown does not count as a crash.

    Otherwise a job that outlasts the grace period would be classed as a poison message after a few restarts.
    """
    line.models.replace(Rollout(good))
    for _ in range(4):
        running = asyncio.create_task(line.run("suspect", deliveries=2))
        while not line.outcomes.starts["suspect"]:
            await asyncio.sleep(0)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert line.outcomes.starts["suspect"] == 0
    await line.run("suspect", deliveries=6)
    assert line.result("suspect").model_version == "7"


async def test_held_jobs_are_dropped_when_the_broker_connection_is_lost(line, bad):
    """The worker drops the jobs that it holds when their broker session is lost.

    RabbitMQ requeues these jobs, so keeping them would only block a drain and use memory.
    """
    line.models.replace(Rollout(bad))
    for start in (0, 4):
        await line.run(*names(4, start))
    kept = asyncio.create_task(line.run(*names(4, 8)))
    await until(lambda: line.failed)
    assert not kept.done()
    line.session.lost.set()
    async with asyncio.timeout(60):
        await kept
    assert set(line.settler.answered) == set(names(8))


async def test_jobs_waiting_for_a_rollback_are_not_answered_if_their_connection_is_lost(line, good, bad):
    """Jobs that are waiting for a model rollback are not answered if their AMQP session is lost meanwhile.

    The broker redelivers them in a new session, so answering them would duplicate the replies.
    """
    line.models.replace(Rollout(bad))
    for start in (0, 4):
        await line.run(*names(4, start))
    kept = asyncio.create_task(line.run(*names(4, 8)))
    await until(lambda: line.failed)
    line.session.lost.set()
    line.models.replace(Rollout(good))
    async with asyncio.timeout(60):
        await kept
    assert set(line.settler.answered) == set(names(8))


async def test_stored_outcome_is_returned_without_inference(line, good):
    """The model runs only for unknown jobs, and stored outcomes are sent unchanged."""
    line.models.replace(Rollout(good))
    await line.run("j0", "j1")
    assert line.runs == (1, 2)
    line.outcomes.stored = {name: line.settler.answered.pop(name).body for name in ("j0", "j1")}
    line.session.settled.clear()
    await line.run("j0", "j2")
    assert line.runs == (2, 3)
    assert line.settler.answered["j0"].body == line.outcomes.stored["j0"]
    assert not line.settler.answered["j0"].fresh
    assert line.settler.answered["j2"].fresh
    await line.run("j1")
    assert line.runs == (2, 3)
    assert line.settler.answered["j1"].body == line.outcomes.stored["j1"]


async def test_job_id_already_used_for_different_input_gives_a_conflict_error(line, good):
    """A job whose id was already used for different input fails without running the model."""
    line.models.replace(Rollout(good))
    await line.run("j0")
    line.outcomes.stored = {"j1": line.settler.answered["j0"].body.replace(b"blake3:", b"blake3:0")}
    await line.run("j1")
    assert line.settler.answered["j1"].error == "job_id_conflict"
    assert line.runs == (1, 1)


async def test_jobs_are_requeued_without_inference_when_redis_is_down(line, good):
    """While Redis is down, jobs are requeued without running the model.

    The worker cannot check for stored results, so it might otherwise compute a job twice.
    """
    line.models.replace(Rollout(good))
    line.outcomes.error = Unavailable("away")
    await line.run("j0", "j1")
    assert line.settler.released == ["j0", "j1"]
    assert line.runs[0] in {None, 0.0}


async def test_jobs_that_cannot_be_settled_are_requeued(line, good):
    """The whole batch is requeued if Redis or the broker is unavailable."""
    line.models.replace(Rollout(good))
    line.settler.error = Unavailable("away")
    await line.run("j0", "j1")
    assert line.settler.released == ["j0", "j1"]


async def test_unexpected_exception_fails_only_the_affected_job(line, good):
    """After an unexpected exception the jobs run one by one, and a job that fails again ends as `internal`."""
    line.models.replace(Rollout(good))
    settle, broken = line.settler.settle, []

    async def breaks(jobs, batch):
        if any(job.delivery.job_id == "j1" and job.error is None for job in jobs):
            broken.append(len(jobs))
            raise KeyError("bug")
        return await settle(jobs, batch)

    line.settler.settle = breaks
    await line.run("j0", "j1", "j2")
    assert broken == [3, 1]
    codes = {name: job.error for name, job in line.settler.answered.items()}
    assert codes == {"j0": None, "j1": "internal", "j2": None}


async def test_job_that_waits_for_its_dead_letter_is_not_repeated_with_its_batch(line, good, monkeypatch):
    """It has had its reply. A second attempt would send another, and acknowledge the job before its letter is kept."""
    monkeypatch.setattr("worker.batch.pipeline.encode_answers", bug)
    broker = MemoryBroker()
    broker.dead_refusals = 10**9
    line.settler = settling.Settler(MemoryStore(), counter(), line.settler.policy)
    line.limit()
    line.models.replace(Rollout(good))
    for name, body in {"cut": LOUD[:-3], "sound": LOUD}.items():
        broker.publish(sigmf_message(1, message_id=name, correlation_id=name, reply_to="amq.gen-x", body=body))
    await line.pipeline.run(list(broker.deliver()), in_flight())
    await line.settler.dead_letters.close()
    assert ({name: len(replies) for name, replies in broker.replies.items()}, broker.acked) == (
        {"cut": 1, "sound": 1},
        {},
    )


async def test_swap_affects_only_later_batches(line, good, folder):
    """A batch that is under way is computed by the version that it began with, which is retired only after it."""
    successor, retired, swapped = load(folder(), Shape(position=(10.0, 20.0)), version="9"), [], []
    line.models = Models(retired.append)
    line.limit()
    line.models.replace(Rollout(good))
    look_up = line.outcomes.lookup

    async def swap_meanwhile(job_ids):
        line.models.replace(Rollout(successor))
        swapped.append(list(retired))
        return await look_up(job_ids)

    line.outcomes.lookup = swap_meanwhile
    await line.run("during")
    await line.run("after")
    results = [line.result(name) for name in ("during", "after")]
    assert [(result.model_version, result.position.latitude < 30) for result in results] == [("7", False), ("9", True)]
    assert swapped == [[], [good]]


async def test_a_small_job_overtakes_large_ones(line, good):
    """A small job is answered before large jobs that started earlier."""
    line.limit(max_overlap=100.0)
    line.models.replace(Rollout(good))
    large = [asyncio.create_task(line.run_large(f"large{number}", 100)) for number in range(6)]
    async with asyncio.timeout(60):
        while not (line.runs[0] or 0) > 2:
            await asyncio.sleep(0)
        await line.run("small")
        assert list(line.settler.answered) == ["small"]
        await asyncio.gather(*large)
    assert len(line.settler.answered) == 7


async def test_total_length_of_overlapping_windows_is_limited(line, good):
    """A job's windows may add up to at most four times the length of its recording.

    This keeps a small job from causing unbounded work.
    """
    line.models.replace(Rollout(good))
    await line.run_large("four", 4)
    await line.run_large("five", 5)
    assert line.settler.answered["four"].error is None
    assert line.settler.answered["five"].error == "too_large"
    assert "5.0 times as long" in line.settler.answered["five"].detail


async def test_batch_item_larger_than_the_memory_budget_is_rejected(line, good):
    """A batch item that exceeds the memory budget is rejected with an error that says how much memory it needs.

    An item that only just fits is computed on its own.
    """
    needed = 16 * len(LOUD) // 8 + 2 * good.model.plan.item_bytes(len(LOUD) // 8)
    line.models.replace(Rollout(good))
    line.limit(memory_bytes=needed)
    await line.run("a", "b")
    assert line.runs == (2, 2)
    line.limit(memory_bytes=needed - 1)
    await line.run("c")
    assert line.settler.answered["c"].error == "too_large"
    assert str(needed).encode() in line.settler.answered["c"].body


async def test_batches_wait_for_memory_instead_of_exceeding_the_budget(line, good, monkeypatch):
    """The budget has room for the features of one job, so each batch's run must end before the next one is filled."""
    steps = []

    def noting(name):
        step = getattr(Executor, name)

        async def noted(*arguments):
            await asyncio.sleep(0)
            steps.append(name)
            return await step(*arguments)

        return noted

    for name in ("fill", "infer"):
        monkeypatch.setattr(Executor, name, noting(name))
    line.models.replace(Rollout(good))
    line.limit(memory_bytes=16 * len(LOUD) // 8 + 2 * good.model.plan.item_bytes(len(LOUD) // 8))
    await asyncio.gather(*map(line.run, names(3)))
    assert steps == ["fill", "infer"] * 3


async def test_large_job_is_abandoned_when_the_broker_connection_is_lost(line, good):
    """A large job's remaining inference runs are skipped if its AMQP session is lost.

    The broker will redeliver the job.
    """
    line.limit(max_overlap=100.0)
    line.models.replace(Rollout(good))
    large = asyncio.create_task(line.run_large("large", 100))
    async with asyncio.timeout(60):
        while not line.runs[0]:
            await asyncio.sleep(0)
        line.session.lost.set()
        await large
    assert line.runs[0] < 25
    assert line.settler.released == ["large"]
    assert line.settler.answered == {}


async def test_canary_failure_is_not_counted_if_the_production_model_finds_no_signal(line, bad, folder, monkeypatch):
    """A canary failure counts only if the production model can locate the same job."""

    def silent(*_):
        raise NoCommonSignal("nobody hears")

    deaf = load(folder())
    monkeypatch.setattr(deaf.model.plan, "fill", silent)
    line.models.replace(Rollout(deaf, bad, 100.0))
    for batch in range(4):
        await line.run(*names(4, 4 * batch))
    await asyncio.sleep(0)
    assert {answer.reason for answer in line.settler.answered.values()} == {"no_common_signal"}
    assert line.failed == []


@pytest.mark.parametrize(
    ("published_s", "delivered_s", "said"),
    [
        (-15, 0, r"published 1\d+ s before.* the publisher's clock is behind"),
        (None, 0, "the publisher's clock is behind"),
        (-2, 0, "published after its deadline"),
        (-15, -14, "ms before the job was computed$"),
    ],
)
async def test_error_for_an_expired_job_says_whether_clock_skew_may_be_the_cause(
    line, good, published_s, delivered_s, said
):
    """The error explains why the deadline was missed, and includes the worker's current time."""
    line.models.replace(Rollout(good))
    now = time.time()
    stamp = None if published_s is None else datetime.fromtimestamp(int(now + published_s), UTC)
    job = delivered(sigmf_message(headers={"deadline_ms": int(1000 * (now - 5))}, timestamp=stamp), line.session)
    await line.pipeline.run([replace(job, received=job.received + delivered_s)], in_flight())
    problem = Problem.model_validate_json(line.settler.answered["job-1"].body)
    assert re.search(said, problem.detail)
    assert "clock" in problem.remedy
    assert problem.errors[0].pointer == "deadline_ms"
    assert int(1000 * now) <= problem.errors[0].expected <= 1000 * time.time()


class Cache(dict):
    """An in-memory fake of both cache levels: input digests and model outputs."""

    async def fronts(self, keys):
        """Return the cached entries for those keys that exist."""
        return {key: self[key] for key in keys if key in self}

    rows = fronts

    async def store(self, fronts, rows):
        """Add entries."""
        self.update(fronts | rows)


async def test_arrival_time_jobs_are_batched_and_cached(line, good):
    """Identical or merely reformatted input hits the cache, while different timestamps miss it."""
    line.limit(Cache())
    line.models.replace(Rollout(replace(good, model=load_model(BUILTIN, SessionOptions())[0])))
    layouts = [Layout.random(np.random.default_rng(seed), 4 + seed, 20e3) for seed in range(4)]
    bodies = [layout.arrivals(layout.ground_m()).model_dump_json().encode() for layout in layouts]

    async def run(**named):
        messages = [Message(body, name, "application/json") for name, body in named.items()]
        await line.pipeline.run([delivered(message, line.session) for message in messages], in_flight())
        return [line.result(name) for name in named]

    first = await run(a=bodies[0], b=bodies[1], c=bodies[2])
    assert line.runs == (1, 3)
    second = await run(same=bodies[0], spaced=bodies[1] + b" ", other=bodies[3])
    assert (line.runs, [result.cache_hit for result in second]) == ((2, 4), [True, True, False])
    assert [(fix.position, fix.arrivals) for fix in second[:2]] == [(fix.position, fix.arrivals) for fix in first[:2]]
    assert max(layout.error_m(fix) for layout, fix in zip(layouts, [*first, second[2]], strict=True)) < 1


def bug(*_):
    """Raise `KeyError` to simulate a bug in a pipeline step."""
    raise KeyError("a bug")


async def away(*_):
    """Raise `Unavailable` to simulate a Redis outage."""
    raise Unavailable("Redis did not answer")


@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize(
    "fault",
    [
        "canary",
        "graph",
        "store",
        "heimdall.inference.model.model.Model.item",
        "heimdall.inference.features.tensors.FeaturePlan.fill",
        "heimdall.inference.model.model.Model.run",
        "worker.batch.pipeline.encode_answers",
    ],
)
async def test_pipeline_failure_leaves_no_reference_cycle(line, good, bad, monkeypatch, fault, large):
    """A failure in the pipeline leaves no reference cycle.

    A cycle would keep the whole batch in memory until the next garbage collection.
    """
    canary = replace(bad, record=replace(bad.record, alias="canary"))
    line.models.replace({"canary": Rollout(good, canary, 100.0), "graph": Rollout(bad)}.get(fault, Rollout(good)))
    if fault == "store":
        monkeypatch.setattr(line.settler, "settle", away)
    elif "." in fault:
        monkeypatch.setattr(fault, bug)
    line.outcomes.starts["j0"] = 99  # This job is rejected, so that the batch is settled in two parts.
    with cyclic_garbage() as garbage:
        await (line.run_large("large") if large else line.run(*names(3), deliveries=2))
        await asyncio.sleep(0)  # The loop lets go of the future that woke this task.
    assert len(line.settler.answered) + len(line.settler.released) == (1 if large else 3)
    assert not garbage


async def test_batch_keeps_its_place_in_flight_while_anything_but_the_canarys_run_is_slow(line, good, folder):
    """Here, sending the replies takes several times as long as the canary's run may."""
    settle, batch = line.settler.settle, in_flight()

    async def settle_slowly(*arguments):
        await asyncio.sleep(0.2 if arguments[0][0].version is not good else 0)
        return await settle(*arguments)

    line.settler.settle = settle_slowly
    line.models.replace(Rollout(good, load(folder(), version="9"), 50.0))
    line.pipeline._canary.stage._timed = lambda _, work: work()  # On a busy machine, the run itself could be slow.
    jobs = [delivered(sigmf_message(1, message_id=name), line.session) for name in names(8)]
    await line.pipeline.run(jobs, batch)
    assert (len(line.settler.answered), batch.is_in_flight) == (8, True)


async def test_only_computed_jobs_are_timed_and_count_as_work(line, good, monkeypatch):
    """A rejected job takes no time of the model, and no job does while its reply is sent."""
    runs, batch = [], in_flight()
    monkeypatch.setattr(
        LANE.cost, "observe", lambda run: runs.append((run.jobs, batch.jobs_left, 0 < run.least_each_s < math.inf))
    )
    line.models.replace(Rollout(good))
    messages = [sigmf_message(1, message_id=name) for name in names(2)] + [
        sigmf_message(1, message_id="bad", body=b"x")
    ]
    await line.pipeline.run([delivered(message, line.session) for message in messages], batch)
    assert (runs, batch.jobs_left) == ([(2, 2, True)], 0)


async def test_production_is_answered_while_the_canary_still_computes_jobs_of_the_same_batch(line, good, folder):
    """The batch also gives up its place in flight, so that later batches need not wait either."""
    slow, release, batch = load(folder(), version="9"), threading.Event(), in_flight()
    run = slow.model.session.run
    slow.model.session.run = lambda *arguments: release.wait(120) and run(*arguments)
    line.limit(canary_timeout_s=3600)
    line.models.replace(rollout := Rollout(good, slow, 50.0))
    jobs = [delivered(sigmf_message(1, message_id=name), line.session) for name in names(8)]
    of_production = {name for name in names(8) if rollout.choose(name) is good}
    running = asyncio.create_task(line.pipeline.run(jobs, batch))
    try:
        await until(lambda: not batch.is_in_flight and line.settler.answered.keys() == of_production)
    finally:
        release.set()
    await running
    assert 0 < len(of_production) < len(line.settler.answered) == 8
