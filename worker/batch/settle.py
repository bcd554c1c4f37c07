"""Settle finished jobs: store the outcome, publish dead letters, publish replies and events, then acknowledge.

This order gives at-least-once delivery, because a job is acknowledged only after the broker has confirmed its reply.
The one exception is an overdue confirm: `worker.amqp.outbox` then sees the reply through. The reply always contains
the stored outcome, so a redelivered job gets the same outcome again. If the broker refuses one of a job's messages, no
other job is affected. `heimdall.wire.problems` says which errors get a dead letter.
"""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial

import structlog

from heimdall.errors.jobs import QuotaExceeded, TooLarge
from heimdall.wire.problems import QUIET_CHANNEL
from worker.amqp.dead_letters import DeadLetter, DeadLetterSender
from worker.amqp.outbox import Outbox
from worker.amqp.protocol.publishing import Publication
from worker.amqp.session import AmqpSession
from worker.batch.answers import Answer, stored_answer
from worker.batch.counting import JobCounter
from worker.batch.messages import dead_letter, event_publications, is_dead, is_news, reply, too_large_reply
from worker.jobs.delivery import Delivery
from worker.store.outcomes import OutcomeStore
from worker.store.recent import Listed, RecentIndex, index_bytes
from worker.store.shares import Shares, Stored
from worker.telemetry import tracing

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class AnswerPolicy:
    """Settings that control the outcomes and messages produced for finished jobs.

    Attributes:
        instance: name of this worker, for dead letters.
        model_name: the registered model that this worker serves.
        stale_after_s: age above which a result is flagged as stale, seconds.
        max_outcome_bytes: maximum size of the outcome of one job.
    """

    instance: str
    model_name: str
    events_enabled: bool
    stale_after_s: float
    max_outcome_bytes: int = 1 << 20


