"""Settle jobs in the order that loses none: store → dead letters → replies and events → acknowledgement.

The stored outcome is the one that is sent, and a job is acknowledged only after its reply is confirmed. Each job is
first looked up in the store, so that a redelivered job gets its stored outcome.
"""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import structlog

from heimdall.job_errors import CrashesWorker, JobIdConflict, TooLarge
from worker.amqp.session import AmqpSession
from worker.batch.job import Job
from worker.batch.results.encode import encode_results, error_outcome
from worker.batch.results.messages import dead_letter, event_publications, is_dead, reply
from worker.batch.results.metrics import JobMetrics
from worker.batch.results.outcome import Outcome, stored_outcome
from worker.errors import Unavailable
from worker.store.outcomes import OutcomeStore
from worker.store.shares import Shares, Stored
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

MAX_SOLO_STARTS: Final = 3


@dataclass(frozen=True, slots=True)
class AnswerPolicy:
    """How jobs are answered.

    Attributes:
        instance: name of this worker, for dead letters.
        events_enabled: whether events are published.
        stale_after_s: age above which a result is flagged as stale, seconds.
        max_outcome_bytes: maximum size of the outcome of one job.
    """

    instance: str
    events_enabled: bool
    stale_after_s: float
    max_outcome_bytes: int = 1 << 20


