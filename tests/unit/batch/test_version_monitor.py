import asyncio
from types import SimpleNamespace

import pytest

from heimdall.job_errors import InferenceFailed, NoCommonSignal, NonFiniteIq
from tests.support.graphs import record
from tests.support.waiting import until
from worker.batch.admission import CanaryAttempt
from worker.batch.answers import ComputedJob
from worker.batch.plan import ComputeLimits
from worker.batch.shadow import Shadow
from worker.batch.version_monitor import VersionAtFault, VersionMonitor
from worker.rollout.plan import Rollout
from worker.telemetry.metrics import Metrics


class Version:
    """A version without a session."""

    def __init__(self, name):
        self.record = record("sha256:0", version=name)
        self.label = name


class Desk:
    """A monitor with a record of failed versions; rollbacks end on request."""

    def __init__(self):
        self.failed = []
        self.gate = asyncio.Event()
        self.metrics = Metrics()
        shadow = Shadow(self.metrics, ComputeLimits(8), lambda: True)
        self.monitor = VersionMonitor(self.fail, self.evidence, shadow, self.metrics)
        self.rollout = Rollout(Version("1"), Version("2"), 50.0)

    async def fail(self, version, reason):
        """Record the failure, and take some time."""
        self.failed.append((version.label, reason))
        await self.gate.wait()

    async def evidence(self, version, jobs):
        """Always blame production."""
        return f"{len(jobs)} jobs are good"

    def production(self, *errors):
        """Build a batch of production with one sample per error."""
        return [job(self.rollout.primary, error) for error in errors]

    def canary(self, samples, rescued):
        """Report a batch of the canary, of whose samples production had to locate some."""
        canary = self.rollout.canary
        handed_over = job(self.rollout.primary, canary_attempt=CanaryAttempt(canary, [bad()]))
        self.monitor.judge_canary(canary, [handed_over] * rescued + [job(canary)] * (samples - rescued))

    def failures(self, version):
        """Number of failed samples of production."""
        return self.metrics.registry.get_sample_value("heimdall_model_failures_total", {"version": version})


@pytest.fixture
async def desk():
    """Create the monitor of a test."""
    return Desk()


def job(version, error=None, canary_attempt=None):
    """Build a job with one sample."""
    return ComputedJob(SimpleNamespace(version=version, canary_attempt=canary_attempt), [error], error)


def bad():
    """Build the error of a failed model."""
    return InferenceFailed("NaN")


async def test_production_at_fault_keeps_its_jobs(desk):
    """The batch that proves the failure raises an exception with the current roll-out, and a rollback starts."""
    batch = desk.production(*[bad()] * 4)
    await desk.monitor.judge_production(batch, desk.rollout)
    await desk.monitor.judge_production(batch, desk.rollout)
    with pytest.raises(VersionAtFault, match="version 1 is at fault") as fault:
        await desk.monitor.judge_production(batch, desk.rollout)
    assert fault.value.rollout is desk.rollout
    await asyncio.sleep(0)
    assert desk.failed == [("1", "most items of 3 batches in a row failed (12 items); 4 jobs are good")]
    assert desk.failures("1") == 12


async def test_a_rollback_begins_once_and_again_only_when_it_has_ended(desk):
    """Other batches in progress keep their jobs, too, and start no second rollback."""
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
    await until(lambda: not desk.monitor._failing)
    with pytest.raises(VersionAtFault):
        await desk.monitor.judge_production(batch, desk.rollout)
    await asyncio.sleep(0)
    assert len(desk.failed) == 2


async def test_bad_inputs_and_other_versions_do_not_blame_production(desk):
    """Errors caused by the jobs, and jobs of the canary, do not count."""
    jobs = desk.production(*[NonFiniteIq("NaN")] * 20) + [job(desk.rollout.canary, bad()) for _ in range(20)]
    for _ in range(10):
        await desk.monitor.judge_production(jobs, desk.rollout)
    await desk.monitor.judge_production([], desk.rollout)
    assert desk.failed == []
    assert desk.failures("1") == 0


async def test_a_canary_that_fails_is_rolled_back_once(desk):
    """Only samples that production then located count, and the batch continues."""
    desk.canary(10, 4)
    assert desk.failed == []
    desk.canary(10, 1)
    desk.canary(10, 1)
    await asyncio.sleep(0)
    assert desk.failed == [
        ("2", "5 of its last 20 items failed where production did not; the last with inference_failed: NaN")
    ]
    assert desk.failures("2") == 6


async def test_a_version_that_retired_is_forgotten(desk):
    """If the version returns, its record is empty."""
    canary, batch = desk.rollout.canary, desk.production(*[bad()] * 8)
    desk.canary(4, 4)
    await desk.monitor.judge_production(batch, desk.rollout)
    await desk.monitor.judge_production(batch, desk.rollout)
    desk.monitor.forget(canary)
    desk.monitor.forget(desk.rollout.primary)
    desk.monitor.forget(Version("9"))
    desk.canary(1, 1)
    await desk.monitor.judge_production(batch, desk.rollout)
    await asyncio.sleep(0)
    assert desk.failed == []


async def test_the_end_does_not_wait_for_a_rollback(desk):
    """A registry that hangs does not delay the exit."""
    desk.canary(5, 5)
    await asyncio.sleep(0)
    async with asyncio.timeout(60):
        await desk.monitor.close()
    assert len(desk.failed) == 1


async def test_silence_neither_blames_a_version_nor_clears_it(desk):
    """A model that fails on every transmission is at fault, however quiet the channel is between them."""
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
async def test_finding_no_signal_counts_only_if_production_can_tell_noise(
    desk, needs_arrivals, checks, flags, failures
):
    """A production model that locates pure noise is no evidence against the canary."""
    production, canary = desk.rollout.versions
    contract = SimpleNamespace(needs_arrivals=needs_arrivals, checks=[SimpleNamespace(flag=flag) for flag in checks])
    production.model = SimpleNamespace(contract=contract)
    handed_over = job(production, canary_attempt=CanaryAttempt(canary, [NoCommonSignal("noise")]))
    desk.monitor.judge_canary(canary, [ComputedJob(handed_over.job, [SimpleNamespace(flags=flags)], None)])
    assert desk.failures("2") == failures
