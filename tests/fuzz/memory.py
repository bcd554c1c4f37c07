"""In-memory fakes of RabbitMQ and the Redis result store, for use by the worker's components.

Like RabbitMQ, the fake broker tracks unacknowledged messages, and closes the channel on an unknown delivery tag.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from tests.support.incoming_messages import Message
from worker.amqp.protocol.ledger import AckLedger
from worker.amqp.protocol.publishing import Confirm
from worker.amqp.topology import DEAD
from worker.jobs.delivery import read_delivery
from worker.runtime.errors import Unavailable

PREFETCH = 12
MAX_BODY_BYTES = 1_000_000


@dataclass
class Queued:
    """A message in the queue, with its number of deliveries."""

    message: Message
    deliveries: int = 0


@dataclass(eq=False)
class MemorySession:
    """A fake `AmqpSession` that uses the real `AckLedger` with an in-memory broker."""

    broker: MemoryBroker
    number: int
    lost: asyncio.Event = field(default_factory=asyncio.Event)
    ledger: AckLedger = field(default_factory=AckLedger)
    unacked: dict[int, Queued] = field(default_factory=dict)
    tags: int = 0
    prefetch_in_use: int = 10_000

    def holds(self, message):
        """Return whether a message is still unacknowledged."""
        return message.delivery_tag in self.ledger

    async def publish(self, publications):
        """Publish messages and return whether each was accepted, or simulate a lost connection if so configured."""
        await asyncio.sleep(0)
        if self.lost.is_set() or self.broker.confirms_fail:
            self.broker.confirms_fail = False
            self.lose("publishing failed")
            raise Unavailable("publishing failed")
        taken = [self.broker.take(publication) for publication in publications]
        await asyncio.sleep(0)
        return taken

    async def deliver(self, publications, confirms, **_):
        """Publish messages, and fill in their confirms."""
        confirms[:] = [Confirm.ACCEPTED if taken else Confirm.DROPPED for taken in await self.publish(publications)]

    async def confirmed(self, publications):
        """Publish messages, and return their confirms."""
        await self.deliver(publications, confirms := [])
        return confirms

    async def publish_on_new_channel(self, publication):
        """Publish a message again."""
        return all(await self.publish([publication]))

    async def size_limit_exceeded_by(self, _size_bytes):
        """Accept any size."""

    async def flush(self):
        """Return at once: whatever was published has been routed."""

    def ack(self, messages, _failed=()):
        """Acknowledge messages, sending the broker the acks that `AckLedger` computes."""
        for tag, multiple in self.ledger.finish({message.delivery_tag for message in messages}):
            if not self.lost.is_set():
                self.broker.on_ack(self, tag, multiple=multiple)

    def release(self, messages):
        """Requeue those messages that are still unacknowledged, and return how many there were."""
        dropped = [message.delivery_tag for message in messages if self.ledger.drop(message.delivery_tag)]
        for tag in dropped:
            if not self.lost.is_set():
                self.broker.on_nack(self, tag)
        return len(dropped)

    def lose(self, reason):
        """Simulate a lost connection, which requeues all unacknowledged messages."""
        if not self.lost.is_set():
            self.lost.set()
            self.broker.on_lost(self)


class MemoryBroker:
    """An in-memory broker with one job queue. `settled` counts the acks and nacks of each delivery tag."""

    def __init__(self):
        self.queue: deque[Queued] = deque()
        self.session = MemorySession(self, 1)
        self.settled: Counter[tuple[int, int]] = Counter()
        self.delivered: list[tuple[MemorySession, int]] = []
        self.acked: Counter[str] = Counter()
        self.replies: dict[str, list[bytes]] = {}
        self.dead: Counter[str] = Counter()
        self.unknown_tags: list[tuple[int, int]] = []
        self.confirms_fail = False
        self.dead_refusals = 0

    def publish(self, message):
        """Add a job to the queue. Its correlation id must be unique."""
        self.queue.append(Queued(message))

    def deliver(self):
        """Yield as many parsed deliveries as the prefetch limit allows."""
        session = self.session
        while self.queue and len(session.unacked) < PREFETCH:
            queued = self.queue.popleft()
            session.tags += 1
            session.unacked[session.tags] = queued
            session.ledger.deliver(session.tags)
            self.delivered.append((session, session.tags))
            count = {"x-delivery-count": queued.deliveries} if queued.deliveries else {}
            message = replace(
                queued.message,
                delivery_tag=session.tags,
                redelivered=queued.deliveries > 0,
                headers=queued.message.headers | count,
            )
            yield read_delivery(session, message, MAX_BODY_BYTES)

    def take(self, publication):
        """Record a message published by the worker, and return whether its destination accepted it."""
        if publication.exchange == DEAD:
            if self.dead_refusals:
                self.dead_refusals -= 1
                return False
            self.dead[publication.correlation_id] += 1
        elif publication.exchange == "":
            if publication.routing_key == "amq.gen-gone":
                return False
            self.replies.setdefault(publication.correlation_id, []).append(publication.body)
        return True

    def on_ack(self, session, tag, *, multiple):
        """Handle an ack for one delivery tag or, with `multiple`, for all tags up to it."""
        if not self._knows(session, tag):
            return
        for covered in [t for t in session.unacked if t == tag or (multiple and t < tag)]:
            queued = session.unacked.pop(covered)
            self.settled[session.number, covered] += 1
            self.acked[queued.message.correlation_id] += 1

    def on_nack(self, session, tag):
        """Return the message to the head of the queue, and increment its delivery count."""
        if not self._knows(session, tag):
            return
        self.settled[session.number, tag] += 1
        self._requeue(session.unacked.pop(tag))

    def on_lost(self, session):
        """Simulate a reconnect: return messages to the queue in order, and start a new AMQP session."""
        for tag in sorted(session.unacked, reverse=True):
            self._requeue(session.unacked.pop(tag))
        self.session = MemorySession(self, session.number + 1)

    def _knows(self, session, tag):
        """Return whether a delivery tag is known. If it is not, close the channel as RabbitMQ does.

        Unknown tags are recorded rather than raised, because the pipeline would swallow an exception.
        """
        if tag in session.unacked:
            return True
        self.unknown_tags.append((session.number, tag))
        session.lose("unknown delivery tag")
        return False

    def _requeue(self, queued):
        queued.deliveries += 1
        self.queue.appendleft(queued)


class MemoryStore:
    """An in-memory fake of the Redis result store. It can simulate outages, and raises for job ids starting `bug-`."""

    def __init__(self):
        self.outcomes: dict[str, bytes] = {}
        self.suspects: Counter[str] = Counter()
        self.away = 0

    async def lookup(self, job_ids: Sequence[str]) -> dict[str, bytes]:
        """Return the job results or errors stored under these keys."""
        await self._answer()
        return {job_id: self.outcomes[job_id] for job_id in job_ids if job_id in self.outcomes}

    async def save(self, outcomes: Sequence[tuple[str, bytes]], lives_s: Sequence[int] = ()) -> list[bytes]:
        """Store each outcome unless its job already has one, and return the stored outcomes."""
        await self._answer()
        for job_id, body in outcomes:
            if job_id.startswith("bug-") and b'"code"' not in body:
                raise KeyError(job_id)
        return [self.outcomes.setdefault(job_id, body) for job_id, body in outcomes]

    async def count_suspect(self, job_id: str) -> int:
        """Increment and return the attempt count of a suspected poison message."""
        await self._answer()
        self.suspects[job_id] += 1
        return self.suspects[job_id]

    async def clear_suspects(self, job_ids: Sequence[str]) -> None:
        """Delete the poison-message attempt counters of the given jobs."""
        for job_id in job_ids:
            self.suspects.pop(job_id, None)

    async def forgive_suspects(self, job_ids: Sequence[str]) -> None:
        """Decrement the poison-message attempt counters of the given jobs."""
        self.suspects.subtract(job_ids)

    async def _answer(self) -> None:
        await asyncio.sleep(0)
        if self.away > 0:
            self.away -= 1
            raise Unavailable("the store is away")
