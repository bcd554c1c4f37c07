"""Run the shadow version on jobs that production has answered, and compare the results.

The shadow has its own thread and runs one batch at a time. Jobs that arrive while it is busy, or under load, are
skipped and counted.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import structlog

from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.model.outputs import Estimate
from worker.batch.compute.plan import ComputeLimits, Run, plan_runs, sound_runs
from worker.batch.compute.threads import Stage
from worker.batch.compute.validate import read_jobs
from worker.batch.job import Job
from worker.batch.results.encode import decode_rows
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)


class Shadow:
    """Runs the shadow version and compares its fixes with production's.

    Args:
        metrics: records the differences.
        limits: limits on one run.
        under_load: whether the worker is too busy for comparisons.
    """

    def __init__(self, metrics: Metrics, limits: ComputeLimits, under_load: Callable[[], bool]) -> None:
        self._metrics = metrics
        self._limits = limits
        self._under_load = under_load
        self._stage = Stage("shadow")
        self._task: asyncio.Task[None] | None = None

    def offer(self, jobs: Sequence[Job], version: ModelVersion) -> None:
        """Offer settled jobs for comparison; returns at once."""
        located = [job for job in jobs if job.error is None and any(sample.fix for sample in job.samples)]
        if not located:
            return
        if self._under_load() or (self._task is not None and not self._task.done()):
            self._metrics.shadow_runs.labels("dropped").inc(sum(len(job.samples) for job in located))
            return
        self._task = asyncio.create_task(self._run(located, version))

    async def close(self) -> None:
        """Cancel the running comparison, and stop the thread."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        self._stage.close()

    async def _run(self, jobs: Sequence[Job], version: ModelVersion) -> None:
        try:
            await self._stage.run(partial(self._compare, jobs, version))
        except Exception as error:
            self._metrics.shadow_runs.labels("failed").inc(sum(len(job.samples) for job in jobs))
            log.warning("shadow.failed", version=version.label, error=repr(error))

    def _compare(self, jobs: Sequence[Job], version: ModelVersion) -> None:
        copies = [job.again() for job in jobs]
        read_jobs(copies, Rollout(version), caching=False)
        samples = [sample for copy in copies for sample in copy.samples]
        for run in plan_runs(samples, self._limits.max_batch_size, self._limits.memory_bytes):
            _compute(run)
        decode_rows(copies)
        for job, copy in zip(jobs, copies, strict=True):
            fixes = {sample.index: sample.fix for sample in copy.samples}  # Empty if the shadow refuses the job.
            for sample in job.samples:
                if sample.fix is not None:
                    self._note(sample.fix, fixes.get(sample.index))

    def _note(self, fix: Estimate, shadow: Estimate | None) -> None:
        metrics = self._metrics
        metrics.shadow_runs.labels("failed" if shadow is None else "compared").inc()
        if shadow is None:
            return
        offset = np.array(
            wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, shadow.latitude_deg, shadow.longitude_deg)
        ).reshape(2)
        metrics.shadow_distance.observe(float(np.hypot(*offset)))
        metrics.shadow_mahalanobis.observe(float(np.sqrt(offset @ np.linalg.solve(fix.covariance_m2, offset))))
        areas = np.sqrt(np.linalg.det(shadow.covariance_m2) / np.linalg.det(fix.covariance_m2))
        metrics.shadow_area.observe(float(areas))


def _compute(run: Run) -> None:
    """Compute one run, and free its tensors before the next one allocates its own."""
    run.allocate()
    run.fill(range(len(run.samples)))
    for sound in sound_runs([run]):
        sound.compute()
    run.tensors = {}
