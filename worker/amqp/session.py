"""A session with the broker, made of one connection that consumes jobs and one that publishes.

Two connections are needed because the broker blocks publishing connections during a resource alarm. If either is lost,
the session ends. A lost session needs no recovery: the broker redelivers the unacknowledged messages, and the worker
finds any outcome that it has already computed in Redis.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Final
from uuid import uuid4

import aiormq.abc
import aiormq.exceptions
import structlog
from aio_pika.abc import AbstractChannel, AbstractConnection

from heimdall.infra.rabbitmq.connect import is_interruption, is_lost
from heimdall.infra.rabbitmq.deliveries import intercepted
from heimdall.infra.rabbitmq.frames import DELIVER, ack_frame, requeue_frame
from heimdall.infra.rabbitmq.message import Message, read_delivery_frames
from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.infra.tasks import first_of, shield
from worker.amqp.connect import STEP_TIMEOUT_S, connect, unavailable
from worker.amqp.direct_reply import ReplyNodes
from worker.amqp.flow import Flow
from worker.amqp.housekeeping import Housekeeper
from worker.amqp.prefetch import ERROR_PENALTY_S, MOST_CONSUMERS, Tier, consumer_limit_in, penalised_slots, tiers
from worker.amqp.protocol.ledger import AckLedger
from worker.amqp.protocol.publishing import Confirm, Publication, Publisher
from worker.amqp.size_limit import USUAL_BYTES, SizeLimit
from worker.amqp.spare_channels import NackRetry, Overflow, on_new_channel
from worker.amqp.topology import NO_QUEUE, Topology, prove_may_publish
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)


_NO_REASON: Final = "INTERNAL_ERROR"
"""The whole text with which the broker closes a connection if a channel crashes, as it does on a message that it cannot
convert. Other errors of the code 541, such as a timeout within the cluster, come with an explanation."""
_MARKER: Final = Publication("", NO_QUEUE, b"", "application/octet-stream")
"""A message that reaches no queue, so that its confirm depends on nothing but the channel."""


class AmqpSession:
    """An open session, created by `open_session`.

    Args:
        reply_nodes: which cluster nodes direct replies can reach.
        housekeeper: receives commands and watches the topology on the same node, with a connection of its own.
        confirm_timeout: seconds to wait for a confirm before the session is given up.
    """

    def __init__(
        self,
        consumer: WatchedConnection,
        publisher: WatchedConnection,
        reply_nodes: ReplyNodes,
        housekeeper: Housekeeper,
        confirm_timeout: float,
    ) -> None:
        self.consumer = consumer
        self.publisher = publisher
        self.delivered = self.settled = 0
        """Numbers of delivered and of acknowledged messages."""
        self.refused = self.undeliverable = False
        """Flags for how the broker ended the session, as described in `worker.amqp.broker.SessionEnd`."""
        self.lost = asyncio.Event()
        self.reason = ""
        """Why the connection to the broker was lost."""
        self.housekeeper = housekeeper
        self.idle = asyncio.Event()
        """Event that is set while the session neither has a consumer nor is asking for one."""
        self.idle.set()
        self.consumer_tags: list[str] = []
        """The consumers that the broker has confirmed, and that have not been cancelled since."""
        self.transfer_s = 0.0
        """Seconds from the first to the last byte of the latest delivery."""
        self.prefetch_in_use = 0
        """The prefetch count of the consumers together, or 0 while there are none."""
        self.consumer_limit: int | None = None
        """The broker's limit on the consumers of a channel, if this session has exceeded it."""
        self._sizes: SizeLimit | None = None
        self._reply_nodes = reply_nodes
        self._confirm_timeout = confirm_timeout
        self._ledger = AckLedger()
        self._penalised: set[int] = set()
        """Tags of the failed jobs that are answered, and wait only for their acknowledgement."""
        self._nothing_held = asyncio.Event()
        self._nothing_held.set()
        # The connection only holds weak references to its channels.
        self._jobs: AbstractChannel
        self._out: AbstractChannel
        self._inbox: aiormq.abc.AbstractChannel
        self._publisher: Publisher
        self._nack_retry = NackRetry(publisher)
        self._overflow = Overflow(publisher)
        self._topology: Topology
        self._prefetch_count = 1
        self._one_by_one = 0
        self._full_prefetch = asyncio.Event()
        """Event that is set once the consumer may use its full prefetch count instead of taking one job at a time."""

    async def prepare(self, topology: Topology, prefetch_count: int) -> None:
        """Set up the topology, check the permission to publish, and open the channels."""
        self.consumer.close_callbacks.add(self._on_consumer_closed)
        self.publisher.close_callbacks.add(self._on_lost)
        await topology.establish(partial(self.consumer.channel, publisher_confirms=False), STEP_TIMEOUT_S)
        for route in topology.published:
            await prove_may_publish(self.publisher, route, STEP_TIMEOUT_S)
        self._sizes = SizeLimit(self.publisher)
        await asyncio.wait_for(self._sizes.exceeded_by(USUAL_BYTES), STEP_TIMEOUT_S)
        self._out = await self._channel(self.publisher)
        self._jobs = await self._channel(self.consumer, publisher_confirms=False)
        self._topology = topology
        self._prefetch_count = prefetch_count
        self._inbox = await self._jobs.get_underlay_channel()
        self._inbox.on_consumer_cancel_callbacks.add(self._on_lost)
        self._publisher = Publisher(self.publisher, await self._out.get_underlay_channel())

    async def consume(
        self, flow: Flow, take: Callable[[Message], None], *, one_by_one: int = 0, consumers: int = MOST_CONSUMERS
    ) -> None:
        """Consume jobs whenever consumption is not paused, until cancelled or an error occurs.

        All deliveries are settled before the queue is consumed again. The prefetch count applies to each consumer, so a
        new consumer would otherwise receive a full prefetch in addition to the jobs already held.

        Args:
            take: receives each message. Must not block or raise.
            one_by_one: number of jobs to acknowledge before several are taken at a time.
            consumers: the largest number of consumers to start.
        """

        def on_delivery(method: bytes, header: bytes, body: bytes) -> None:
            message = read_delivery_frames(method, header, body)
            self.delivered += 1
            self._ledger.deliver(message.delivery_tag)
            self.transfer_s = time.monotonic() - self.consumer.reader.began_at
            self._nothing_held.clear()
            take(message)

        self.consumer.reader.intercept(self._inbox.number, (DELIVER,), on_delivery)
        self._one_by_one = one_by_one
        self._note_settled(0)
        while True:
            await self._nothing_held.wait()
            await flow.wait(open_=True)
            self.idle.clear()  # Before any request: a drain that begins now must wait for what will be delivered.
            full = self._full_prefetch.is_set()
            prefetch_count = self._prefetch_count if full else 1
            # The largest first, so that a job that crashes this process does not return alone, behind the others.
            for tier in reversed(tiers(prefetch_count, consumers)):
                if flow.open:
                    self.consumer_tags.append(await self._start_consumer(tier))
            log.info("consumer.started", queue=self._topology.queue, one_by_one=not full)
            self.prefetch_in_use = prefetch_count
            await first_of(flow.wait(open_=False), *(() if full else (self._full_prefetch.wait(),)))
            self.prefetch_in_use = 0
            while self.consumer_tags:  # The largest prefetch first.
                await self._behind_deliveries(self._inbox.basic_cancel(self.consumer_tags[0]))
                self.consumer_tags.pop(0)
            self._ack(set(self._penalised))
            self.idle.set()
            log.info("consumer.stopped", reasons=flow.reasons)

    @property
    def is_consuming(self) -> bool:
        """Whether the broker has confirmed a consumer, which has not been cancelled or lost since."""
        return bool(self.consumer_tags) and not self.lost.is_set()

    async def _start_consumer(self, tier: Tier) -> str:
        await self._behind_deliveries(self._jobs.set_qos(prefetch_count=tier.prefetch_count))
        # RabbitMQ 3 requeues a dead process's jobs in the order of these tags. A job that crashed it must stay first.
        tag, queue = f"{len(self.consumer_tags)}-{uuid4().hex}", self._topology.queue
        try:
            await self._behind_deliveries(
                self._inbox.basic_consume(queue, intercepted, arguments={"x-priority": tier.priority}, consumer_tag=tag)
            )
        except aiormq.exceptions.AMQPError as error:
            self.consumer_limit = self.consumer_limit or consumer_limit_in(error)
            raise
        return tag

    async def _behind_deliveries[Response](self, request: Awaitable[Response]) -> Response:
        """Wait for the broker's answer, which on a thin link follows all the jobs that are already on their way.

        Raises:
            TimeoutError: for `STEP_TIMEOUT_S`, neither the answer nor any part of a job has arrived.
        """
        answer, received = asyncio.ensure_future(request), -1
        try:
            while not answer.done():
                if received == self.consumer.reader.body_bytes:
                    raise TimeoutError
                received = self.consumer.reader.body_bytes
                await asyncio.wait({answer}, timeout=STEP_TIMEOUT_S)
            return answer.result()
        finally:
            answer.cancel()

    def _note_settled(self, count: int) -> None:
        self.settled += count
        if self.settled >= self._one_by_one:
            self._full_prefetch.set()

    async def confirmed(self, publications: Sequence[Publication]) -> list[Confirm | None]:
        """Publish messages, wait for all confirms together, and return them.

        Raises:
            Unavailable: a confirm is missing, or the broker closed the channel. The session is then lost.
        """
        confirms: list[Confirm | None] = [None] * len(publications)
        async with self._within_confirm_timeout():
            await self.deliver(publications, confirms)
        return confirms

    async def publish_on_new_channel(self, publication: Publication) -> bool:
        """Publish a refused message again, and return whether a queue accepted it. Raises as `confirmed` does."""
        if await self.size_limit_exceeded_by(len(publication.body)):
            return False
        async with self._within_confirm_timeout():
            with self._lost_if_interrupted():
                # Shielded, because a cancelled attempt would wait for a blocked broker to close its channel.
                (is_accepted,) = await shield(asyncio.ensure_future(on_new_channel(self.publisher, [publication])))
        return is_accepted

    async def size_limit_exceeded_by(self, size_bytes: int) -> int | None:
        """Return the broker's limit if a body of this size exceeds it, or else None. Raises as `confirmed` does."""
        if self._sizes is None or size_bytes <= self._sizes.accepted_bytes:
            return None
        async with self._within_confirm_timeout():
            with self._lost_if_interrupted():
                return await self._sizes.exceeded_by(size_bytes)

    async def deliver(
        self,
        publications: Sequence[Publication],
        confirms: list[Confirm | None],
        *,
        is_stalled: bool = False,
        probed: asyncio.Event | None = None,
    ) -> None:
        """Publish the messages whose confirm is None, and fill in their confirms as they come, however long it takes.

        A direct reply to an unknown cluster node waits for a probe of that node. No other message waits for the probe.

        Args:
            is_stalled: whether a queue is known to withhold confirms. Messages to an exchange whose window is full then
                take spare channels, because the exchange may also serve healthy queues.
            probed: is set once no message waits for a probe any more.

        Raises:
            Unavailable: the channel is closed. The session is then lost.
        """
        if limit := await self.size_limit_exceeded_by(max([len(each.body) for each in publications], default=0)):
            for index, publication in enumerate(publications):
                if confirms[index] is None and len(publication.body) > limit:
                    confirms[index] = Confirm.TOO_LARGE
        unsent = [index for index, confirm in enumerate(confirms) if confirm is None]
        unchecked = self._reply_nodes.unchecked(publications, unsent)
        spilled = [index for index in unsent if self._overflows(publications[index])] if is_stalled else []
        probed = probed or asyncio.Event()
        with self._lost_if_interrupted():
            if unchecked or spilled:
                await asyncio.gather(
                    self._publisher.publish(
                        publications, confirms, sorted(set(unsent).difference(spilled, *unchecked))
                    ),
                    self._publish_after_probes(publications, confirms, unchecked, probed),
                    *(self._spill(publications[index], confirms, index) for index in spilled),
                )
            else:
                probed.set()
                await self._publisher.publish(publications, confirms, unsent)
            await self._nack_retry.publish(publications, confirms)

    @contextmanager
    def _lost_if_interrupted(self) -> Iterator[None]:
        """Give the session up, and raise `Unavailable`, if the broker interrupts the publishing in the block."""
        try:
            yield
        except BaseException as error:
            if not is_interruption(error):
                raise
            reason = f"publishing failed: {error!r}"
            self.lose(reason)
            raise Unavailable(reason) from error

    async def _publish_after_probes(
        self,
        publications: Sequence[Publication],
        confirms: list[Confirm | None],
        by_node: Sequence[Sequence[int]],
        probed: asyncio.Event,
    ) -> None:
        """Publish each node's direct replies as soon as its probe has passed, or drop them if it fails."""

        async def to_node(indices: Sequence[int]) -> None:
            if await self._reply_nodes.reaches(publications[indices[0]].routing_key):
                await self._publisher.publish(publications, confirms, indices)
            else:
                for index in indices:
                    confirms[index] = Confirm.DROPPED

        await asyncio.gather(*map(to_node, by_node))
        probed.set()

    def _overflows(self, publication: Publication) -> bool:
        return bool(publication.exchange) and self._publisher.is_full(publication.destination)

    async def _spill(self, publication: Publication, confirms: list[Confirm | None], index: int) -> None:
        confirms[index] = await self._overflow.publish(publication)

    async def flush(self, probed: asyncio.Event) -> None:
        """Wait until the broker has routed every message that was written so far. Raises as `confirmed` does.

        Args:
            probed: the event that was given to `deliver`. The replies that wait for a probe are written first.
        """
        async with self._within_confirm_timeout():
            await first_of(probed.wait(), self.lost.wait())
            await self.deliver([_MARKER], [None])

    @asynccontextmanager
    async def _within_confirm_timeout(self) -> AsyncIterator[None]:
        """Give the session up, and raise `Unavailable`, if the block takes longer than a confirm may."""
        try:
            async with asyncio.timeout(self._confirm_timeout):
                yield
        except TimeoutError as error:
            reason = f"no confirm within {self._confirm_timeout:g} s"
            self.lose(reason)
            raise Unavailable(reason) from error

    def ack(self, messages: Iterable[Message], failed: Sequence[Message] = ()) -> None:
        """Acknowledge finished messages of this session, with as few frames as possible.

        Does nothing if the session is lost: the broker redelivers the messages.

        Args:
            failed: those of the messages that were answered with an error. While few jobs are held, they are
                acknowledged only after `ERROR_PENALTY_S`, or when consumption stops.
        """
        finished = {message.delivery_tag for message in messages}
        room = max(0, penalised_slots(self.prefetch_in_use) - (self.held - len(finished)))
        if penalised := {message.delivery_tag for message in failed[:room]}:
            self._penalised |= penalised
            asyncio.get_running_loop().call_later(ERROR_PENALTY_S, self._ack, penalised)
        self._ack(finished - penalised)

    def _ack(self, finished: set[int]) -> None:
        held = self.held
        self._penalised -= finished
        self._settle([ack_frame(self._inbox.number, tag, multiple) for tag, multiple in self._ledger.finish(finished)])
        if not self.lost.is_set():
            self._note_settled(held - self.held)

    def release(self, messages: Iterable[Message]) -> int:
        """Return unsettled messages to the queue. Ignores messages that are already settled.

        Returns:
            Number of released messages.
        """
        unsettled = [
            message.delivery_tag
            for message in messages
            if self.holds(message) and self._ledger.drop(message.delivery_tag)
        ]
        self._settle([requeue_frame(self._inbox.number, tag) for tag in unsettled])
        return len(unsettled)

    def holds(self, message: Message) -> bool:
        """Return whether a message delivered by this session is still unsettled."""
        return message.delivery_tag in self._ledger and message.delivery_tag not in self._penalised

    @property
    def held(self) -> int:
        """Number of delivered messages that have been neither acknowledged nor requeued."""
        return len(self._ledger)

    async def close(self) -> None:
        """Close the consuming and publishing connections, even if they are broken or silent."""
        self.lose("closed by this worker")
        await asyncio.gather(self.consumer.close(), self.publisher.close())

    def _settle(self, frames: Sequence[bytes]) -> None:
        if not self._ledger:
            self._nothing_held.set()
        # One write, because the ledger's acknowledgements are only correct if no other frames come between them.
        if self.lost.is_set() or not frames:
            return
        if self._inbox.is_closed or self.consumer.writer.is_closing():
            log.info("broker.settle_failed", error="the channel is closed")
            self.lose("acknowledging failed: the channel is closed")
            return
        self.consumer.writer.write(b"".join(frames))

    async def _channel(self, connection: AbstractConnection, **options: bool) -> AbstractChannel:
        channel = connection.channel(**options)
        await asyncio.wait_for(channel.initialize(), STEP_TIMEOUT_S)
        channel.close_callbacks.add(self._on_lost)
        return channel

    def lose(self, reason: str) -> None:
        """Mark the session as lost. If this is called repeatedly, only the first reason is recorded."""
        if not self.lost.is_set():
            self.reason = reason
        self.lost.set()
        self.idle.set()

    def _on_consumer_closed(self, source: object = None, error: object = None, *_: object) -> None:
        self.undeliverable |= isinstance(error, aiormq.exceptions.ConnectionInternalError) and _NO_REASON in error.args
        self.consumer_limit = self.consumer_limit or consumer_limit_in(error)
        self._on_lost(source, error)

    def _on_lost(self, _source: object = None, error: object = None, *_: object) -> None:
        self.refused |= isinstance(error, aiormq.exceptions.ChannelClosed)
        if error is None:
            self.lose("the broker closed the connection or a channel, or cancelled the consumer")
        elif isinstance(error, asyncio.CancelledError):  # aiormq cancels on a missed heartbeat, and only logs why.
            self.lose("no heartbeat from the broker")
        else:
            self.lose(repr(error))


async def open_session(
    url: str, topology: Topology, *, prefetch_count: int, confirm_timeout: float, name: str
) -> AmqpSession:
    """Open the consuming and publishing connections to the broker, and return a session that is ready for use.

    Raises:
        Unavailable: the broker cannot be reached, or refuses. The message contains no secrets.
    """
    opened: list[WatchedConnection] = []
    try:
        consumer = await connect(url, f"heimdall-worker {name} (consume)")
        opened.append(consumer)
        publisher = await connect(url, f"heimdall-worker {name} (publish)")
        opened.append(publisher)
        reply_nodes = ReplyNodes(partial(connect, url, f"heimdall-worker {name} (reply check)"))
        housekeeper = Housekeeper(partial(connect, url, f"heimdall-worker {name} (commands)"), topology)
        session = AmqpSession(consumer, publisher, reply_nodes, housekeeper, confirm_timeout)
        await session.prepare(topology, prefetch_count)
    except BaseException as error:
        for connection in opened:
            await connection.close()
        if is_lost(error) or is_interruption(error):
            raise unavailable(url, error) from error
        raise
    return session
