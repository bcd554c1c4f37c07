"""Publish a batch of messages in one write, and await all confirms together.

For each message, aiormq's `basic_publish` takes a lock, a write, several futures and a timer. For a small job, that
costs more than processing the job. A `Publisher` therefore has its own channel: it numbers the messages, writes their
frames, and receives confirms and returns from the stream (see `heimdall.infra.rabbitmq.frame_reader`). aiormq only
opens and closes the channel.
"""

import asyncio
import struct
from collections import deque
from collections.abc import Mapping, Sequence
from enum import Enum
from functools import lru_cache
from itertools import chain, takewhile
from types import MappingProxyType
from typing import Any, Final, NamedTuple
from uuid import uuid4

import structlog
from aiormq.abc import AbstractChannel
from aiormq.exceptions import AMQPChannelError, InvalidFrameError
from pamqp.encode import field_table

from heimdall.infra.rabbitmq.frames import (
    ACK,
    BASIC,
    BODY,
    FRAME,
    FRAME_END,
    HEADER,
    METHOD,
    MULTIPLE,
    NACK,
    PUBLISH,
    RETURN,
    frame,
)
from heimdall.infra.rabbitmq.message import read_properties
from heimdall.infra.rabbitmq.watched import WatchedConnection

log = structlog.get_logger(__name__)

DELIVERY_MODE: Final = {False: 1, True: 2}
"""AMQP delivery mode, keyed by whether the message is persistent."""

# Property flags: AMQP 0-9-1, section 4.2.6.1. Confirms are a RabbitMQ extension: a tag, and the bit `multiple`.
_CONFIRM: Final = struct.Struct(">4xQB")
_CONTENT: Final = struct.Struct(">HHQH")
_FRAME_MAX: Final = 131_072
"""Maximum frame size to use if the broker sets no limit. The value is RabbitMQ's default."""
_FRAME_OVERHEAD: Final = FRAME.size + len(FRAME_END)
_CONTENT_TYPE, _CONTENT_ENCODING, _HEADERS, _MODE = 1 << 15, 1 << 14, 1 << 13, 1 << 12
_CORRELATION_ID, _MESSAGE_ID = 1 << 10, 1 << 7
WINDOW: Final = 190
"""Maximum number of unconfirmed messages to one destination. Further ones wait in the publisher.

RabbitMQ's flow control lets a channel send at least 200 messages to a queue that does not respond. Beyond that, it
stops reading the whole connection, and so the messages to all other queues too.
"""


class Publication(NamedTuple):
    """A message to publish. The broker returns a mandatory message that reaches no queue."""

    exchange: str
    routing_key: str
    body: bytes
    content_type: str
    content_encoding: str | None = None
    mandatory: bool = False
    persistent: bool = False
    correlation_id: str | None = None
    headers: Mapping[str, Any] = MappingProxyType({})
    sheds: tuple[str, ...] = ()
    """Optional headers, which are dropped in this order until the content header fits into one frame."""

    @property
    def destination(self) -> str:
        """The exchange or, for the default exchange, the queue."""
        return self.exchange or self.routing_key


class Confirm(Enum):
    """The result of publishing a message."""

    ACCEPTED = "a queue has it"
    DROPPED = "it was not sent, or no queue was bound"
    REFUSED = "the broker refuses it (`basic.nack`)"
    TOO_LARGE = "it was not sent, because it exceeds the broker's `max_message_size`"


