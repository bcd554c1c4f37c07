"""Hand settled jobs to the parts that score and keep them."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

import structlog

from heimdall.errors import reason_of
from worker.batch.admission import AdmittedJob
from worker.batch.answers import Answer
from worker.feedback.accuracy import Accuracy
from worker.feedback.keeper import Keeper
from worker.feedback.kept import KeptJob
from worker.feedback.truths import Truths, truths_of

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Feedback:
    """Sorts the jobs that were answered with a new result.

    Attributes:
        users: the publishers whose truths count.
        keeper: None if nothing is kept.
    """

    users: Collection[str]
    accuracy: Accuracy
    keeper: Keeper | None

    def offer(self, answers: Sequence[Answer]) -> None:
        """Offer settled jobs; returns at once."""
        for answer in answers if self.users or self.keeper else ():
            if answer.computed is None:
                continue
            job = answer.computed.job
            if truths := self._truths(job):
                self.accuracy.offer(answer.computed, truths)
            recording = job.spec.recording
            if self.keeper and recording.arrivals is None and (truths or self.keeper.draws()):
                rate = recording.sample_rate or job.version.model.contract.sample_rate
                recording = recording._replace(sample_rate=rate, capture_time=job.spec.capture_time)
                self.keeper.offer(KeptJob(recording, truths, answer.outcome.body))

    async def close(self) -> None:
        """Finish writing."""
        if self.keeper:
            await self.keeper.close()

    def _truths(self, job: AdmittedJob) -> Truths:
        try:
            return truths_of(job, self.users)
        except ValueError as error:
            self.accuracy.metrics.truth_jobs.labels("invalid").inc()
            log.warning("truth.invalid", job_id=job.delivery.job_id, error=reason_of(error)[:500])
            return ()
