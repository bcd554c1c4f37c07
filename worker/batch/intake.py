"""Accept incoming messages: validate the envelope, fetch any external dataset, and queue the job for batching."""

import math
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from heimdall.infra.rabbitmq.message import Message
from worker.amqp.session import AmqpSession
from worker.batch.plan import BatchPolicy
from worker.batch.scheduling.batcher import MicroBatcher, ProgressTimes
from worker.batch.scheduling.lanes import Batch, Ticket
from worker.jobs.claims import Claims
from worker.jobs.delivery import Delivery, read_delivery
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

RunBatch = Callable[[Sequence[Delivery], Batch[Delivery]], Awaitable[None]]

_SURELY_EXPIRED_S: Final = 0.002
"""The scheduler's deadline is this much later than the job's, so that the pipeline rejects what it has given up."""
_BUSY_S: Final = 2.0
"""Expired jobs show an overload only after so long without a pause. Otherwise a timeout is short, or a clock wrong."""


class Intake:
    """Holds all jobs from delivery until their micro-batch ends.

    Args:
        claims: fetches datasets that are stored outside the message.
        policy: decides when a batch is dispatched.
        run_batch: runs one micro-batch to completion.
        max_body_bytes: maximum size of a message body.
    """

    def __init__(
        self, claims: Claims, policy: BatchPolicy, run_batch: RunBatch, metrics: Metrics, max_body_bytes: int
    ) -> None:
        self._claims = claims
        self._run_batch = run_batch
        self._batcher: MicroBatcher[Delivery] = MicroBatcher(
            policy, self._run, on_crash=lambda error: log.error("batch.crashed", exc_info=error)
        )
        self._metrics = metrics
        self._max_body_bytes = max_body_bytes

    def take(self, session: AmqpSession, message: Message) -> None:
        """Accept a delivered message for processing.

        This method never blocks or raises. An invalid message is queued as a delivery that carries an error.
        """
        delivery = read_delivery(session, message, self._max_body_bytes)
        if message.reply_to and delivery.reply_to is None:  # The publisher cannot be told in any other way.
            log.warning("reply.refused", job_id=delivery.job_id, reply_to=message.reply_to, error=str(delivery.error))
        self._metrics.delivered(redelivered=message.redelivered)
        if message.timestamp is not None:  # Whole seconds, from the publisher's clock.
            self._metrics.waited(max(0.0, time.time() - message.timestamp.timestamp()), urgent=delivery.urgent)
        self._claims.take(delivery, self._queue)

    def progress_at(self, steps: ProgressTimes) -> float:
        """Return the monotonic time of the last progress, for the liveness check.

        Fetching counts only while no batch runs, because it would hide one that hangs.
        """
        batching_at = self._batcher.progress_at(steps)
        return batching_at if self.in_flight else max(batching_at, self._claims.progress_at)

    @property
    def has_callers(self) -> bool:
        """Whether urgent jobs wait or run."""
        return self._batcher.has_callers

    @property
    def waiting(self) -> int:
        """Number of jobs that are ready to run but not yet in a batch."""
        return self._batcher.waiting

    @property
    def in_flight(self) -> int:
        """Number of running micro-batches."""
        return self._batcher.in_flight

    async def run(self) -> None:
        """Run micro-batches until cancelled."""
        await self._batcher.run()

    async def drain(self) -> None:
        """Wait until all accepted jobs have finished. `run` must be active, and no new messages may arrive."""
        await self._claims.drain()  # Jobs move on to the batcher when their dataset is fetched.
        await self._batcher.drain()

    def release(self) -> int:
        """Requeue the jobs that are not yet in a batch, and return how many there were."""
        unstarted = [*self._batcher.withdraw(), *self._claims.withdraw()]
        self._claims.forget(unstarted)
        for job in unstarted:
            self._metrics.released.inc(job.session.release([job.message]))
        return len(unstarted)

    async def cancel(self) -> None:
        """Cancel the running micro-batches. Their jobs stay unacknowledged, so the broker will redeliver them."""
        await self._batcher.cancel()

    def drop_lost(self) -> None:
        """Discard the waiting jobs whose AMQP session has been lost. The broker will redeliver them."""
        self._claims.forget(self._batcher.withdraw(lambda delivery: not delivery.held))

    async def close(self) -> None:
        """Close the stores of external datasets."""
        await self._claims.close()

    def _queue(self, delivery: Delivery) -> None:
        if delivery.fetch_time:
            self._metrics.fetched(delivery.fetch_s)
        self._batcher.put(ticket_of(delivery))

    async def _run(self, deliveries: Sequence[Delivery], batch: Batch[Delivery]) -> None:
        has_expired_jobs = batch.jobs_left < len(deliveries)
        if has_expired_jobs:
            self._count_given_up(batch)
        try:
            await self._run_batch(deliveries, batch)
        finally:
            self._claims.forget(deliveries)

    def _count_given_up(self, batch: Batch[Delivery]) -> None:
        """Count a batch's expired jobs. Only the urgent ones that arrived in time were shed by this worker."""
        expired = [ticket for ticket in batch.tickets if ticket.deadline < batch.started]
        if batch.is_urgent:
            self._metrics.shed.inc(sum(ticket.urgent and ticket.arrival <= ticket.deadline for ticket in expired))
        busy_since = self._batcher.busy_since
        if batch.started > busy_since + _BUSY_S:  # More workers would not have saved jobs that expired in an outage.
            self._metrics.lately_given_up.add(sum(ticket.deadline > busy_since for ticket in expired))


def ticket_of(delivery: Delivery) -> Ticket[Delivery]:
    """Describe a job for the scheduler."""
    now, deadline_ms = time.monotonic(), delivery.headers.deadline_ms
    deadline = math.inf if deadline_ms is None else now + deadline_ms / 1000 - time.time() + _SURELY_EXPIRED_S
    return Ticket(delivery, now, delivery.weight_bytes, delivery.urgent, delivery.suspect, delivery.caller, deadline)
