"""Record finished jobs, and what became of their messages, in the metrics, the latency statistics and the log."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress
from operator import not_

import structlog

from heimdall.inference.fixes import LocatedItem
from heimdall.inference.results import STEPS
from heimdall.numerics.geo.ellipse import sigma_area_m2
from worker.amqp.protocol.publishing import Confirm
from worker.batch.answers import Answer
from worker.batch.job import Job
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

Addressee = tuple[str | None, str | None, str | None]
"""Job id, correlation id and reply address: all that is kept of a job while its reply's confirm is overdue."""


@dataclass(frozen=True, slots=True)
class JobCounter:
    """Counts what happens to jobs.

    Attributes:
        performance: records latencies and errors by model version.
    """

    metrics: Metrics
    performance: Performance

    def count_answers(self, answers: Sequence[Answer]) -> None:
        """Count the answers of jobs that have been settled."""
        located: dict[str, list[Job]] = {}
        for answer in answers:
            if job := answer.located:
                located.setdefault(job.version.label, []).append(job)
            elif answer.fresh:
                self._count_failure(answer)
            else:
                self.metrics.repeats.inc()
        errors = sum([answer.error is not None for answer in answers])
        self.metrics.ended(results=len(answers) - errors, errors=errors)
        if refused := sum([answer.delivery.refused_before for answer in answers if answer.fresh]):
            self.metrics.refused(refused)
        self.metrics.flagged([flag for answer in answers for flag in answer.flags])
        for version, jobs in located.items():
            self._count_results(version, jobs)

    def count_stage(self, name: str, seconds: float) -> None:
        """Record how long storing or replying took."""
        self.metrics.stage.labels(name).observe(seconds)

    def count_released(self, jobs: int) -> None:
        """Count jobs that went back to the queue."""
        self.metrics.released.inc(jobs)

    def count_dead_letter(self, code: str, *, is_first: bool) -> None:
        """Count a letter that the dead-letter queue has kept, unless its job may have had one before."""
        self.metrics.dead_letters.labels(code).inc(int(is_first))

    def count_oversized_reply(self, job_id: str | None, limit_bytes: int) -> None:
        """Count a reply that the broker would refuse for its size."""
        self.metrics.refused_messages.labels("reply").inc()
        log.warning("reply.too_large", job_id=job_id, limit_bytes=limit_bytes)

    def count_undelivered(self, addressees: Sequence[Addressee], confirms: Sequence[Confirm | None]) -> None:
        """Count the replies that no queue accepted, and the events that were too large. Their `confirms` follow."""
        if too_large := confirms[len(addressees) :].count(Confirm.TOO_LARGE):
            self.metrics.refused_messages.labels("event").inc(too_large)
            log.warning("event.too_large", events=too_large)
        undelivered = [
            addressee
            for addressee, confirm in zip(addressees, confirms, strict=False)
            if confirm is not Confirm.ACCEPTED
        ]
        if undelivered:  # Log only once: a disconnected client may have thousands of jobs in flight.
            self.metrics.undeliverable.inc(len(undelivered))
            job_id, correlation_id, reply_to = undelivered[0]
            log.warning(
                "reply.undeliverable",
                jobs=len(undelivered),
                job_id=job_id,
                correlation_id=correlation_id,
                reply_to=reply_to,
            )

    def _count_failure(self, answer: Answer) -> None:
        delivery, code = answer.delivery, answer.error or ""
        self.metrics.failed(answer.reason or code)
        attempt = answer.job.canary_attempt if answer.job else None
        # Charge the error to the version that got the job first, so that canary and production compare fairly.
        assigned = attempt.version if attempt else answer.version
        if assigned is not None:
            self.performance.count_jobs(assigned.label, errors=1)
        log.info(
            "job.failed",
            job_id=delivery.job_id,
            correlation_id=delivery.message.correlation_id,
            code=code,
            reason=answer.detail,
        )

    def _count_results(self, version: str, jobs: Sequence[Job]) -> None:
        now, deliveries = time.monotonic(), [job.delivery for job in jobs]
        totals = [now - delivery.received for delivery in deliveries]
        fixes = [result.estimate for job in jobs for result in job.results if isinstance(result, LocatedItem)]
        self.metrics.fixed(version, [sigma_area_m2(fix.covariance_m2) for fix in fixes])
        steps = zip(*[job.times.seconds for job in jobs], strict=True)
        self.metrics.located(version, totals, zip(STEPS, steps, strict=True))
        urgent = [delivery.urgent for delivery in deliveries]
        self.metrics.took(list(compress(totals, urgent)), urgent=True)
        self.metrics.took(list(compress(totals, map(not_, urgent))), urgent=False)
        version_log = log.bind(version=version)  # Bound once, because this creates a logger even if nothing is logged.
        for delivery in deliveries:
            version_log.debug("job.located", job_id=delivery.job_id, correlation_id=delivery.message.correlation_id)
        self.performance.record(version, totals, len(fixes))
        attempts = [job.canary_attempt for job in jobs if job.canary_attempt is not None]
        self.performance.count_jobs(version, located=len(jobs) - len(attempts))
        for attempt in attempts:
            self.performance.count_jobs(attempt.version.label, rescued=1)
        self.metrics.samples.labels(version).inc(len(fixes))
        self.metrics.up_inferences.inc(len(fixes))
