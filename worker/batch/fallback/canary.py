"""Run the canary within a time limit, and judge whether it fails where production does not.

A canary may refuse a job, find no fix, raise, hang or crash the process. In each case the pipeline lets production
answer the job, which keeps the failed attempt as its `canary_attempt`. Whether the canary's fixes are right is judged
in `worker.feedback.trial.trials`, which can roll it back too.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final
from weakref import WeakKeyDictionary

from heimdall.errors.jobs import CrashesWorker, InferenceFailed, JobError, NoCommonSignal, NonFiniteIq
from heimdall.inference.fixes import LocatedItem
from worker.batch.fallback.verdict import CanaryWatch
from worker.batch.job import Job
from worker.batch.threads import Runner, TimeLimitedStage
from worker.rollout.versions import ModelVersion
from worker.telemetry.metrics import Metrics

_PRODUCTION_BATCHES: Final = 16
"""Minimum canary timeout, as a multiple of the time that the production model needs for a full batch.

The prefetch holds four batches, which may all queue for the canary. It may be four times as slow, which gives 16.
"""
_SLOW_FACTOR: Final = 2.0
_SLOW_MARGIN_S: Final = 0.05
"""The canary is slow while one of its runs has taken `_SLOW_FACTOR` times as long as expected, plus this."""
_CLEARLY_FASTER: Final = 0.25
"""Fraction of the canary model's timeout within which the production model must finish a retried job.

A job that times out on the canary is retried on the production model. The timeout counts against the canary only if the
retry is this fast. If both models are slow, the cause may be a long recording or a busy machine.
"""


class CanaryRunner(Runner):
    """Runs the canary model for one micro-batch, in a separate thread so that it cannot block other inference.

    Attributes:
        timeout: the error shared by all items on which the canary timed out, or None if it has not timed out.
    """

    def __init__(self, stage: TimeLimitedStage, production: ModelVersion, timeout_s: float) -> None:
        self.timeout: InferenceFailed | None = None
        self._stage = stage
        self._limit_s = max(timeout_s, _PRODUCTION_BATCHES * production.model.session.full_batch_s)

    async def run[ResultT](self, work: Callable[[], ResultT], *, small: bool = False) -> ResultT:  # noqa: ARG002
        """Run one inference call on the canary's thread. `small` is ignored, because any call may hang.

        Raises:
            InferenceFailed: this call timed out, or an earlier call of the same batch did.
        """
        if self.timeout is None:
            try:
                return await self._stage.run(work, self._limit_s)
            except TimeoutError as error:
                detail = f"{error} (HEIMDALL_CANARY_TIMEOUT_S)"
                self.timeout = self.timeout or InferenceFailed(detail, is_canary_timeout=True)
        raise self.timeout

    def excuses(self, error: JobError, production_s: float) -> bool:
        """Return whether `error` is a timeout that should not count against the canary model.

        A timeout is excused if the production model, which needed `production_s` seconds, was also slow.
        """
        return error is self.timeout and production_s > _CLEARLY_FASTER * self._limit_s


class Canary:
    """What a worker keeps of its canaries from batch to batch: their thread, and their recent failures."""

    def __init__(self, metrics: Metrics, timeout_s: float) -> None:
        self._metrics = metrics
        self._timeout_s = timeout_s
        self.stage = TimeLimitedStage("canary")
        self._watches: WeakKeyDictionary[ModelVersion, CanaryWatch] = WeakKeyDictionary()

    def close(self) -> None:
        """Stop the thread."""
        self.stage.close()

    def runner(self, production: ModelVersion) -> CanaryRunner:
        """Return the runner on which one micro-batch runs the canary."""
        return CanaryRunner(self.stage, production, self._timeout_s)

    async def until_slow(self, expected_s: Callable[[], float]) -> None:
        """Wait until the canary's present ONNX run, of whichever batch, has taken far longer than expected.

        Neither its features nor its wait behind other runs count, so a canary as fast as production is never slow.
        """
        while self.stage.running_s <= _SLOW_FACTOR * expected_s() + _SLOW_MARGIN_S:  # noqa: ASYNC110
            await asyncio.sleep(_SLOW_MARGIN_S / 2)

    def judge(self, version: ModelVersion, jobs: Sequence[Job], runner: CanaryRunner) -> str | None:
        """Count the canary's failures on items that production has located. Return why to roll it back, or None.

        A crash or a timeout is reason enough. Other failures must be frequent.
        """
        handed_over = [job for job in jobs if job.canary_attempt is not None]
        answered = [job for job in jobs if job.version is version]
        errors = [
            error
            for job in handed_over
            if not job.is_absurd
            for error, fix in _rescued(job)
            if counts_as_failure(error, job.version, fix) and not runner.excuses(error, job.times.inference)
        ]
        self._metrics.reruns.inc(len(handed_over))
        self._metrics.failures.labels(version.label).inc(len(errors))
        locatable = sum(job.fixes for job in answered + handed_over)
        reason = self._watches.setdefault(version, CanaryWatch()).observe(locatable, len(errors))
        if any(isinstance(error, CrashesWorker) for error in errors):  # Counters reset on a crash, so act at once.
            return "the canary crashed the worker process on a job that production then located"
        if runner.timeout and runner.timeout in errors:
            return f"{runner.timeout.detail} for a job that production then located"
        if reason is None or not errors:
            return None
        last = errors[-1]
        return f"{reason}; the last error was {last.reason or last.code}: {last.detail}"


def better_attempt(on_canary: Job, on_production: Job) -> Job:
    """Return production's attempt at a job, unless the canary has a partial result to which it adds no fix."""
    return on_production if on_canary.error is not None or _rescued(on_production) else on_canary


def counts_as_failure(error: JobError, production: ModelVersion, fix: LocatedItem) -> bool:
    """Return whether another version's error on a batch item is its fault, given that production found `fix`.

    A "no usable signal" error counts only if the production model also checked for a signal and found one. Some models
    return a position even for pure noise, so without this rule a quiet channel would roll back the better model.
    """
    if not isinstance(error, NoCommonSignal | NonFiniteIq):
        return True
    contract = production.model.contract
    checks_input = any(check.flag == "unfamiliar" for check in contract.checks)
    return (contract.needs_arrivals or checks_input) and "unfamiliar" not in fix.flags


def _rescued(job: Job) -> list[tuple[JobError, LocatedItem]]:
    """Return the canary's error and production's fix for each item of a job on which only the canary failed."""
    if job.canary_attempt is None or job.error is not None:
        return []
    pairs = zip(job.canary_attempt.verdicts, job.results, strict=True)
    return [(error, fix) for error, fix in pairs if isinstance(error, JobError) and not isinstance(fix, JobError)]
