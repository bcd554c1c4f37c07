"""Detect faulty model versions: a failing canary is rolled back; if production fails, its jobs are kept."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from heimdall.errors import HeimdallError
from heimdall.job_errors import CrashesWorker, JobError, NoCommonSignal, NonFiniteIq
from heimdall.locating.fixes import LocatedSample
from worker.batch.answers import ComputedJob
from worker.batch.canary_timeout import CanaryRunner
from worker.batch.shadow import Shadow
from worker.rollout.plan import Rollout
from worker.rollout.verdict import CanaryWatch, ProductionWatch
from worker.rollout.versions import ModelVersion
from worker.telemetry.metrics import Metrics


class VersionAtFault(HeimdallError):
    """Production is at fault, not the jobs. They are kept, and computed again when another version serves."""

    def __init__(self, rollout: Rollout[ModelVersion]) -> None:
        super().__init__(f"version {rollout.primary.label} is at fault")
        self.rollout = rollout


class VersionMonitor:
    """Judges versions by the failures of their samples.

    Args:
        fail: marks a version as failed and lets another one serve.
        evidence: given production and jobs on which it failed, says what shows that it is at fault, or gives None.
        shadow: compares a version that does not answer jobs.
    """

    def __init__(
        self,
        fail: Callable[[ModelVersion, str], Awaitable[None]],
        evidence: Callable[[ModelVersion, Sequence[ComputedJob]], Awaitable[str | None]],
        shadow: Shadow,
        metrics: Metrics,
    ) -> None:
        self._fail = fail
        self._evidence = evidence
        self._checking = asyncio.Lock()
        self._shadow = shadow
        self._metrics = metrics
        self._trials: dict[ModelVersion, CanaryWatch] = {}
        self._watches: dict[ModelVersion, ProductionWatch] = {}
        self._failing: dict[ModelVersion, asyncio.Task[None]] = {}

    async def judge_production(self, jobs: Sequence[ComputedJob], rollout: Rollout[ModelVersion]) -> None:
        """Record the results of a batch on production.

        Raises:
            VersionAtFault: production is at fault; the batch's failures must not be sent.
        """
        version = rollout.primary
        tried = [computed for computed in jobs if computed.job.version is version and not computed.absurd]
        failed = sum([computed.model_failures for computed in tried])
        self._metrics.failures.labels(version.label).inc(failed)
        watch = self._watches.setdefault(version, ProductionWatch())
        reason = watch.observe(_samples(tried), failed)
        if reason is None:
            return
        async with self._checking:  # Batches that fail meanwhile share the finding.
            if watch.evidence is None and self._watches.get(version) is watch:
                watch.evidence = await self._evidence(
                    version, [computed for computed in tried if computed.model_failures]
                )
                if watch.evidence is None:
                    self._watches.pop(version, None)
        if watch.evidence is not None:
            self.begin_to_fail(version, f"{reason}; {watch.evidence}")
            raise VersionAtFault(rollout)

    def compare(self, jobs: Sequence[ComputedJob], rollout: Rollout[ModelVersion]) -> None:
        """Offer jobs that production answered to the shadow, if there is one. Returns at once."""
        if rollout.shadow is not None:
            self._shadow.offer([one for one in jobs if one.job.version is rollout.primary], rollout.shadow)

    def judge_canary(
        self, version: ModelVersion, jobs: Sequence[ComputedJob], runner: CanaryRunner | None = None
    ) -> None:
        """Record how the canary did on its share of a batch. Samples that neither version locates do not count."""
        handed_over = [computed for computed in jobs if computed.job.canary_attempt is not None]
        answered = [computed for computed in jobs if computed.job.version is version]
        errors = [
            error
            for computed in handed_over
            if not computed.absurd
            for error in _canary_failures(computed)
            if not (runner and runner.excuses(error, computed.job.times.inference))
        ]
        self._metrics.reruns.inc(len(handed_over))
        self._metrics.failures.labels(version.label).inc(len(errors))
        locatable = sum(computed.fixes for computed in answered + handed_over)
        reason = self._trials.setdefault(version, CanaryWatch()).observe(locatable, len(errors))
        if any(isinstance(error, CrashesWorker) for error in errors):  # No count survives a crash, so one is enough.
            self.begin_to_fail(version, "it crashed the worker process on a job that production then located")
        elif runner and runner.timeout and runner.timeout in errors:
            self.begin_to_fail(version, f"{runner.timeout.detail} for a job that production then located")
        elif reason is not None and errors:
            last = errors[-1]
            self.begin_to_fail(version, f"{reason}; the last with {last.reason or last.code}: {last.detail}")

    def begin_to_fail(self, version: ModelVersion, reason: str) -> None:
        """Roll a version back; returns at once."""
        if version not in self._failing:
            task = asyncio.ensure_future(self._fail(version, reason))
            self._failing[version] = task
            task.add_done_callback(lambda _: self._failing.pop(version, None))

    def forget(self, version: ModelVersion) -> None:
        """Forget a retired version."""
        self._trials.pop(version, None)
        self._watches.pop(version, None)

    async def close(self) -> None:
        """Cancel running rollbacks, and close the shadow."""
        for task in self._failing.values():
            task.cancel()
        await asyncio.gather(*self._failing.values(), return_exceptions=True)
        await self._shadow.close()


def _canary_failures(computed: ComputedJob) -> list[JobError]:
    """The canary's errors on the samples that production has located.

    Some models give a position for pure noise or garbage. So a canary that blames the samples is only wrong if
    production could have noticed that, and did not. Otherwise a quiet channel would roll back the better model.
    """
    return [
        error
        for error, fix in computed.rescued
        if not isinstance(error, NoCommonSignal | NonFiniteIq) or _confirms_signal(computed.job.version, fix)
    ]


def _confirms_signal(version: ModelVersion, fix: LocatedSample) -> bool:
    contract = version.model.contract
    checks_input = any(check.flag == "unfamiliar" for check in contract.checks)
    return (contract.needs_arrivals or checks_input) and "unfamiliar" not in fix.flags


def _samples(jobs: Sequence[ComputedJob]) -> int:
    """The number of samples that say something about a version. Silence does not."""
    return sum([not isinstance(result, NoCommonSignal) for one in jobs for result in one.results])
