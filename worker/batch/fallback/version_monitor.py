"""Detect faulty model versions and roll them back.

If the production version is faulty, its jobs are held and recomputed by the version that replaces it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from heimdall.errors import HeimdallError
from heimdall.errors.jobs import NoCommonSignal
from worker.batch.fallback.verdict import ProductionWatch
from worker.batch.job import Job
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion
from worker.telemetry.metrics import Metrics


class VersionAtFault(HeimdallError):
    """Raised when the production model is faulty, so its jobs must be held and recomputed by another version."""

    def __init__(self, rollout: Rollout[ModelVersion]) -> None:
        super().__init__(f"version {rollout.primary.label} is at fault")
        self.rollout = rollout


class VersionMonitor:
    """Tracks the inference failures of the production version, and starts the rollback of any version.

    Args:
        roll_back: takes a version out of service, through `worker.rollout.swap.Swapper.fail`.
        evidence: takes the production version and its failed jobs, and describes the evidence that the version is
            faulty. Returns None if there is no evidence.
    """

    def __init__(
        self,
        roll_back: Callable[[ModelVersion, str], Awaitable[None]],
        evidence: Callable[[ModelVersion, Sequence[Job]], Awaitable[str | None]],
        metrics: Metrics,
    ) -> None:
        self._roll_back = roll_back
        self._evidence = evidence
        self._checking = asyncio.Lock()
        self._metrics = metrics
        self._production_watches: dict[ModelVersion, ProductionWatch] = {}
        self._rollbacks: dict[ModelVersion, asyncio.Task[None]] = {}

    async def judge_production(self, jobs: Sequence[Job], rollout: Rollout[ModelVersion]) -> None:
        """Record the production model's failures in a batch, and start a rollback if the model is faulty.

        Raises:
            VersionAtFault: production is at fault; the batch's failures must not be sent.
        """
        version = rollout.primary
        tried = [job for job in jobs if job.version is version and not job.is_absurd]
        failed = sum([job.model_failures for job in tried])
        self._metrics.failures.labels(version.label).inc(failed)
        watch = self._production_watches.setdefault(version, ProductionWatch())
        reason = watch.observe(_count_samples_with_signal(tried), failed)
        if reason is None:
            return
        async with self._checking:  # Batches that fail meanwhile share the finding.
            if watch.evidence is None and self._production_watches.get(version) is watch:
                watch.evidence = await self._evidence(version, [job for job in tried if job.model_failures])
                if watch.evidence is None:
                    self._production_watches.pop(version, None)
        if watch.evidence is not None:
            self.begin_rollback(version, f"{reason}; {watch.evidence}")
            raise VersionAtFault(rollout)

    def begin_rollback(self, version: ModelVersion, reason: str) -> None:
        """Start rolling back a version in the background, unless its rollback is already in progress."""
        if version not in self._rollbacks:
            task = asyncio.ensure_future(self._roll_back(version, reason))
            self._rollbacks[version] = task
            task.add_done_callback(lambda _: self._rollbacks.pop(version, None))

    def forget(self, version: ModelVersion) -> None:
        """Discard the failure statistics of a retired version."""
        self._production_watches.pop(version, None)

    async def close(self) -> None:
        """Cancel any rollbacks in progress."""
        for task in self._rollbacks.values():
            task.cancel()
        await asyncio.gather(*self._rollbacks.values(), return_exceptions=True)


def _count_samples_with_signal(jobs: Sequence[Job]) -> int:
    """Return the number of batch items over which a model's failure rate is computed.

    Items in which the receivers detected no common signal are excluded.
    """
    return sum([not isinstance(result, NoCommonSignal) for job in jobs for result in job.results])
