"""A RabbitMQ connection with one channel (together, a "link") that publishes jobs and receives replies.

With direct reply-to, a reply only reaches the channel that published the job. When a link breaks, the client therefore
opens a new one and republishes the unanswered jobs.
"""

import asyncio
import re
import time
from collections.abc import Callable
from typing import Any, Final

from aio_pika.abc import AbstractChannel, AbstractConnection
from aio_pika.exceptions import ChannelClosed, DeliveryError, PublishError
from aiormq.abc import AbstractChannel as BareChannel
from yarl import URL

from heimdall.client.transport.confirms import Confirms, OnProgress
from heimdall.client.transport.job_message import REPLY_TO, JobMessage
from heimdall.client.transport.replies import RawReply
from heimdall.errors import CaptureError, InvalidUrl, PublishRefused
from heimdall.infra.connection_advice import described
from heimdall.infra.rabbitmq.connect import Nodes, connect, is_lost, was_cancelled, why_lost
from heimdall.infra.rabbitmq.deliveries import consume
from heimdall.infra.rabbitmq.library_log import quiet_library
from heimdall.infra.rabbitmq.message import Message
from heimdall.infra.rabbitmq.watched import JOBS_HEARTBEAT_S, WatchedConnection
from heimdall.infra.tasks import keeping_cancellation
from heimdall.wire.job import EXCHANGE, ROUTING_KEY
from heimdall.wire.urls import parse_url, split_urls

_DEFAULT_USER: Final = "guest"
_TOO_LARGE: Final = re.compile(r"message size (\d+) is larger than")
_ROUTING_KEY: Final = re.compile(r"localize(\.[A-Za-z0-9_-]{1,246})?")
"""Matches the routing keys that a worker can be configured with. AMQP limits a key to 255 bytes."""

REFUSES_ALL_S: Final = 3.0
"""Seconds after which a channel is replaced if the broker has rejected every job published on it.

In a RabbitMQ 3.10 cluster, a channel opened during a queue's leader election has all its messages rejected until the
old leader returns.
"""
REFUSES_ALL: Final = "the broker refuses every job"
"""The reason recorded when a channel is abandoned because the broker rejects every job on it."""
ABANDONED: Final = "an upload was abandoned"
"""The reason recorded when the client itself ends a link, since AMQP cannot withdraw a message that is partly sent."""

_BLOCKED: Final = "RabbitMQ has a resource alarm: it is short of memory or disk space, and is blocking all publishers"
_CUT_OFF: Final = "there is no resource alarm, so the broker's node may be overloaded, or cut off from its cluster"
_UPLOAD_SHARE: Final = 0.9
"""The link is given up before the caller's limit, so that the next call can go to another node."""
_ASKING_S: Final = 1.0
"""Seconds that a job may be held up by a question about a queue."""
_PIPELINED_BYTES: Final = 64 * 1024
"""While the link keeps up, jobs up to this size are written without waiting for the socket to drain.

The size is asyncio's limit for a write buffer. Each wait locks the channel for three turns of the event loop, so a busy
client would fall behind until it sent only jobs that are about to expire. A slow link needs the wait, because a job
cannot be withdrawn once it is written.
"""
_PIPELINED_JOBS: Final = 2
"""A job does wait if so many others are about to be written, since asyncio warns of many writes to a broken socket."""

OnReply = Callable[[str, RawReply], None]
"""A callback that receives a job's correlation id and its reply."""


def nodes_of(url: str) -> Nodes:
    """Parse a broker URL, or the whitespace-separated URLs of a cluster's nodes.

    Raises:
        InvalidUrl: a URL is not a valid AMQP URL. The message omits the URL, which may contain a password.
    """
    try:
        urls = [parse_url(text) for text in split_urls(url)]
    except ValueError as error:
        raise InvalidUrl(f"the broker's URL {error}") from None
    if any(node.scheme not in ("amqp", "amqps") or not node.host for node in urls):
        raise InvalidUrl(
            "the broker's URL must have the form amqp://user:password@host:port/vhost, or start with amqps:// for TLS"
        )
    if len({(user_of(node), vhost_of(node)) for node in urls}) > 1:
        # A job that is sent again by another user conflicts with its own outcome.
        raise InvalidUrl("the broker's URLs must all have the same user and virtual host")
    return Nodes(urls)


def check_url(url: str) -> URL:
    """Validate one or more broker URLs and return the first. Raise `InvalidUrl` if any is invalid."""
    return nodes_of(url).urls[0]