class Publisher:
    """Batch publisher that has exclusive use of a channel in confirm mode.

    Args:
        connection: the channel's connection. Any earlier frame interceptor on its stream is replaced.
        channel: channel opened by aiormq, with nothing published on it yet.
    """

    def __init__(self, connection: WatchedConnection, channel: AbstractChannel) -> None:
        self._channel = channel
        self._writer = connection.writer
        self._max_payload = max_payload(channel)
        self._name = uuid4().hex
        self._tag = 0
        self._open: dict[int, tuple[_Confirms, int, str]] = {}
        """Maps each unconfirmed message's tag to (batch, index in the batch, destination), in ascending order."""
        self._unconfirmed: dict[str, int] = {}
        """Number of unconfirmed messages, by destination."""
        self._waiting: dict[str, deque[tuple[_Confirms, int, Publication]]] = {}
        """Messages that wait for room in their destination's window."""
        self._returned: set[int] = set()
        channel.closing.add_done_callback(self._on_closed)
        connection.reader.intercept(channel.number, (ACK, NACK, RETURN), self._on_method)

    async def publish(
        self,
        publications: Sequence[Publication],
        results: list[Confirm | None] | None = None,
        indices: Sequence[int] | None = None,
    ) -> list[Confirm | None]:
        """Publish the messages and return their confirms in the same order.

        Args:
            results: the list to fill as the confirms come.
            indices: the messages to publish. By default, all.

        Raises:
            aiormq.exceptions.AMQPError, ConnectionError: the channel or connection is closed.
        """
        results = [None] * len(publications) if results is None else results
        unsent = range(len(publications)) if indices is None else indices
        if not unsent:
            return results
        confirms = _Confirms(results, len(unsent))
        if self._channel.is_closed:
            raise AMQPChannelError("the channel is closed")
        frames: list[bytes] = []
        fits_anyway = len(self._open) + len(unsent) <= WINDOW
        for index in unsent:
            publication = publications[index]
            if fits_anyway or not self.is_full(publication.destination):
                frames += self._begin(confirms, index, publication)
            else:
                self._waiting.setdefault(publication.destination, deque()).append((confirms, index, publication))
        try:
            self._writer.write(b"".join(frames))
            await self._writer.drain()
            await confirms.all
        finally:
            confirms.all.cancel()
            if self._waiting and None in results:
                self._withdraw(confirms)
        return results

    def is_full(self, destination: str) -> bool:
        """Return whether a further message to this destination would have to wait."""
        return self._unconfirmed.get(destination, 0) >= WINDOW

    def _begin(self, confirms: _Confirms, index: int, publication: Publication) -> list[bytes]:
        """Give a message the next tag, and return its frames, which the caller must write."""
        frames = self._framed(self._tag + 1, publication)
        if frames is None:
            confirms.settle(index, Confirm.DROPPED)
            return []
        self._tag += 1  # Count only messages that are sent: a skipped number would shift all later confirms.
        destination = publication.destination
        self._open[self._tag] = (confirms, index, destination)
        self._unconfirmed[destination] = self._unconfirmed.get(destination, 0) + 1
        return frames

    def _send_waiting(self) -> None:
        frames: list[bytes] = []
        for destination, waiting in list(self._waiting.items()):
            while waiting and not self.is_full(destination):
                frames += self._begin(*waiting.popleft())
            if not waiting:
                del self._waiting[destination]
        self._writer.write(b"".join(frames))

    def _withdraw(self, confirms: _Confirms) -> None:
        """Drop the waiting messages of a batch that is no longer awaited."""
        for destination, waiting in self._waiting.items():
            self._waiting[destination] = deque(entry for entry in waiting if entry[0] is not confirms)

    def _framed(self, tag: int, publication: Publication) -> list[bytes] | None:
        """Encode the frames of a message. Returns None if it cannot be encoded."""
        message_id = f"{self._name}-{tag}" if publication.mandatory else None  # Identifies returned messages.
        try:
            return _frames(publication, message_id, self._channel.number, self._max_payload)
        except (ValueError, TypeError, ArithmeticError, LookupError, RecursionError, struct.error) as error:
            log.warning("publication.unframed", exchange=publication.exchange, error=str(error))
            return None

    def _on_method(self, method: bytes, header: bytes, _body: bytes) -> None:
        if self._channel.is_closed:
            return
        try:
            if method.startswith(RETURN):  # Its confirm follows.
                self._returned.add(int(read_properties(header)["message_id"].removeprefix(f"{self._name}-")))
            else:
                self._confirm(*_CONFIRM.unpack_from(method), acked=method.startswith(ACK))
        except (ValueError, LookupError, struct.error) as error:
            raise InvalidFrameError(f"a confirm or return cannot be read: {error!r}") from error

    def _confirm(self, tag: int, bits: int, *, acked: bool) -> None:
        for settled in self._until(tag) if bits & MULTIPLE else [tag]:
            confirms, index, destination = self._open.pop(settled)
            if remaining := self._unconfirmed.pop(destination) - 1:
                self._unconfirmed[destination] = remaining
            returned = settled in self._returned
            confirms.settle(index, Confirm.DROPPED if returned else Confirm.ACCEPTED if acked else Confirm.REFUSED)
            self._returned.discard(settled)
        if self._waiting:
            self._send_waiting()

    def _until(self, last: int) -> list[int]:
        """Return the unconfirmed tags up to and including `last`."""
        return list(takewhile(lambda tag: tag <= last, self._open))

    def _on_closed(self, closing: asyncio.Future[Any]) -> None:
        reason = None if closing.cancelled() else closing.exception()
        error = AMQPChannelError(f"the channel closed before a confirm came: {reason!r}")
        for confirms, _, _ in chain(self._open.values(), *self._waiting.values()):
            confirms.fail(error)
        self._open.clear()
        self._waiting.clear()


