"""Pass finished jobs on to everything that learns from them after they have been answered."""

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog

from heimdall.errors import reason_of
from worker.batch.answers import Answer
from worker.batch.job import Job
from worker.feedback.keeper import Keeper
from worker.feedback.kept import KeptJob
from worker.feedback.receivers.health import ReceiverHealth
from worker.feedback.trial.examiner import Examiner
from worker.feedback.truths import Truths, states_truth, truths_of

log = structlog.get_logger(__name__)

_MAX_WARNINGS: Final = 100
"""Maximum number of publishers for which to log a warning that their ground truth was ignored.

The limit bounds memory use and log size.
"""


@dataclass(frozen=True, slots=True)
class Feedback:
    """Routes newly finished jobs to scoring, the comparison of versions, the receivers' health, and the training data.

    Attributes:
        users: the publishers whose ground truth is trusted.
        keeper: saves jobs for retraining, or None if that is disabled.
    """

    users: Collection[str]
    examiner: Examiner
    receivers: ReceiverHealth
    keeper: Keeper | None
    _warned_about: set[str | None] = field(default_factory=set)

    def offer(self, answers: Sequence[Answer]) -> None:
        """Queue finished jobs for scoring, comparing and saving, without blocking."""
        self.receivers.sampler.offer(answers)
        beacons: list[tuple[Job, Truths]] = []
        others = []
        for answer in answers:
            truths = self._trusted_truths(answer) if answer.fresh and states_truth(answer.delivery) else ()
            located = answer.located
            if truths and answer.job:
                beacons.append((answer.job, truths))
            elif located:
                others.append(located)
            if self.keeper is not None and located:
                _keep(self.keeper, located, truths, answer.body)
        self.examiner.offer_beacons(beacons)
        rollout = self.examiner.models.current
        if rollout is not None and (rollout.canary or rollout.shadow):
            self.examiner.offer(others, rollout)

    async def close(self) -> None:
        """Flush the observations and the jobs that are still waiting to be saved."""
        await self.examiner.trials.catch_up(ahead_s=math.inf)
        if self.keeper:
            await self.keeper.close()

    def _trusted_truths(self, answer: Answer) -> Truths:
        """Return a job's ground truth.

        If the job cannot be scored, count the reason in the metrics and return an empty sequence.
        """
        metrics, publisher = self.examiner.metrics, answer.delivery.publisher
        if publisher is None or publisher not in self.users:
            self._ignore(publisher)
            return ()
        if answer.job is None:  # The job never reached a model, for example because it expired.
            metrics.truth_jobs.labels("no_fix").inc()
            return ()
        if (truths := self._truths(answer.job)) and answer.error is None:
            metrics.beacon_fix.labels(publisher).set_to_current_time()
        return truths

    def _ignore(self, publisher: str | None) -> None:
        self.examiner.metrics.truth_ignored.labels("no_user_id" if publisher is None else "untrusted").inc()
        if publisher not in self._warned_about and len(self._warned_about) < _MAX_WARNINGS:
            self._warned_about.add(publisher)
            remedy = "the job's AMQP property user_id must name one of HEIMDALL_TRUTH_USERS"
            log.warning("truth.ignored", publisher=publisher, remedy=remedy)

    def _truths(self, job: Job) -> Truths:
        try:
            return truths_of(job)
        except ValueError as error:
            self.examiner.metrics.truth_jobs.labels("invalid").inc()
            log.warning("truth.invalid", job_id=job.delivery.job_id, error=reason_of(error)[:500])
            return ()


def _keep(keeper: Keeper, job: Job, truths: Truths, result: bytes) -> None:
    recording = job.spec.recording
    if recording.arrivals is None and (truths or keeper.draws()):
        rate = recording.sample_rate or job.version.model.contract.sample_rate
        recording = recording._replace(sample_rate=rate, capture_time=job.spec.capture_time)
        keeper.offer(KeptJob(recording, truths, result))
