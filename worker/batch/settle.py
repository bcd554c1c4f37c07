"""Settle finished jobs: store the outcome, publish dead letters, publish replies and events, then acknowledge.

This order gives at-least-once delivery, because a job is acknowledged only after the broker has its reply (see
`worker.amqp.outbox`). The reply always contains the stored outcome, so a redelivered job gets the same
outcome again. If the broker refuses one of a job's messages, no other job is affected.
"""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import compress
from operator import not_

import structlog

from heimdall.errors.jobs import QuotaExceeded, TooLarge
from heimdall.inference.fixes import LocatedItem
from heimdall.inference.results import STEPS
from heimdall.numerics.geo.ellipse import sigma_area_m2
from heimdall.wire.problems import QUIET_CHANNEL
from worker.amqp.dead_letters import DeadLetter, DeadLetterSender
from worker.amqp.outbox import Outbox
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.amqp.session import AmqpSession
from worker.batch.answers import Answer, ComputedJob, error_answer, stored_answer
from worker.batch.messages import dead_letter, event_publications, is_dead, is_news, reply, too_large_reply
from worker.jobs.delivery import Delivery
from worker.store.outcomes import OutcomeStore
from worker.store.recent import Listed, RecentIndex, index_bytes
from worker.store.shares import Shares, Stored
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

_Addressee = tuple[str | None, str | None, str | None]
"""Job id, correlation id and reply address: all that is kept of a job while its reply's confirm is overdue."""


@dataclass(frozen=True, slots=True)
class AnswerPolicy:
    """Settings that control the outcomes and messages produced for finished jobs.

    Attributes:
        instance: name of this worker, for dead letters.
        stale_after_s: age above which a result is flagged as stale, seconds.
        max_outcome_bytes: maximum size of the outcome of one job.
    """

    instance: str
    events_enabled: bool
    stale_after_s: float
    max_outcome_bytes: int = 1 << 20


