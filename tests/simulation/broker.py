"""A model of RabbitMQ's quorum queue, and the connections through which a real `AmqpSession` uses it."""

import asyncio
import itertools
import json
import math
from collections import deque
from dataclasses import dataclass, field
from types import SimpleNamespace

from pamqp import commands, frame
from pamqp.header import ContentHeader

from tests.simulation.virtual_time import EPOCH_S
from tests.support.graphs import metadata
from worker.amqp.protocol.publishing import Confirm
from worker.amqp.session import AmqpSession

ROUND_TRIP_S = 0.002
_SIGMF = json.dumps(metadata())
_FRAME_HEADER = 7


@dataclass(eq=False)
class Job:
    """A job, and what has become of it.

    Attributes:
        cost: its computation, as a multiple of an ordinary job's.
        cached_body: a body that other jobs have too, or None.
        replies: the time of each reply, and whether it was a result.
    """

    caller: str
    sent: float
    timeout: float = math.inf
    urgent: bool = True
    cost: float = 1.0
    cached_body: bytes | None = None
    worker: Session | None = None
    delivered: float = math.inf
    replies: list = field(default_factory=list)
    acks: int = 0
    answered: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def waited(self):
        """Seconds until its result, or infinity if none came in time."""
        at, is_result = self.replies[0]
        return at - self.sent if is_result and at <= self.sent + self.timeout else math.inf


@dataclass(eq=False)
class _Consumer:
    session: Session
    priority: int
    room: int


class Broker:
    """Gives each job to the consumer of the highest priority that has room. Equal ones take turns."""

    def __init__(self, body):
        self.jobs, self.consumers = [], []
        self._body, self._queues = body, {True: deque(), False: deque()}

    def publish(self, job):
        """Queue a job. Urgent ones go first, as on RabbitMQ 4.3."""
        self.jobs.append(job)
        self._queues[job.urgent].append(len(self.jobs) - 1)
        self.dispatch()

    def dispatch(self):
        """Deliver as many jobs as there is room for."""
        while (queue := self._queues[True] or self._queues[False]) and (free := [c for c in self.consumers if c.room]):
            consumer = max(free, key=lambda consumer: consumer.priority)
            self.consumers.remove(consumer)
            self.consumers.append(consumer)
            consumer.room -= 1
            number = queue.popleft()
            consumer.session.receive(number, consumer, self.jobs[number].cached_body or self._body)


class Session(AmqpSession):
    """A worker's real session, whose connections end at the model.

    Attributes:
        clock_ahead_s: by how much the worker's clock is ahead of the callers'.
        confirm_s: returns how long the confirm of the next replies takes.
    """

    def __init__(self, broker, prefetch_count):
        reader = SimpleNamespace(intercept=self._intercept, began_at=0.0, body_bytes=0)
        writer = SimpleNamespace(write=self._write, is_closing=bool)
        super().__init__(SimpleNamespace(reader=reader, writer=writer), None, None, None, confirm_timeout=60.0)
        self._jobs = SimpleNamespace(set_qos=self._set_qos)
        self._inbox = SimpleNamespace(number=1, is_closed=False, basic_consume=self._basic_consume)
        self._topology, self._prefetch_count = SimpleNamespace(queue="jobs"), prefetch_count
        self._broker, self._tags, self._unacked, self._qos = broker, itertools.count(1), {}, 0
        self.clock_ahead_s, self.confirm_s = 0.0, lambda: ROUND_TRIP_S

    def receive(self, number, consumer, body):
        """Send a job to the worker."""
        loop, job, tag = asyncio.get_running_loop(), self._broker.jobs[number], next(self._tags)
        job.worker, job.delivered = self, loop.time()
        self._unacked[tag] = job, consumer
        headers = {"sigmf": _SIGMF, "cache_enabled": job.cached_body is not None}
        if job.timeout < math.inf:
            headers["deadline_ms"] = round(1000 * (EPOCH_S + job.sent + job.timeout - self.clock_ahead_s))
        properties = commands.Basic.Properties(
            content_type="application/octet-stream",
            headers=headers,
            message_id=str(number),
            correlation_id=str(number),
            reply_to=f"heimdall.reply.user.{job.caller}",
            user_id="user",
            priority=9 if job.urgent else 0,
        )
        frames = commands.Basic.Deliver("", tag, False, "", "localize"), ContentHeader(0, len(body), properties)
        loop.call_soon(self._on_delivery, *(frame.marshal(part, 1)[_FRAME_HEADER:-1] for part in frames), body)

    async def deliver(self, publications, confirms, **_):
        """Take the worker's replies."""
        await asyncio.sleep(self.confirm_s())
        for index, publication in enumerate(publications):
            confirms[index] = Confirm.ACCEPTED
            if not publication.exchange and publication.correlation_id:
                job = self._broker.jobs[int(publication.correlation_id)]
                job.replies.append((asyncio.get_running_loop().time(), "problem" not in publication.content_type))
                job.answered.set()

    async def flush(self, _probed):
        """Keep the batch waiting, as a reply does that waits for a probe."""
        await asyncio.sleep(self.confirm_s())

    def _intercept(self, _channel, _methods, on_delivery):
        self._on_delivery = on_delivery

    async def _set_qos(self, prefetch_count, **_):
        self._qos = prefetch_count

    async def _basic_consume(self, *_, arguments, **__):
        self._broker.consumers.append(_Consumer(self, (arguments or {}).get("x-priority", 0), self._qos))

    def _write(self, data):
        while data:
            size, _, ack = frame.unmarshal(data)
            assert isinstance(ack, commands.Basic.Ack), "no job has a reason to return to the queue"
            earlier = [tag for tag in self._unacked if ack.multiple and tag < ack.delivery_tag]
            for tag in [*earlier, ack.delivery_tag]:
                job, consumer = self._unacked.pop(tag)
                job.acks += 1
                consumer.room += 1
            data = data[size:]
        asyncio.get_running_loop().call_later(ROUND_TRIP_S, self._broker.dispatch)
