"""Count settled jobs in metrics, latency figures and logs."""

import time
from collections.abc import Sequence

import structlog

from heimdall.geo.ellipse import sigma_area_m2
from worker.batch.job import STEPS, Job
from worker.batch.results.messages import is_dead
from worker.batch.results.outcome import Outcome
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)


class JobMetrics:
    """Counts settled jobs.

    Args:
        metrics: of the worker.
        performance: latencies by version.
    """

    def __init__(self, metrics: Metrics, performance: Performance) -> None:
        self._metrics = metrics
        self._performance = performance

    def count(self, jobs: Sequence[Job]) -> None:
        """Count settled jobs."""
        located: dict[str, list[Job]] = {}
        for job in jobs:
            outcome = job.outcome
            assert outcome is not None
            if not outcome.fresh:
                self._metrics.repeats.inc()
            elif outcome.error is not None:
                self._count_failure(job, outcome)
            elif job.version is not None:
                located.setdefault(job.version.label, []).append(job)
        errors = sum(job.outcome is not None and job.outcome.error is not None for job in jobs)
        self._metrics.ended(results=len(jobs) - errors, errors=errors)
        for version, members in located.items():
            self._observe(version, members)

    def _count_failure(self, job: Job, outcome: Outcome) -> None:
        code = outcome.error or ""
        self._metrics.failed(code)
        log.info(
            "job.failed",
            job_id=job.job_id,
            correlation_id=job.message.correlation_id,
            code=code,
            reason=outcome.reason,
        )
        if is_dead(job):
            self._metrics.dead_letters.labels(code).inc()

    def _observe(self, version: str, jobs: Sequence[Job]) -> None:
        now = time.monotonic()
        totals = [now - job.received for job in jobs]
        samples = [sample for job in jobs for sample in job.samples]
        self._metrics.fixed(version, [sigma_area_m2(sample.fix.covariance_m2) for sample in samples if sample.fix])
        self._metrics.flagged(flag for sample in samples for flag in sample.flags)
        steps = zip(*(job.timings.seconds for job in jobs), strict=True)
        self._metrics.located(version, totals, zip(STEPS, steps, strict=True))
        version_log = log.bind(version=version)  # Bound once, because this creates a logger even if nothing is logged.
        for job in jobs:
            version_log.debug("job.located", job_id=job.job_id, correlation_id=job.message.correlation_id)
        located = sum(sample.error is None for sample in samples)
        self._performance.record(version, totals, located)
        self._metrics.samples.labels(version).inc(located)
        self._metrics.up_inferences.inc(located)
