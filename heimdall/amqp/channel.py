"""A connection to RabbitMQ with one channel that publishes jobs and receives their replies.

With direct reply-to, replies only reach the channel that published the job. So a broken link is replaced by a new one,
and waiting jobs are published again.
"""

import asyncio
import re
import time
from collections.abc import Callable
from typing import Final

from aio_pika.abc import AbstractChannel, AbstractConnection
from aio_pika.exceptions import ChannelClosed, DeliveryError, PublishError
from aiormq.abc import AbstractChannel as BareChannel
from aiormq.abc import DeliveredMessage
from yarl import URL

from heimdall.amqp.connect import Nodes, connect, disconnect, was_cancelled, why_lost
from heimdall.amqp.job_message import REPLY_TO, JobMessage
from heimdall.amqp.replies import RawReply
from heimdall.errors import CaptureError, InvalidUrl, PublishRefused
from heimdall.wire.job import EXCHANGE, ROUTING_KEY
from heimdall.wire.urls import parse_url, split_urls

_DEFAULT_USER: Final = "guest"
_TOO_LARGE: Final = re.compile(r"message size (\d+) is larger than")
_ROUTING_KEY: Final = re.compile(r"localize(\.[A-Za-z0-9_-]{1,246})?")
"""The keys that a worker can be set to, within the 255 bytes that AMQP allows."""

REFUSES_ALL_S: Final = 3.0
"""A link on which the broker has refused every job for this time is replaced.

In a cluster of RabbitMQ 3.10, a channel opened while a queue elects a leader is refused until the old leader is back.
"""
REFUSES_ALL: Final = "it refuses every job"
"""The reason with which such a link ends."""

OnReply = Callable[[str, RawReply], None]
"""Called with the correlation id of a job, and the reply to it."""


def nodes_of(url: str) -> Nodes:
    """Parse a broker's URL, or those of its nodes, separated by white space.

    Raises:
        InvalidUrl: no AMQP URL; the message omits it, because it may contain a password.
    """
    try:
        urls = [parse_url(one) for one in split_urls(url)]
    except ValueError as error:
        raise InvalidUrl(f"the broker's URL {error}") from None
    if any(one.scheme not in ("amqp", "amqps") or not one.host for one in urls):
        raise InvalidUrl("the broker's URL must be amqp://user:password@host:port/vhost, or amqps://")
    if len({(user_of(one), one.path.removeprefix("/") or "/") for one in urls}) > 1:
        # A job that is sent again by another user conflicts with its own outcome.
        raise InvalidUrl("the broker's URLs must all have the same user and virtual host")
    return Nodes(urls)


def check_url(url: str) -> URL:
    """The first URL of `nodes_of`, for the user and the virtual host. Raises the same error."""
    return nodes_of(url).urls[0]


def check_routing_key(key: object) -> str:
    """Return a routing key for jobs.

    Raises:
        CaptureError: no worker can have this key.
    """
    if not isinstance(key, str) or not _ROUTING_KEY.fullmatch(key):
        raise CaptureError(
            f"the routing key {key!r} must be the workers' HEIMDALL_ROUTING_KEY: localize, or localize.NAME with "
            "letters, digits, _ and -"
        )
    return key


def user_of(url: URL) -> str | None:
    """The user of a connection, for `user_id`; None if only the broker knows it (certificate login)."""
    return None if url.query.get("auth", "").lower() == "external" else url.user or _DEFAULT_USER


class LinkLost(ConnectionError):
    """The link broke; unconfirmed jobs may or may not have arrived."""


class MessageTooLarge(PublishRefused):
    """The broker takes no messages of this size."""


class JobChannel:
    """A connection with its channel and reply consumer. Created by `open_channel`.

    Args:
        connection: an open one.
        channel: a channel of it.
        bare: the same channel without aio-pika's message objects, which are slow to make.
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
        self.lost: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        channel.close_callbacks.add(self._on_close)

    async def publish(self, job: JobMessage, timeout: float) -> None:
        """Publish a job, and wait until the broker confirms it.

        Raises:
            PublishRefused: the broker refused the job. If that is retriable, a queue may have it all the same.
            LinkLost: the link broke or did not respond; the job may be in the queue.
        """
        try:
            await self._bare.basic_publish(
                job.body,
                exchange=EXCHANGE,
                routing_key=self._routing_key,
                properties=job.properties(),
                mandatory=True,
                timeout=timeout,
            )
        except PublishError:
            raise PublishRefused(
                job.job_id,
                f"no queue is bound to {EXCHANGE} with routing key {self._routing_key!r}: "
                "was a worker ever started there?",
            ) from None
        except DeliveryError:
            if not self._confirmed and time.monotonic() > self._opened_at + REFUSES_ALL_S:
                self._break(REFUSES_ALL)
            why = "the queue is full, or too many of its nodes are down: try again later"  # A nack gives no reason.
            raise PublishRefused(job.job_id, why, retriable=True) from None
        except ChannelClosed as error:
            size = _refused_size(error)
            if size is not None and size != len(job.body):
                raise self._break("another job on it was too large") from error
            refused = PublishRefused if size is None else MessageTooLarge
            raise refused(job.job_id, f"it closed the channel: {error}") from error
        except TimeoutError:
            raise self._break(f"no confirm within {timeout:.3g} s: is the broker blocked by an alarm?") from None
        except Exception as error:
            raise self._break(why_lost(error) or repr(error)) from error
        except asyncio.CancelledError:
            # If the broker does not respond, the library cancels the pending confirm, although this task was not
            # cancelled.
            if was_cancelled():
                raise
            raise self._break("the broker stopped responding") from None
        self._confirmed = True

    async def close(self) -> None:
        """Close the link. Never raises or blocks for long, even if it is broken."""
        self._break("closed")
        await disconnect(self._connection)

    def _on_close(self, _: object, reason: BaseException | None) -> None:
        self._break(f"{reason}" if reason else "the connection closed")

    def _break(self, reason: str) -> LinkLost:
        if not self.lost.done():
            self.lost.set_result(reason)
        return LinkLost(reason)


async def open_channel(
    nodes: Nodes, on_reply: OnReply, *, timeout: float, routing_key: str = ROUTING_KEY
) -> JobChannel:
    """Open a link, with retries.

    Args:
        on_reply: called with every reply; must not block.
        timeout: for all attempts together, seconds.

    Raises:
        BrokerUnreachable: no connection within the timeout, or the login was refused.
    """
    return await connect(nodes, lambda connection: _prepare(connection, on_reply, routing_key), timeout=timeout)


async def _prepare(connection: AbstractConnection, on_reply: OnReply, routing_key: str) -> JobChannel:
    channel = await connection.channel(publisher_confirms=True, on_return_raises=True)
    bare = await channel.get_underlay_channel()
    link = JobChannel(connection, channel, bare, routing_key)

    async def deliver(message: DeliveredMessage) -> None:
        properties = message.header.properties
        on_reply(properties.correlation_id or "", RawReply(properties.content_type, message.body))

    await bare.basic_consume(REPLY_TO, deliver, no_ack=True)
    return link


def _refused_size(error: ChannelClosed) -> int | None:
    """Size of the message for which RabbitMQ closed the channel; None if there was another reason."""
    found = _TOO_LARGE.search(str(error))
    return int(found[1]) if found else None