class _Confirms:
    """Collects the confirms of a batch of messages. The future `all` completes when the last confirm arrives."""

    def __init__(self, results: list[Confirm | None], count: int) -> None:
        self.all: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.results = results
        self._missing = count

    def settle(self, index: int, confirm: Confirm) -> None:
        """Set the result of one message."""
        self.results[index] = confirm
        self._missing -= 1
        if not self._missing and not self.all.done():
            self.all.set_result(None)

    def fail(self, error: Exception) -> None:
        """Mark the batch as failed, because no further confirms will arrive."""
        if not self.all.done():
            self.all.set_exception(error)


def max_payload(channel: AbstractChannel) -> int:
    """Return the maximum frame payload in bytes on the channel's connection."""
    return (channel.connection.connection_tune.frame_max or _FRAME_MAX) - _FRAME_OVERHEAD


def _frames(publication: Publication, message_id: str | None, channel: int, limit: int) -> list[bytes]:
    """Encode method, header and body frames (AMQP 0-9-1, sections 2.3.5.1 and 4.2.6). Splits the body at `limit` bytes.

    The general encoder of pamqp takes four times as long.
    """
    body = publication.body
    method = _method_frame(publication.exchange, publication.routing_key, publication.mandatory, channel)
    header = _header(publication, message_id)
    if len(header) > limit:
        header = _header(fitted(publication, message_id, limit), message_id)
    parts = [method, *frame(HEADER, channel, header)]
    for start in range(0, len(body), limit):
        parts += frame(BODY, channel, body[start : start + limit])
    return parts


@lru_cache(maxsize=1024)
def _method_frame(exchange: str, routing_key: str, mandatory: bool, channel: int) -> bytes:  # noqa: FBT001 - cached by position
    """Encode a Basic.Publish method frame.

    Its arguments are a reserved short, two short strings, and the bits `mandatory` and `immediate`.
    """
    arguments = (PUBLISH, b"\0\0", _short(exchange), _short(routing_key), bytes((mandatory,)))
    return b"".join(frame(METHOD, channel, b"".join(arguments)))


def fitted(publication: Publication, message_id: str | None, limit: int) -> Publication:
    """Drop optional headers until the content header fits into one frame.

    Args:
        message_id: ID to send with the message; counts towards the header size.
        limit: largest payload of a frame, bytes.

    Raises:
        ValueError: the header is too large even without the optional ones.
    """
    shed: list[str] = []
    fitting, left = publication, [name for name in publication.sheds if name in publication.headers]
    while (size := len(_header(fitting, message_id))) > limit:
        if not left:
            raise ValueError(f"its properties and headers have {size} bytes; the broker's frame size is {limit}")
        shed.append(left.pop(0))
        fitting = publication._replace(headers={n: v for n, v in publication.headers.items() if n not in shed})
    if shed:
        log.warning("publication.headers_shed", exchange=publication.exchange, headers=shed)
    return fitting


def _header(publication: Publication, message_id: str | None) -> bytes:
    """Encode a content header: class, weight, body size, property flags, and the properties in flag order."""
    flags = _CONTENT_TYPE | _MODE
    properties = _short(publication.content_type)
    if publication.content_encoding:
        flags |= _CONTENT_ENCODING
        properties += _short(publication.content_encoding)
    if publication.headers:
        flags |= _HEADERS
        properties += field_table(dict(publication.headers))
    properties += DELIVERY_MODE[publication.persistent].to_bytes()
    if publication.correlation_id:
        flags |= _CORRELATION_ID
        properties += _short(publication.correlation_id)
    if message_id:
        flags |= _MESSAGE_ID
        properties += _short(message_id)
    return _CONTENT.pack(BASIC, 0, len(publication.body), flags) + properties


def _short(text: str) -> bytes:
    """Encode a short string: one octet of length, then UTF-8."""
    encoded = text.encode()
    return len(encoded).to_bytes() + encoded