class Settler:
    """Completes jobs: stores each result or error in Redis, publishes it, and acknowledges the job's message.

    Args:
        counter: is told what becomes of the messages, which may be known only long after `settle` has returned.
        shares: per-publisher quotas on stored results, or None for no quotas.
        recent: the index of recent results, or None for none.
    """

    def __init__(
        self,
        outcomes: OutcomeStore,
        counter: JobCounter,
        policy: AnswerPolicy,
        shares: Shares | None = None,
        recent: RecentIndex | None = None,
    ) -> None:
        self._outcomes = outcomes
        self._counter = counter
        self._shares = shares
        self._recent = recent
        self.policy = policy
        self.outbox = Outbox(counter.metrics.given_up.inc)
        self.dead_letters = DeadLetterSender(counter.metrics.refused_messages.labels("dead_letter").inc)

    async def count_start(self, suspect: Delivery) -> int:
        """Count a processing attempt for a suspected poison message. Return how often it has crashed a worker.

        The counter is kept in Redis, so it survives if this attempt crashes the worker too.
        """
        starts = await self._outcomes.count_suspect(suspect.job_id or "")
        log.warning("job.suspect", job_id=suspect.job_id, starts=starts)
        return starts - 1

    async def forgive_suspects(self, deliveries: Sequence[Delivery]) -> None:
        """Decrement the poison-message attempt counters of interrupted jobs, so that no crash is counted."""
        await self._outcomes.forgive_suspects(_suspect_ids(deliveries))

    async def look_up(self, job_ids: Sequence[str]) -> dict[str, bytes]:
        """Return the results or errors that Redis already holds for these jobs, keyed by job ID.

        Raises:
            Unavailable: Redis does not answer.
        """
        return await self._outcomes.lookup(job_ids)

    async def settle(self, answers: Sequence[Answer], batch_ids: Sequence[str]) -> list[Answer]:
        """Store and publish the jobs' results or errors, then acknowledge the jobs. Return the answers sent.

        Args:
            answers: the answers for some or all jobs of a micro-batch.
            batch_ids: the ids of all jobs of that micro-batch, which dead letters list.

        Raises:
            Unavailable: Redis or the broker does not answer. The caller must release the jobs that are not settled.
        """
        with tracing.stage("store"):
            final, stored = await self._store([self._within_size_and_quota(answer) for answer in answers])
            await self._list(final, stored)
        sessions: dict[AmqpSession, list[Answer]] = {}
        for answer in final:
            sessions.setdefault(answer.delivery.session, []).append(answer)
        for session, session_answers in sessions.items():
            with tracing.stage("reply"):
                refused_letters = await self._publish(session, session_answers, batch_ids)
            self._acknowledge(session, session_answers, refused_letters)
        await self._outcomes.clear_suspects(_suspect_ids([answer.delivery for answer in final]))
        if self._shares is not None:
            await self._shares.fill(stored)
        return final

    def unanswered(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Return the jobs that still need an answer. One that only waits for its dead letter has had it."""
        return [each for each in deliveries if each.open and not self.dead_letters.holds(each.message)]

    async def release(self, deliveries: Sequence[Delivery]) -> None:
        """Return unsettled jobs to the queue."""
        for session in {delivery.session for delivery in deliveries}:
            messages = [delivery.message for delivery in deliveries if delivery.session is session]
            self._counter.count_released(session.release(messages))
        await self.forgive_suspects(deliveries)

    def _within_size_and_quota(self, answer: Answer) -> Answer:
        """Replace a job's answer with an error if it exceeds the size limit or the publisher's storage quota.

        An answer within both limits is returned unchanged.
        """
        if answer.located is None:
            return answer
        size, limit = len(answer.body), self.policy.max_outcome_bytes
        if size > limit:
            detail = (
                f"the result has {size} bytes; the limit is {limit}: ask for a compact answer (the header `answer`), "
                "send fewer windows per job, request fewer confidence levels, or raise HEIMDALL_MAX_OUTCOME_BYTES"
            )
            return answer.replaced_by(TooLarge(detail))
        if self._shares is not None and not self._shares.admits(answer.identity.publisher, size, _index_bytes(answer)):
            detail = f"this publisher's quota in Redis is used up: a result of {size} bytes is refused for now"
            return answer.replaced_by(QuotaExceeded(detail))
        return answer

    async def _store(self, answers: list[Answer]) -> tuple[list[Answer], list[Stored]]:
        """Save newly computed results and errors in Redis.

        If another worker has already saved an outcome for the same job, that outcome replaces this worker's.
        """
        fresh = {index: answer for index, answer in enumerate(answers) if answer.must_be_stored}
        entries = [(answer.delivery.job_id or "", answer.body) for answer in fresh.values()]
        ttls_s = [_life_s(self._shares, answer) for answer in fresh.values()] if self._shares else []
        started = time.perf_counter()
        bodies = await self._outcomes.save(entries, ttls_s)
        self._counter.count_stage("store", time.perf_counter() - started)
        for (index, answer), body in zip(fresh.items(), bodies, strict=True):
            if body != answer.body:
                answers[index] = stored_answer(answer, body, self.policy.model_name)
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
        identities = [answer.identity for answer in answers if not answer.error and is_news(answer)]
        results = [
            Listed(job.job_id, job.publisher, job.session_id, lives_s.get(job.job_id, full_s))
            for job in identities
            if job.job_id
        ]
        if results:
            await self._recent.add(results)

    async def _publish(
        self, session: AmqpSession, answers: Sequence[Answer], batch_ids: Sequence[str]
    ) -> list[DeadLetter]:
        """Publish the dead letters, and then the replies and events. Return the letters that were refused for now."""
        started = time.perf_counter()
        letters = [self._dead_letter(answer, batch_ids) for answer in answers if is_dead(answer)]
        refused_letters = await self.dead_letters.send(session, letters) if letters else []
        replies = await self._replies(session, answers)
        events = (
            [event for answer in answers for event in event_publications(answer)] if self.policy.events_enabled else []
        )
        addressees = [(job.job_id, job.message.correlation_id, job.reply_to) for job, _ in replies]
        count = partial(self._counter.count_undelivered, addressees)
        await self.outbox.send(session, [publication for _, publication in replies] + events, count)
        self._counter.count_stage("reply", time.perf_counter() - started)
        return refused_letters

    def _dead_letter(self, answer: Answer, batch_ids: Sequence[str]) -> DeadLetter:
        letter = dead_letter(answer, batch_ids, self.policy.instance)
        count = partial(self._counter.count_dead_letter, answer.error or "", is_first=answer.fresh)
        return DeadLetter(letter, answer.delivery.message, answer.delivery.session, count)

    async def _replies(self, session: AmqpSession, answers: Sequence[Answer]) -> list[tuple[Delivery, Publication]]:
        """Build the replies. One that the broker would refuse for its size is replaced by an error that says so."""
        asking = [answer for answer in answers if answer.delivery.reply_to is not None]
        limit = await session.size_limit_exceeded_by(max([len(answer.body) for answer in asking], default=0))
        replies = []
        for answer in asking:
            if limit and len(answer.body) > limit:
                self._counter.count_oversized_reply(answer.delivery.job_id, limit)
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


def _is_cheap_failure(answer: Answer) -> bool:
    """Return whether a job has failed in a way that may have saved its computation. A quiet channel saves none."""
    return answer.error is not None and answer.reason not in QUIET_CHANNEL


def _suspect_ids(deliveries: Iterable[Delivery]) -> list[str]:
    return [delivery.job_id for delivery in deliveries if delivery.job_id and delivery.suspect]


def _index_bytes(answer: Answer) -> int:
    job = answer.identity
    return 0 if answer.error else index_bytes(job.job_id or "", job.publisher, job.session_id)


def _life_s(shares: Shares, answer: Answer) -> int:
    has_reply = answer.delivery.reply_to is not None
    return shares.life_s(answer.identity.publisher, has_reply=has_reply, has_dead_letter=is_dead(answer))
