import asyncio
from types import SimpleNamespace

import pytest

from heimdall.errors.jobs import InferenceFailed, NoCommonSignal, NonFiniteIq
from heimdall.wire.job import JobHeaders
from tests.support.graphs import record
from tests.support.waiting import until
from worker.batch.fallback.canary import Canary
from worker.batch.fallback.version_monitor import VersionAtFault, VersionMonitor
from worker.batch.job import Job
from worker.rollout.plan import Rollout
from worker.telemetry.metrics import Metrics


class Version:
    """A fake model version without an ONNX session."""

    def __init__(self, name):
        self.record = record("sha256:0", version=name)
        self.label = name


class Desk:
    """A `VersionMonitor` that records failed versions, and whose rollbacks block until `gate` is set."""

    def __init__(self):
        self.failed = []
        self.gate = asyncio.Event()
        self.metrics = Metrics()
        self.monitor = VersionMonitor(self.fail, self.evidence, self.metrics)
        self.canaries = Canary(self.metrics, 1.0)
        self.rollout = Rollout(Version("1"), Version("2"), 50.0)

    async def fail(self, version, reason):
        """Record the failed version, and block until `gate` is set."""
        self.failed.append((version.label, reason))
        await self.gate.wait()

    async def evidence(self, version, jobs):
        """Return evidence that always confirms the production version as faulty."""
        return f"{len(jobs)} jobs are good"

    def production(self, *errors):
        """Build a batch of jobs that ran on the production model, one job for each given error."""
        return [job(self.rollout.primary, error) for error in errors]

    def canary(self, samples, rescued):
        """Report a canary batch of `samples` jobs. `rescued` of them had to be rerun on the production model."""
        canary = self.rollout.canary
        handed_over = job(self.rollout.primary, canary_attempt=job(canary, bad()))
        self.judge_canary([handed_over] * rescued + [job(canary)] * (samples - rescued))

    def judge_canary(self, jobs):
        """Judge the canary by these jobs, and roll it back if it is faulty, as the pipeline does."""
        canary, punctual = self.rollout.canary, SimpleNamespace(timeout=None, excuses=lambda *_: False)
        if reason := self.canaries.judge(canary, jobs, punctual):
            self.monitor.begin_rollback(canary, reason)

    def failures(self, version):
        """Return the number of failed batch items counted for a model version."""
        return self.metrics.registry.get_sample_value("heimdall_model_failures_total", {"version": version})


@pytest.fixture
async def desk():
    """Create a `VersionMonitor` with fake dependencies."""
    return Desk()


def job(version, result=None, canary_attempt=None):
    """Build a job with one item, and its fix or error."""
    spec = SimpleNamespace(headers=JobHeaders())
    return Job(None, spec, b"", version, results=[result], canary_attempt=canary_attempt)


def bad():
    """Build the error of a failed model."""
    return InferenceFailed("NaN")


async def test_three_failed_batches_roll_back_the_production_version(desk):
    """The third failed batch raises `VersionAtFault` with the current rollout, and a rollback starts."""
    batch = desk.production(*[bad()] * 4)
    await desk.monitor.judge_production(batch, desk.rollout)
    await desk.monitor.judge_production(batch, desk.rollout)
    with pytest.raises(VersionAtFault, match="version 1 is at fault") as fault:
        await desk.monitor.judge_production(batch, desk.rollout)
    assert fault.value.rollout is desk.rollout
    await asyncio.sleep(0)
    assert desk.failed == [("1", "most items of 3 batches in a row failed (12 items); 4 jobs are good")]
    assert desk.failures("1") == 12


async def test_only_one_rollback_runs_at_a_time(desk):
    """No second rollback starts while the first is in progress.

    Batches that fail in the meantime still raise `VersionAtFault`.
    """
    batch = desk.production(*[bad()] * 8)
    for number in range(6):
        if number < 2:
            await desk.monitor.judge_production(batch, desk.rollout)
        else:
            with pytest.raises(VersionAtFault):
                await desk.monitor.judge_production(batch, desk.rollout)
    await asyncio.sleep(0)
    assert len(desk.failed) == 1
    desk.gate.set()
    await until(lambda: not desk.monitor._rollbacks)
    with pytest.raises(VersionAtFault):
        await desk.monitor.judge_production(batch, desk.rollout)
    await asyncio.sleep(0)
    assert len(desk.failed) == 2


