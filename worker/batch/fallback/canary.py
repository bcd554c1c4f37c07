"""Compute jobs on the canary, or else on production, and roll back a canary that fails where production does not.

A canary may reject a job, find no fix, raise, hang or crash the process. In each case production answers the job, and
the canary's attempt stays attached to it. Whether the canary's fixes are right is judged in `worker.feedback`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final
from weakref import WeakKeyDictionary

from heimdall.errors.jobs import CrashesWorker, InferenceFailed, JobError, NoCommonSignal, NonFiniteIq
from heimdall.inference.fixes import LocatedItem
from worker.batch.admission import AdmissionRules, AdmittedJob, RefusedJob, hand_over
from worker.batch.answers import ComputedJob
from worker.batch.fallback.verdict import CanaryWatch
from worker.batch.threads import Runner, TimeLimitedStage
from worker.rollout.plan import Rollout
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
_TIMEOUT_SETTING: Final = "(HEIMDALL_CANARY_TIMEOUT_S)"

Compute = Callable[[Sequence[AdmittedJob]], Awaitable[list[ComputedJob]]]
"""Computes jobs on the versions that admitted them, and returns them in the same order."""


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
                self.timeout = self.timeout or InferenceFailed(f"{error} {_TIMEOUT_SETTING}")
        raise self.timeout

    def excuses(self, error: JobError, production_s: float) -> bool:
        """Return whether `error` is a timeout that should not count against the canary model.

        A timeout is excused if the production model, which needed `production_s` seconds, was also slow.
        """
        return error is self.timeout and production_s > _CLEARLY_FASTER * self._limit_s


class Canary:
    """What a worker keeps of its canaries from batch to batch: their thread, and their recent failures.

    Args:
        fail: starts to roll back a version, for the given reason.
    """

    def __init__(self, fail: Callable[[ModelVersion, str], None], metrics: Metrics, timeout_s: float) -> None:
        self._fail = fail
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

    def judge(self, version: ModelVersion, jobs: Sequence[ComputedJob], runner: CanaryRunner | None = None) -> None:
        """Record the canary's failures in a batch. Roll the canary back if it crashed, timed out or fails too often.

        Items that the production model cannot locate either are not counted.
        """
        handed_over = [computed for computed in jobs if computed.job.first_attempt is not None]
        answered = [computed for computed in jobs if computed.job.version is version]
        errors = [
            error
            for computed in handed_over
            if not computed.absurd
            for error, fix in _rescued(computed)
            if counts_as_failure(error, computed.job.version, fix)
            and not (runner and runner.excuses(error, computed.job.times.inference))
        ]
        self._metrics.reruns.inc(len(handed_over))
        self._metrics.failures.labels(version.label).inc(len(errors))
        locatable = sum(computed.fixes for computed in answered + handed_over)
        reason = self._watches.setdefault(version, CanaryWatch()).observe(locatable, len(errors))
        if any(isinstance(error, CrashesWorker) for error in errors):  # Counters reset on a crash, so act at once.
            self._fail(version, "the canary crashed the worker process on a job that production then located")
        elif runner and runner.timeout and runner.timeout in errors:
            self._fail(version, f"{runner.timeout.detail} for a job that production then located")
        elif reason is not None and errors:
            last = errors[-1]
            self._fail(version, f"{reason}; the last error was {last.reason or last.code}: {last.detail}")


class CanaryFallback:
    """Hands the jobs of one micro-batch over to production if the canary cannot answer them.

    Attributes:
        version: the canary.
        runner: runs it on a thread of its own.
        earlier_error: the crash or exception that ended the last attempt at a lone job. The canary is then bypassed.
    """

    def __init__(
        self, canary: Canary, rollout: Rollout[ModelVersion], rules: AdmissionRules, earlier_error: JobError | None
    ) -> None:
        assert rollout.canary is not None, "only a batch with a canary needs a fallback"
        self._canary = canary
        self._production = rollout.primary
        self._rules = rules
        self.version = rollout.canary
        self.runner = canary.runner(rollout.primary)
        self.earlier_error = earlier_error

    def hand_over_if_refused(self, job: AdmittedJob | RefusedJob) -> AdmittedJob | RefusedJob:
        """Admit a job to production if the canary has rejected it, or failed on it before. Return others unchanged."""
        if job.version is not self.version:
            return job
        error = self.earlier_error
        if isinstance(job, RefusedJob):
            assert job.parsed is not None, "a version has refused it"
            error, job = job.error, job.parsed
        return job if error is None else self._hand_over(job, [error] * len(job.spec.recording.ranges))

    async def complete(self, jobs: list[ComputedJob], compute: Compute) -> list[ComputedJob]:
        """Repeat on production the jobs on which the canary failed. Return all jobs, repeated or not."""
        handed_over = {
            index: self._hand_over(computed.job, computed.results)
            for index, computed in enumerate(jobs)
            if computed.job.version is self.version and computed.fixes < len(computed.results)
        }
        repeated = iter(await compute([job for job in handed_over.values() if isinstance(job, AdmittedJob)]))
        final = list(jobs)
        for index, job in handed_over.items():
            again = ComputedJob.of_refusal(job) if isinstance(job, RefusedJob) else next(repeated)
            if _rescued(again) or jobs[index].error is not None:  # Otherwise the canary's partial result is no worse.
                final[index] = again
        return final

    def judge(self, jobs: Sequence[ComputedJob]) -> None:
        """Count the canary's failures among completed jobs, and roll it back if they are too many."""
        self._canary.judge(self.version, jobs, self.runner)

    def _hand_over(self, job: AdmittedJob, results: Sequence[LocatedItem | JobError]) -> AdmittedJob | RefusedJob:
        return hand_over(job, results, self._production, self._rules)


def is_timeout(error: JobError) -> bool:
    """Return whether an error says that the canary's time limit has passed."""
    return isinstance(error, InferenceFailed) and error.detail.endswith(_TIMEOUT_SETTING)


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


def _rescued(computed: ComputedJob) -> list[tuple[JobError, LocatedItem]]:
    """Return the canary's error and production's fix for each item of a job on which only the canary failed."""
    if computed.job.first_attempt is None or computed.error is not None:
        return []
    pairs = zip(computed.job.first_attempt.results, computed.results, strict=True)
    return [(error, fix) for error, fix in pairs if isinstance(error, JobError) and not isinstance(fix, JobError)]