class Settler:
    """Completes jobs: stores each result or error in Redis, publishes it, and acknowledges the job's message.

    Args:
        performance: records latencies by model version.
        shares: per-publisher quotas on stored results, or None for no quotas.
        recent: the index of recent results, or None for none.
    """

    def __init__(  # noqa: PLR0913
        self,
        outcomes: OutcomeStore,
        metrics: Metrics,
        performance: Performance,
        policy: AnswerPolicy,
        shares: Shares | None = None,
        *,
        recent: RecentIndex | None = None,
    ) -> None:
        self._outcomes = outcomes
        self._shares = shares
        self._recent = recent
        self._metrics = metrics
        self._performance = performance
        self.policy = policy
        self.outbox = Outbox(metrics.given_up.inc)
        self.dead_letters = DeadLetterSender(metrics.refused_messages.labels("dead_letter").inc)
        self.round_trips_s = 0.0
        """Seconds that the latest answers needed to be stored and sent."""

    async def count_start(self, suspect: Delivery) -> int:
        """Count a processing attempt for a suspected poison message. Return how often it has crashed a worker.

        The counter is kept in Redis, so it survives if this attempt crashes the worker too.
        """
        starts = await self._outcomes.count_suspect(suspect.job_id or "")
        log.warning("job.suspect", job_id=suspect.job_id, starts=starts)
        return starts - 1

    async def clear_suspects(self, deliveries: Sequence[Delivery]) -> None:
        """Decrement the poison-message attempt counters of interrupted jobs, so that no crash is counted."""
        await self._outcomes.forgive_suspects(_suspect_ids(deliveries))

    async def look_up(self, deliveries: Sequence[Delivery]) -> dict[str, bytes]:
        """Return the results or errors that Redis already holds for these jobs, keyed by job ID.

        Raises:
            Unavailable: Redis does not answer.
        """
        return await self._outcomes.lookup([delivery.job_id for delivery in deliveries if delivery.job_id])

    async def settle(self, answers: Sequence[Answer], batch: Sequence[Delivery]) -> list[Answer]:
        """Store and publish the jobs' results or errors, then acknowledge the jobs. Return the answers sent.

        Args:
            answers: the answers for some or all jobs of a micro-batch.
            batch: all jobs of that micro-batch, which are listed in dead letters.

        Raises:
            Unavailable: Redis or the broker does not answer. The caller must release the jobs that are not settled.
        """
        started = time.perf_counter()
        with tracing.stage("store"):
            final, stored = await self._store([self._enforce_size_limits(answer) for answer in answers])
            await self._list(final, stored)
        sessions: dict[AmqpSession, list[Answer]] = {}
        for answer in final:
            sessions.setdefault(answer.delivery.session, []).append(answer)
        for session, session_answers in sessions.items():
            with tracing.stage("reply"):
                refused_letters = await self._publish(session, session_answers, batch)
            self._acknowledge(session, session_answers, refused_letters)
        self.round_trips_s = time.perf_counter() - started
        await self._outcomes.clear_suspects(_suspect_ids([answer.delivery for answer in final]))
        if self._shares is not None:
            await self._shares.fill(stored)
        self._count(final)
        return final

    async def release(self, deliveries: Sequence[Delivery]) -> None:
        """Return unsettled jobs to the queue."""
        for session in {delivery.session for delivery in deliveries}:
            self._metrics.released.inc(
                session.release(delivery.message for delivery in deliveries if delivery.session is session)
            )
        await self.clear_suspects(deliveries)

    def _enforce_size_limits(self, answer: Answer) -> Answer:
        """Replace a job's answer with an error if it exceeds the size limit or the publisher's storage quota.

        An answer within both limits is returned unchanged.
        """
        if answer.computed is None:
            return answer
        size, limit = len(answer.outcome.body), self.policy.max_outcome_bytes
        if size > limit:
            detail = (
                f"the result has {size} bytes; the limit is {limit}: ask for a compact answer (the header `answer`), "
                "send fewer windows per job, request fewer confidence levels, or raise HEIMDALL_MAX_OUTCOME_BYTES"
            )
            return error_answer(answer, TooLarge(detail))
        if self._shares is not None and not self._shares.admits(answer.identity.publisher, size, _index_bytes(answer)):
            detail = f"this publisher's quota in Redis is used up: a result of {size} bytes is refused for now"
            return error_answer(answer, QuotaExceeded(detail))
        return answer

    async def _store(self, answers: list[Answer]) -> tuple[list[Answer], list[Stored]]:
        """Save newly computed results and errors in Redis.

        If another worker has already saved an outcome for the same job, that outcome replaces this worker's.
        """
        fresh = {
            index: answer for index, answer in enumerate(answers) if answer.outcome.fresh and answer.outcome.storable
        }
        entries = [(answer.delivery.job_id or "", answer.outcome.body) for answer in fresh.values()]
        ttls_s = [_life_s(self._shares, answer) for answer in fresh.values()] if self._shares else []
        started = time.perf_counter()
        bodies = await self._outcomes.save(entries, ttls_s)
        self._metrics.stage.labels("store").observe(time.perf_counter() - started)
        for (index, answer), body in zip(fresh.items(), bodies, strict=True):
            if body != answer.outcome.body:
                answers[index] = stored_answer(answer, body)
        return answers, [
            Stored(job_id, answer.identity.publisher, len(body) + _index_bytes(answer), ttl_s)
            for (index, answer), (job_id, body), ttl_s in zip(fresh.items(), entries, ttls_s, strict=False)
            if answers[index] is answer
        ]

    async def _list(self, answers: Sequence[Answer], stored: Sequence[Stored]) -> None:
        """Add results to the index before they are sent, so that whoever has one also finds it listed."""
        if self._recent is None:
            return
        lives_s, full_s = {outcome.job_id: outcome.life_s for outcome in stored}, self._outcomes.ttl_s
        identities = [answer.identity for answer in answers if not answer.outcome.error and is_news(answer)]
        results = [
            Listed(job.job_id, job.publisher, job.session_id, lives_s.get(job.job_id, full_s))
            for job in identities
            if job.job_id
        ]
        if results:
            await self._recent.add(results)

    async def _publish(
        self, session: AmqpSession, answers: Sequence[Answer], batch: Sequence[Delivery]
    ) -> list[DeadLetter]:
        """Publish the dead letters, and then the replies and events. Return the letters that were refused for now."""
        started = time.perf_counter()
        letters = [self._dead_letter(answer, batch) for answer in answers if is_dead(answer)]
        refused_letters = await self.dead_letters.send(session, letters) if letters else []
        replies = await self._replies(session, answers)
        events = (
            [event for answer in answers for event in event_publications(answer)] if self.policy.events_enabled else []
        )
        count = partial(
            self._count_undelivered, [(job.job_id, job.message.correlation_id, job.reply_to) for job, _ in replies]
        )
        await self.outbox.send(session, [publication for _, publication in replies] + events, count)
        self._metrics.stage.labels("reply").observe(time.perf_counter() - started)
        return refused_letters

    def _dead_letter(self, answer: Answer, batch: Sequence[Delivery]) -> DeadLetter:
        delivery, counter = answer.delivery, self._metrics.dead_letters.labels(answer.outcome.error or "")
        count = partial(counter.inc, int(answer.outcome.fresh))  # The letter of a redelivered job may be a second one.
        return DeadLetter(dead_letter(answer, batch, self.policy.instance), delivery.message, delivery.session, count)

    async def _replies(self, session: AmqpSession, answers: Sequence[Answer]) -> list[tuple[Delivery, Publication]]:
        """Build the replies. One that the broker would refuse for its size is replaced by an error that says so."""
        asking = [answer for answer in answers if answer.delivery.reply_to is not None]
        limit = await session.size_limit_exceeded_by(max([len(answer.outcome.body) for answer in asking], default=0))
        replies = []
        for answer in asking:
            if limit and len(answer.outcome.body) > limit:
                self._metrics.refused_messages.labels("reply").inc()
                log.warning("reply.too_large", job_id=answer.delivery.job_id, limit_bytes=limit)
                replies.append((answer.delivery, too_large_reply(answer, limit)))
            else:
                replies.append((answer.delivery, reply(answer)))
        return [(delivery, publication) for delivery, publication in replies if publication is not None]

    def _acknowledge(self, session: AmqpSession, answers: Sequence[Answer], refused: Sequence[DeadLetter]) -> None:
        """Acknowledge answered jobs, except those whose dead letter must first be offered again.

        Cheap failures are acknowledged late, so that a worker that fails every job does not attract them all.
        """
        if refused:
            held = {message.delivery_tag for message in self.dead_letters.retry(refused)}
            answers = [answer for answer in answers if answer.delivery.message.delivery_tag not in held]
        delayed = [answer.delivery.message for answer in answers if _is_cheap_failure(answer)]
        session.ack([answer.delivery.message for answer in answers], delayed)

    def _count_undelivered(self, addressees: Sequence[_Addressee], confirms: Sequence[Confirm | None]) -> None:
        """Count the replies that no queue accepted, and the events that were too large. Their `confirms` follow."""
        if too_large := confirms[len(addressees) :].count(Confirm.TOO_LARGE):
            self._metrics.refused_messages.labels("event").inc(too_large)
            log.warning("event.too_large", events=too_large)
        undelivered = [
            addressee
            for addressee, confirm in zip(addressees, confirms, strict=False)
            if confirm is not Confirm.ACCEPTED
        ]
        if undelivered:  # Log only once: a disconnected client may have thousands of jobs in flight.
            self._metrics.undeliverable.inc(len(undelivered))
            job_id, correlation_id, reply_to = undelivered[0]
            log.warning(
                "reply.undeliverable",
                jobs=len(undelivered),
                job_id=job_id,
                correlation_id=correlation_id,
                reply_to=reply_to,
            )

    def _count(self, answers: Sequence[Answer]) -> None:
        """Record finished jobs in the metrics, latency statistics and logs."""
        located: dict[str, list[ComputedJob]] = {}
        for answer in answers:
            if answer.computed is not None:
                located.setdefault(answer.computed.job.version.label, []).append(answer.computed)
            elif not answer.outcome.fresh:
                self._metrics.repeats.inc()
            else:
                self._count_failure(answer)
        errors = sum([answer.outcome.error is not None for answer in answers])
        self._metrics.ended(results=len(answers) - errors, errors=errors)
        if refused := sum([answer.delivery.refused_before for answer in answers if answer.outcome.fresh]):
            self._metrics.refused(refused)
        self._metrics.flagged([flag for answer in answers for flag in answer.flags])
        for version, jobs in located.items():
            self._count_results(version, jobs)

    def _count_failure(self, answer: Answer) -> None:
        delivery, code = answer.delivery, answer.outcome.error or ""
        self._metrics.failed(answer.outcome.reason or code)
        attempt = answer.failed.job.first_attempt if answer.failed else None
        # Charge the error to the version that got the job first, so that canary and production compare fairly.
        assigned = attempt.version if attempt else answer.version
        if assigned is not None:
            self._performance.count_jobs(assigned.label, errors=1)
        log.info(
            "job.failed",
            job_id=delivery.job_id,
            correlation_id=delivery.message.correlation_id,
            code=code,
            reason=answer.outcome.detail,
        )

    def _count_results(self, version: str, jobs: Sequence[ComputedJob]) -> None:
        now, deliveries = time.monotonic(), [computed.job.delivery for computed in jobs]
        totals = [now - delivery.received for delivery in deliveries]
        fixes = [result.estimate for computed in jobs for result in computed.results if isinstance(result, LocatedItem)]
        self._metrics.fixed(version, [sigma_area_m2(fix.covariance_m2) for fix in fixes])
        steps = zip(*[computed.job.times.seconds for computed in jobs], strict=True)
        self._metrics.located(version, totals, zip(STEPS, steps, strict=True))
        urgent = [delivery.urgent for delivery in deliveries]
        self._metrics.took(list(compress(totals, urgent)), urgent=True)
        self._metrics.took(list(compress(totals, map(not_, urgent))), urgent=False)
        version_log = log.bind(version=version)  # Bound once, because this creates a logger even if nothing is logged.
        for delivery in deliveries:
            version_log.debug("job.located", job_id=delivery.job_id, correlation_id=delivery.message.correlation_id)
        self._performance.record(version, totals, len(fixes))
        attempts = [computed.job.first_attempt for computed in jobs if computed.job.first_attempt is not None]
        self._performance.count_jobs(version, located=len(jobs) - len(attempts))
        for attempt in attempts:
            self._performance.count_jobs(attempt.version.label, rescued=1)
        self._metrics.samples.labels(version).inc(len(fixes))
        self._metrics.up_inferences.inc(len(fixes))


def _is_cheap_failure(answer: Answer) -> bool:
    """Return whether a job has failed in a way that may have saved its computation. A quiet channel saves none."""
    return answer.outcome.error is not None and answer.outcome.reason not in QUIET_CHANNEL


def _suspect_ids(deliveries: Iterable[Delivery]) -> list[str]:
    return [delivery.job_id for delivery in deliveries if delivery.job_id and delivery.suspect]


def _index_bytes(answer: Answer) -> int:
    job = answer.identity
    return 0 if answer.outcome.error else index_bytes(job.job_id or "", job.publisher, job.session_id)


def _life_s(shares: Shares, answer: Answer) -> int:
    has_reply = answer.delivery.reply_to is not None
    return shares.life_s(answer.identity.publisher, has_reply=has_reply, has_dead_letter=is_dead(answer))