def check_routing_key(key: object) -> str:
    """Validate a routing key for jobs, and return it.

    Raises:
        CaptureError: the key is neither `localize` nor `localize.NAME`.
    """
    if not isinstance(key, str) or not _ROUTING_KEY.fullmatch(key):
        raise CaptureError(
            f"the routing key {key!r} is not valid: use the workers' HEIMDALL_ROUTING_KEY, which is `localize` or "
            "`localize.NAME`. NAME may contain letters, digits, _ and -"
        )
    return key


def user_of(url: URL) -> str | None:
    """Return the user name to send as AMQP `user_id`, or None if a certificate or an OAuth 2 token names the user."""
    if url.query.get("auth", "").lower() == "external" or (url.password and not url.user):
        return None
    return url.user or _DEFAULT_USER


def vhost_of(url: URL) -> str:
    """Return the virtual host that an AMQP URL names."""
    return url.path.removeprefix("/") or "/"


class LinkLost(ConnectionError):
    """The connection or channel broke. Unconfirmed jobs may or may not have reached the broker."""


class MessageTooLarge(PublishRefused):
    """The message exceeds the broker's maximum message size."""


class JobChannel:
    """A connection with its channel and reply consumer. Created by `open_channel`.

    Args:
        connection: an open connection.
        channel: a channel of that connection.
        bare: the underlying aiormq channel, which avoids the cost of building aio-pika's message objects.
    """

    def __init__(
        self,
        connection: AbstractConnection,
        channel: AbstractChannel,
        bare: BareChannel,
        routing_key: str = ROUTING_KEY,
    ) -> None:
        self._routing_key = routing_key
        # Keep a reference: the connection only has weak ones.
        self._connection, self._channel, self._bare = connection, channel, bare
        self._opened_at = time.monotonic()
        self._confirmed = False  # Whether the broker has accepted a job.
        self.was_blocked = False
        """Whether `why_unconfirmed` last found a resource alarm."""
        self.lost: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiters: set[asyncio.Event] = set()
        self._watched = connection if isinstance(connection, WatchedConnection) else None
        self._confirms = Confirms(self._watched.unsent_bytes if self._watched else int)
        self._asking: BareChannel | None = None
        self._questions: set[asyncio.Task[int | None]] = set()
        channel.close_callbacks.add(self._on_close)

    async def publish(
        self, job: JobMessage, timeout: float, on_progress: OnProgress | None = None, *, limit_s: float = 0.0
    ) -> None:
        """Publish a job, and wait until the broker confirms it.

        Args:
            timeout: seconds without progress after which the link is given up. See the module `confirms`.
            on_progress: called while a slow upload goes on.
            limit_s: the caller's own time limit. Within it, `timeout` is raised for a large job.

        Raises:
            PublishRefused: the broker rejected the job. If the error is retriable, the job may still have been queued.
            LinkLost: the connection broke or timed out. The job may have been queued.
        """
        timeout = max(timeout, min(_UPLOAD_SHARE * limit_s, self._confirms.slowest_upload_s(len(job.body))))
        try:
            async with self._confirms.awaited(len(job.body), timeout, on_progress):
                with keeping_cancellation():
                    await self._bare.basic_publish(  # type: ignore[call-arg]  # The abstract channel lacks `wait`.
                        job.body,
                        exchange=EXCHANGE,
                        routing_key=self._routing_key,
                        properties=job.properties(),
                        mandatory=True,
                        wait=not self._can_pipeline(job),
                    )
        except PublishError:
            raise PublishRefused(
                job.job_id,
                f"no queue is bound to {EXCHANGE} with routing key {self._routing_key!r}. Start a worker with that "
                "routing key to create the queue",
            ) from None
        except DeliveryError:
            if not self._confirmed and time.monotonic() > self._opened_at + REFUSES_ALL_S:
                self._break(REFUSES_ALL)
            why = "the queue is full, or too many RabbitMQ nodes are down"  # A nack gives no reason.
            raise PublishRefused(job.job_id, why, retriable=True) from None
        except ChannelClosed as error:
            size = _refused_size(error)
            if size is not None and size != len(job.body):
                raise self._break("the broker closed the channel, because another job was too large") from error
            refused = PublishRefused if size is None else MessageTooLarge
            raise refused(job.job_id, f"it closed the channel with {error}") from error
        except TimeoutError:
            self._break(f"the broker sent no confirmation within {timeout:.3g} s: {await self.why_unconfirmed()}")
            raise LinkLost(self.lost.result()) from None  # An earlier reason is the true one.
        except Exception as error:
            raise self._break(why_lost(error) or repr(error)) from error
        except asyncio.CancelledError:
            # If the broker does not respond, the library cancels the pending confirm, although this task was not
            # cancelled.
            if was_cancelled():
                raise
            raise self._break("the broker stopped responding") from None
        self._confirmed = True

    def _can_pipeline(self, job: JobMessage) -> bool:
        return (
            len(job.body) <= _PIPELINED_BYTES
            and self._confirms.keeps_up
            and self._bare.connection.write_queue.qsize() < _PIPELINED_JOBS
        )

    async def wait_for(self, reply: asyncio.Future[Any], timeout: float) -> None:
        """Wait until the reply has come, the link is lost, or `timeout` seconds have passed.

        With `asyncio.wait` on `lost`, the end of each wait would search the callbacks of all other waiting calls.
        """
        if reply.done() or self.lost.done():
            return
        waiter = asyncio.Event()

        def wake(_: object) -> None:
            waiter.set()

        timer = asyncio.get_running_loop().call_later(timeout, waiter.set)
        reply.add_done_callback(wake)
        self._waiters.add(waiter)
        try:
            await waiter.wait()
        finally:
            self._waiters.remove(waiter)
            reply.remove_done_callback(wake)
            timer.cancel()

    def abandon_upload(self) -> None:
        """Give the link up if it is slowly sending only jobs that nobody waits for, ahead of any later job."""
        if self._confirms.is_idle and self._confirms.slow_link():
            self._break(ABANDONED)

    async def why_unconfirmed(self) -> str:
        """Return the likely reason why the broker has not confirmed a job."""
        self.was_blocked = False
        if slow := self._confirms.slow_link():
            return slow
        if self._watched is not None and self._watched.silent_s > JOBS_HEARTBEAT_S:
            return f"the broker has been silent for {self._watched.silent_s - 1} s"
        try:
            async with asyncio.timeout(0):
                await self._bare.connection.ready()  # It waits only while the broker blocks this connection.
        except TimeoutError:
            self.was_blocked = not self.lost.done()
            return _BLOCKED if self.was_blocked else _CUT_OFF
        return _CUT_OFF

    async def queue_length(self, name: str) -> int | None:
        """Return the number of messages in a queue, or None if the broker does not tell at once."""
        with quiet_library():
            question = asyncio.create_task(self._ask_length(name))
        self._questions.add(question)
        question.add_done_callback(self._questions.discard)
        await asyncio.wait({question}, timeout=_ASKING_S)
        return question.result() if question.done() and not question.cancelled() else None

    async def _ask_length(self, name: str) -> int | None:
        """Ask on a channel of its own, which a refusal closes.

        Neither is a request cancelled, nor the channel closed. If a close is cancelled, or waits too long behind an
        upload, the library closes the channel twice, and RabbitMQ then closes the whole connection.
        """
        try:
            if self._asking is None or self._asking.is_closed:
                self._asking = await self._bare.connection.channel(publisher_confirms=False)
            return (await self._asking.queue_declare(name, passive=True)).message_count
        except Exception as error:
            if not is_lost(error):
                raise
            return None

    async def close(self) -> None:
        """Close the connection. This never raises or blocks for long, even if the connection is broken."""
        self._break("closed")
        await self._connection.close()
        self._confirms.give_up()  # The library does not wake the jobs that wait for room in its write queue.
        for question in self._questions:
            question.cancel()

    def _on_close(self, _: object, reason: BaseException | None) -> None:
        self._break(described(reason) if reason else "the connection closed")

    def _break(self, reason: str) -> LinkLost:
        if not self.lost.done():
            self.lost.set_result(reason)
            for waiter in self._waiters:
                waiter.set()
        return LinkLost(reason)


async def open_channel(
    nodes: Nodes, on_reply: OnReply, *, timeout: float, routing_key: str = ROUTING_KEY
) -> JobChannel:
    """Connect to the broker, with retries, and open a channel for jobs and replies.

    Args:
        on_reply: called with every reply. It must not block.
        timeout: total time allowed for all attempts, in seconds.

    Raises:
        BrokerUnreachable: the timeout expired, or the credentials were rejected.
    """
    return await connect(nodes, lambda connection: _prepare(connection, on_reply, routing_key), timeout=timeout)


async def _prepare(connection: WatchedConnection, on_reply: OnReply, routing_key: str) -> JobChannel:
    channel = await connection.channel(publisher_confirms=True, on_return_raises=True)
    bare = await channel.get_underlay_channel()
    link = JobChannel(connection, channel, bare, routing_key)

    def deliver(reply: Message) -> None:
        on_reply(reply.correlation_id or "", RawReply(reply.content_type, reply.body))

    await consume(connection, bare, REPLY_TO, deliver, no_ack=True)
    return link


def _refused_size(error: ChannelClosed) -> int | None:
    """Return the message size from RabbitMQ's "message too large" error, or None for any other error."""
    match = _TOO_LARGE.search(str(error))
    return int(match[1]) if match else None
