"""Run the shadow model on jobs that the production model has already answered, and compare the results.

The shadow model has its own thread and runs one batch at a time. Jobs are skipped, and counted as such, while that
thread is busy or the worker is under load.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import structlog

from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.job_errors import InferenceFailed, JobError
from heimdall.locating.fixes import LocatedSample, RawOutput
from heimdall.locating.runs import Run, Sample
from heimdall.model.outputs import Estimate
from worker.batch.admission import AdmissionRules, AdmittedJob, readmit
from worker.batch.answers import ComputedJob, read_outputs
from worker.batch.plan import ComputeLimits, PlannedRun, plan
from worker.batch.threads import TimeLimitedStage
from worker.rollout.versions import ModelVersion
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)


class Shadow:
    """Runs the shadow model, and compares its fixes with the production model's fixes.

    Args:
        under_load: whether the worker is too busy for comparisons.
    """

    def __init__(self, metrics: Metrics, limits: ComputeLimits, under_load: Callable[[], bool]) -> None:
        self._metrics = metrics
        self._limits = limits
        self._under_load = under_load
        self._stage = TimeLimitedStage("shadow")
        self._task: asyncio.Task[None] | None = None

    def offer(self, jobs: Sequence[ComputedJob], version: ModelVersion) -> None:
        """Start rerunning finished jobs on the shadow model in the background, to compare the fixes.

        The jobs are skipped if the shadow model or the worker is busy.
        """
        located = [job for job in jobs if any(isinstance(result, LocatedSample) for result in job.results)]
        if not located:
            return
        if self._under_load() or (self._task is not None and not self._task.done()):
            self._metrics.shadow_runs.labels("dropped").inc(sum(len(job.results) for job in located))
            return
        self._task = asyncio.create_task(self._run(located, version))

    async def close(self) -> None:
        """Cancel the running comparison, and stop the thread."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        self._stage.close()

    async def _run(self, jobs: Sequence[ComputedJob], version: ModelVersion) -> None:
        try:
            await self._stage.run(partial(self._compare, jobs, version))
        except Exception as error:
            self._metrics.shadow_runs.labels("failed").inc(sum(len(job.results) for job in jobs))
            log.warning("shadow.failed", version=version.label, error=repr(error))

    def _compare(self, jobs: Sequence[ComputedJob], version: ModelVersion) -> None:
        for job, shadows in zip(jobs, locate_again(jobs, version, self._limits), strict=True):
            for result, shadow in zip(job.results, shadows, strict=True):
                if isinstance(result, LocatedSample):
                    self._record_comparison(
                        result.estimate, shadow.estimate if isinstance(shadow, LocatedSample) else None
                    )

    def _record_comparison(self, fix: Estimate, shadow: Estimate | None) -> None:
        metrics = self._metrics
        metrics.shadow_runs.labels("failed" if shadow is None else "compared").inc()
        if shadow is None:
            return
        offset = np.array(
            wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, shadow.latitude_deg, shadow.longitude_deg)
        ).reshape(2)
        metrics.shadow_distance.observe(float(np.hypot(*offset)))
        metrics.shadow_mahalanobis.observe(float(np.sqrt(offset @ np.linalg.solve(fix.covariance_m2, offset))))
        area_ratio = np.sqrt(np.linalg.det(shadow.covariance_m2) / np.linalg.det(fix.covariance_m2))
        metrics.shadow_area.observe(float(area_ratio))


def locate_again(
    jobs: Sequence[ComputedJob], version: ModelVersion, limits: ComputeLimits
) -> list[Sequence[LocatedSample | JobError]]:
    """Recompute jobs with another model version, bypassing the cache, and return each job's results.

    The call blocks. It raises `RuntimeError` if inference fails.
    """
    readmitted = [readmit(original.job, version, AdmissionRules(max_overlap=limits.max_overlap)) for original in jobs]
    admitted = [job for job in readmitted if isinstance(job, AdmittedJob)]
    outputs: dict[Sample, RawOutput | Exception] = {}
    for group in plan(admitted, (), limits):
        outputs.update(group.oversized)
        for planned in group.runs:
            outputs.update(_compute(planned))
    computed = iter(read_outputs(admitted, outputs))
    return [
        next(computed).results if isinstance(job, AdmittedJob) else [job.error] * len(original.results)
        for original, job in zip(jobs, readmitted, strict=True)
    ]


def locate_each(
    jobs: Sequence[ComputedJob], version: ModelVersion, limits: ComputeLimits
) -> list[Sequence[LocatedSample | JobError]]:
    """Recompute jobs with another model version, and isolate inference failures.

    Unlike `locate_again`, this retries a failed batch job by job, so that one bad job does not fail the rest.
    """
    try:
        return locate_again(jobs, version, limits)
    except (RuntimeError, ValueError) as error:
        if len(jobs) == 1:
            return [[InferenceFailed(str(error))] * len(jobs[0].results)]
        return [results for job in jobs for results in locate_each([job], version, limits)]


def _compute(planned: PlannedRun) -> dict[Sample, RawOutput | Exception]:
    run = Run.allocate(planned.version.model, planned.samples)
    run.fill(range(len(run.samples)))
    filled = run.without_errors()
    return {**run.errors, **dict(zip(filled.samples, filled.compute() if filled.samples else (), strict=True))}
