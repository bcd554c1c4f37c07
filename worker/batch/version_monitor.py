"""Detect faulty model versions and roll them back.

If the production version is faulty, its jobs are held and recomputed by the version that replaces it.
"""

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
    """Raised when the production model is faulty, so its jobs must be held and recomputed by another version."""

    def __init__(self, rollout: Rollout[ModelVersion]) -> None:
        super().__init__(f"version {rollout.primary.label} is at fault")
        self.rollout = rollout


class VersionMonitor:
    """Tracks the inference failures of each model version, and triggers rollbacks.

    Args:
        fail: marks a version as failed and switches to another version.
        evidence: takes the production version and its failed jobs, and describes the evidence that the version is
            faulty. Returns None if there is no evidence.
        shadow: compares the shadow version with production.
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
        self._canary_watches: dict[ModelVersion, CanaryWatch] = {}
        self._production_watches: dict[ModelVersion, ProductionWatch] = {}
        self._failing: dict[ModelVersion, asyncio.Task[None]] = {}

    async def judge_production(self, jobs: Sequence[ComputedJob], rollout: Rollout[ModelVersion]) -> None:
        """Record the production model's failures in a batch, and start a rollback if the model is faulty.

        Raises:
            VersionAtFault: production is at fault; the batch's failures must not be sent.
        """
        version = rollout.primary
        tried = [computed for computed in jobs if computed.job.version is version and not computed.absurd]
        failed = sum([computed.model_failures for computed in tried])
        self._metrics.failures.labels(version.label).inc(failed)
        watch = self._production_watches.setdefault(version, ProductionWatch())
        reason = watch.observe(_count_samples_with_signal(tried), failed)
        if reason is None:
            return
        async with self._checking:  # Batches that fail meanwhile share the finding.
            if watch.evidence is None and self._production_watches.get(version) is watch:
                watch.evidence = await self._evidence(
                    version, [computed for computed in tried if computed.model_failures]
                )
                if watch.evidence is None:
                    self._production_watches.pop(version, None)
        if watch.evidence is not None:
            self.begin_to_fail(version, f"{reason}; {watch.evidence}")
            raise VersionAtFault(rollout)

    def compare(self, jobs: Sequence[ComputedJob], rollout: Rollout[ModelVersion]) -> None:
        """Pass the production model's finished jobs to the shadow model, if any, for a background comparison."""
        if rollout.shadow is not None:
            self._shadow.offer(
                [computed for computed in jobs if computed.job.version is rollout.primary], rollout.shadow
            )

    def judge_canary(
        self, version: ModelVersion, jobs: Sequence[ComputedJob], runner: CanaryRunner | None = None
    ) -> None:
        """Record the canary's failures in a batch. Roll the canary back if it crashed, timed out or fails too often.

        Samples that the production model cannot locate either are not counted.
        """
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
        reason = self._canary_watches.setdefault(version, CanaryWatch()).observe(locatable, len(errors))
        if any(isinstance(error, CrashesWorker) for error in errors):  # Counters reset on a crash, so act at once.
            self.begin_to_fail(version, "it crashed the worker process on a job that production then located")
        elif runner and runner.timeout and runner.timeout in errors:
            self.begin_to_fail(version, f"{runner.timeout.detail} for a job that production then located")
        elif reason is not None and errors:
            last = errors[-1]
            self.begin_to_fail(version, f"{reason}; the last with {last.reason or last.code}: {last.detail}")

    def begin_to_fail(self, version: ModelVersion, reason: str) -> None:
        """Start rolling back a version in the background, unless its rollback is already in progress."""
        if version not in self._failing:
            task = asyncio.ensure_future(self._fail(version, reason))
            self._failing[version] = task
            task.add_done_callback(lambda _: self._failing.pop(version, None))

    def forget(self, version: ModelVersion) -> None:
        """Discard the failure statistics of a retired version."""
        self._canary_watches.pop(version, None)
        self._production_watches.pop(version, None)

    async def close(self) -> None:
        """Cancel any rollbacks in progress, and stop the shadow model's thread."""
        for task in self._failing.values():
            task.cancel()
        await asyncio.gather(*self._failing.values(), return_exceptions=True)
        await self._shadow.close()


def _canary_failures(computed: ComputedJob) -> list[JobError]:
    """Return the canary model's errors on the batch items for which the production model found a fix.

    A "no usable signal" error counts only if the production model also checked for a signal and found one. Some models
    return a position even for pure noise, so without this rule a quiet channel would roll back the better model.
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


def _count_samples_with_signal(jobs: Sequence[ComputedJob]) -> int:
    """Return the number of batch items over which a model's failure rate is computed.

    Items in which the receivers detected no common signal are excluded.
    """
    return sum([not isinstance(result, NoCommonSignal) for job in jobs for result in job.results])