class Settler:
    """Stores outcomes, publishes answers, and acknowledges jobs.

    Args:
        outcomes: the store.
        metrics: counts outcomes.
        performance: latencies by version.
        policy: how jobs are answered.
        shares: limit on stored results per publisher, or None.
    """

    def __init__(
        self,
        outcomes: OutcomeStore,
        metrics: Metrics,
        performance: Performance,
        policy: AnswerPolicy,
        shares: Shares | None = None,
    ) -> None:
        self._outcomes = outcomes
        self._shares = shares
        self._metrics = metrics
        self._tally = JobMetrics(metrics, performance)
        self._policy = policy

    async def count_suspects(self, jobs: Sequence[Job]) -> None:
        """Count the start of each suspect in the store before any work on it, so that a crash leaves a trace."""
        for job in jobs:
            if job.suspect and job.error is None and job.job_id is not None:
                starts = await self._outcomes.count_suspect(job.job_id)
                log.warning("job.suspect", job_id=job.job_id, starts=starts)
                if starts >= MAX_SOLO_STARTS:
                    job.error = CrashesWorker(
                        f"the worker process died {starts - 1} times while it worked on this job alone"
                    )

    async def clear_suspects(self, jobs: Sequence[Job]) -> None:
        """Undo `count_suspects` for jobs that ended without an outcome, but also without a crash."""
        await self._outcomes.forgive_suspects(_suspect_ids(jobs))

    async def look_up(self, jobs: Sequence[Job]) -> dict[str, bytes]:
        """The stored outcomes of jobs, by their ids. The jobs need not have been read.

        Raises:
            Unavailable: Redis does not answer.
        """
        return await self._outcomes.lookup([job.job_id for job in jobs if job.job_id])

    def encode(self, jobs: Sequence[Job]) -> None:
        """Set the outcome of each job; see `encode_results`. Blocking."""
        encode_results(jobs, stale_after_s=self._policy.stale_after_s)

    async def settle(self, jobs: Sequence[Job]) -> None:
        """Store, answer and acknowledge jobs that have an outcome or an error.

        Raises:
            Unavailable: Redis or the broker does not answer. The caller must release the jobs that are not settled.
        """
        if not jobs:
            return
        with tracing.stage("store"):
            stored = await self._store(jobs)
        for session, members in _by_session(jobs).items():
            with tracing.stage("reply"):
                await self._answer(session, members)
            session.ack(job.message for job in members)
        await self._outcomes.clear_suspects(_suspect_ids(jobs))
        if self._shares is not None:
            await self._shares.fill(stored)
        self._tally.count(jobs)

    async def _store(self, jobs: Sequence[Job]) -> list[Stored]:
        for job in jobs:
            job.outcome = self._bounded(job)
        fresh = [(job, job.outcome) for job in jobs if job.outcome and job.outcome.fresh and job.outcome.storable]
        lives = [self._shares.life_s(job.message.user_id) for job, _ in fresh] if self._shares else []
        started = time.perf_counter()
        stored = await self._outcomes.save([(job.job_id or "", outcome.body) for job, outcome in fresh], lives)
        self._metrics.stage.labels("store").observe(time.perf_counter() - started)
        for (job, outcome), body in zip(fresh, stored, strict=True):
            if body != outcome.body:
                take_stored(job, body)
        return [
            Stored(job.job_id or "", job.message.user_id, len(outcome.body), life)
            for (job, outcome), life in zip(fresh, lives, strict=False)
            if job.outcome is outcome
        ]

    def _bounded(self, job: Job) -> Outcome:
        """The job's outcome, or an error if the outcome is too large."""
        if job.outcome is None:
            assert job.error is not None
            return error_outcome(job, job.error)
        size, limit = len(job.outcome.body), self._policy.max_outcome_bytes
        if not job.outcome.fresh:
            return job.outcome
        if size > limit:
            wrong = f"the result has {size} bytes; the limit is {limit}: ask for fewer samples or confidences"
            return error_outcome(job, TooLarge(wrong))
        if self._shares is not None and not self._shares.admits(job.message.user_id, size):
            wrong = f"this publisher's share of the store is full: a result of {size} bytes is refused for now"
            return error_outcome(job, TooLarge(wrong))
        return job.outcome

    async def _answer(self, session: AmqpSession, jobs: Sequence[Job]) -> None:
        started = time.perf_counter()
        letters = [dead_letter(job, self._policy.instance) for job in jobs if is_dead(job)]
        if letters and not all(await session.publish(letters)):
            session.lose("the dead-letter queue is missing or refuses messages")
            raise Unavailable(
                "the dead-letter queue is missing or refuses messages, so the failed job is not acknowledged"
            )
        replies = [(job, publication) for job in jobs if (publication := reply(job)) is not None]
        events = [e for job in jobs for e in event_publications(job)] if self._policy.events_enabled else []
        routed = await session.publish([publication for _, publication in replies] + events)
        lost = [job for (job, _), arrived in zip(replies, routed, strict=False) if not arrived]
        if lost:  # One line for all: a client that leaves may have thousands of jobs under way.
            self._metrics.undeliverable.inc(len(lost))
            first = lost[0]
            log.warning(
                "reply.undeliverable",
                jobs=len(lost),
                job_id=first.job_id,
                correlation_id=first.message.correlation_id,
                reply_to=first.reply_to,
            )
        self._metrics.stage.labels("reply").observe(time.perf_counter() - started)

    async def release(self, jobs: Sequence[Job]) -> None:
        """Return unsettled jobs to the queue."""
        for session, members in _by_session(jobs).items():
            self._metrics.released.inc(session.release(job.message for job in members))
        await self.clear_suspects(jobs)


def take_stored(job: Job, body: bytes) -> None:
    """Use a stored outcome, unless it belongs to a different input."""
    try:
        stored, digest = stored_outcome(body)
    except (ValueError, TypeError, AttributeError):
        conflict = JobIdConflict(
            "the value stored under this job id is not an outcome: another program writes to Redis"
        )
    else:
        if digest == job.input_digest:
            job.outcome = stored
            return
        conflict = JobIdConflict("this job id was already used, with another body, other metadata or by another user")
    job.outcome = error_outcome(job, conflict, storable=False)


def _by_session(jobs: Iterable[Job]) -> dict[AmqpSession, list[Job]]:
    groups: dict[AmqpSession, list[Job]] = {}
    for job in jobs:
        groups.setdefault(job.session, []).append(job)
    return groups


def _suspect_ids(jobs: Iterable[Job]) -> list[str]:
    return [job.job_id for job in jobs if job.job_id and job.suspect]