async def test_invalid_input_and_canary_errors_are_not_counted_as_production_model_failures(desk):
    """Errors from invalid input or from the canary do not count as failures of the production version."""
    jobs = desk.production(*[NonFiniteIq("NaN")] * 20) + [job(desk.rollout.canary, bad()) for _ in range(20)]
    for _ in range(10):
        await desk.monitor.judge_production(jobs, desk.rollout)
    await desk.monitor.judge_production([], desk.rollout)
    assert desk.failed == []
    assert desk.failures("1") == 0


async def test_a_canary_that_fails_is_rolled_back_once(desk):
    """A failing canary is rolled back only once, without interrupting the current batch.

    A job counts as a canary failure only if the production model could locate it.
    """
    desk.canary(10, 4)
    assert desk.failed == []
    desk.canary(10, 1)
    desk.canary(10, 1)
    await asyncio.sleep(0)
    assert desk.failed == [
        ("2", "5 of its last 20 items failed where production did not; the last error was inference_failed: NaN")
    ]
    assert desk.failures("2") == 6


async def test_failure_history_of_a_retired_version_is_cleared(desk):
    """A version that is deployed again starts without recorded failures."""
    batch = desk.production(*[bad()] * 8)
    desk.canary(4, 4)
    await desk.monitor.judge_production(batch, desk.rollout)
    await desk.monitor.judge_production(batch, desk.rollout)
    desk.rollout = Rollout(desk.rollout.primary, Version("2"), 50.0)  # Loaded again.
    desk.monitor.forget(desk.rollout.primary)
    desk.monitor.forget(Version("9"))
    desk.canary(1, 1)
    await desk.monitor.judge_production(batch, desk.rollout)
    await asyncio.sleep(0)
    assert desk.failed == []


async def test_close_does_not_wait_for_a_rollback(desk):
    """A registry that hangs does not delay the exit."""
    desk.canary(5, 5)
    await asyncio.sleep(0)
    async with asyncio.timeout(60):
        await desk.monitor.close()
    assert len(desk.failed) == 1


async def test_jobs_without_a_signal_do_not_change_the_count_of_consecutive_model_failures(desk):
    """Jobs without a signal neither extend nor reset a model's streak of failures.

    A model that fails on every transmission is therefore detected even if the channel is mostly silent.
    """
    silence = desk.production(*[NoCommonSignal("nobody hears")] * 20)
    for _ in range(2):
        await desk.monitor.judge_production(desk.production(*[bad()] * 4), desk.rollout)
        await desk.monitor.judge_production(silence, desk.rollout)
    assert desk.failures("1") == 8
    with pytest.raises(VersionAtFault):
        await desk.monitor.judge_production(desk.production(*[bad()] * 4) + silence, desk.rollout)


@pytest.mark.parametrize(
    ("needs_arrivals", "checks", "flags", "failures"),
    [
        (True, [], (), 1),
        (True, [], ("unfamiliar",), 0),
        (False, ["unfamiliar"], (), 1),
        (False, ["unfamiliar"], ("unfamiliar",), 0),
        (False, [], (), 0),
    ],
)
async def test_signal_missed_by_canary_counts_as_a_failure_only_if_production_model_rejects_pure_noise(
    desk, needs_arrivals, checks, flags, failures
):
    """A canary that finds no signal is blamed only if the production model can tell a signal from noise.

    If the production model gives a fix even for pure noise, its fix does not show that there was a signal to find.
    """
    production, canary = desk.rollout.versions
    contract = SimpleNamespace(needs_arrivals=needs_arrivals, checks=[SimpleNamespace(flag=flag) for flag in checks])
    production.model = SimpleNamespace(contract=contract)
    handed_over = job(production, SimpleNamespace(flags=flags), canary_attempt=job(canary, NoCommonSignal("noise")))
    desk.judge_canary([handed_over])
    assert desk.failures("2") == failures
