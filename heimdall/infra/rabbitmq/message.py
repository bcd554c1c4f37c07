"""Decode a delivered message from its frames (AMQP 0-9-1, sections 1.8.3.13 and 4.2.6.1).

Properties and headers are decoded leniently, because the broker forwards whatever bytes a publisher puts there. A
strict decoder would drop the connection at every redelivery and interrupt all other jobs in flight. With lenient
decoding, the message arrives and is rejected like any other invalid job.
"""

import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from functools import lru_cache
from typing import Any, Final

import pamqp.decode
from aiormq.exceptions import InvalidFrameError

from heimdall.infra.rabbitmq.frames import ID_BYTES
from heimdall.infra.rabbitmq.tables import read_table

UNREADABLE: Final = "heimdall-unreadable"
"""Header that replaces a header table that could not be read. Its value is the name of the error."""

_TIMESTAMP_BYTES: Final = 8
_LENGTH_BYTES: Final = 4
_FAILURES: Final = (ValueError, TypeError, LookupError, ArithmeticError, OSError, RecursionError, struct.error)

_read_timestamp = pamqp.decode.timestamp
_TAG: Final = struct.Struct(">QB")
_FLAGS: Final = struct.Struct(">H")
_FLAGS_AT: Final = 12
_FIRST_FLAG: Final = 1 << 15
_MORE_FLAGS: Final = 1
_Property = tuple[str, Callable[[bytes], tuple[int, Any]]]


@dataclass(eq=False, slots=True)
class Message:
    """A message delivered by the broker.

    Attributes:
        delivery_tag: the broker's tag, valid only on the channel that delivered the message.
        redelivered: whether the broker has delivered the message before.
        routing_key: routing key that the message was published with.
        headers: decoded headers. Never copy them all to another message.
        message_type: the AMQP property `type`. RabbitMQ sets it to `amqp-1.0` if the body uses that protocol's
            encoding.
        timestamp: the publisher's timestamp, in whole seconds.
    """

    delivery_tag: int
    redelivered: bool
    body: bytes
    routing_key: str | None = None
    message_id: str | None = None
    content_type: str | None = None
    correlation_id: str | None = None
    reply_to: str | None = None
    user_id: str | None = None
    content_encoding: str | None = None
    message_type: str | None = None
    headers: dict[str, Any] = field(default_factory=dict)
    timestamp: datetime | None = None
    priority: int = 0


def tolerate_bad_content() -> None:
    """Make pamqp decode properties and headers leniently in this process.

    pamqp has no public hook for this, so its `METHODS` table is patched. pyproject.toml therefore restricts the pamqp
    version, and a test fails if the table disappears.
    """
    pamqp.decode.METHODS |= {"shortstr": read_short_string, "table": read_headers, "timestamp": read_timestamp}


def read_short_string(value: bytes) -> tuple[int, str]:
    """Read a short string: a length octet, then that many octets (AMQP 0-9-1, section 4.2.5.3).

    Invalid UTF-8 is replaced by `?`, one per octet, so that the text still fits a short string.

    Returns:
        Number of bytes read, and the text.
    """
    if not value:
        raise ValueError("a short string lacks its length byte")
    length = value[0]
    if len(value) <= length:
        raise ValueError(f"a short string announces {length} bytes, but has only {len(value) - 1}")
    return length + 1, value[1 : length + 1].decode(errors="replace").replace("\ufffd", "?")


def read_headers(value: bytes) -> tuple[int, Any]:
    """Read a field table, and return the number of bytes consumed and the table.

    A malformed table is skipped using its length field (AMQP 0-9-1, section 4.2.5.5).
    """
    try:
        return read_table(value)
    except _FAILURES as error:
        length = int.from_bytes(value[:_LENGTH_BYTES], "big")
        return _LENGTH_BYTES + length, {UNREADABLE: type(error).__name__}


def read_timestamp(value: bytes) -> tuple[int, Any]:
    """Read a timestamp, and return the number of bytes consumed and the time (None if out of range)."""
    try:
        return _read_timestamp(value)
    except _FAILURES:
        return _TIMESTAMP_BYTES, None


def _octet(value: bytes) -> tuple[int, int]:
    return 1, value[0]


_PROPERTIES: Final[tuple[_Property, ...]] = (
    ("content_type", read_short_string),
    ("content_encoding", read_short_string),
    ("headers", read_headers),
    ("delivery_mode", _octet),
    ("priority", _octet),
    ("correlation_id", read_short_string),
    ("reply_to", read_short_string),
    ("expiration", read_short_string),
    ("message_id", read_short_string),
    ("timestamp", read_timestamp),
    ("message_type", read_short_string),
    ("user_id", read_short_string),
    ("app_id", read_short_string),
    ("cluster_id", read_short_string),
)
"""Name and decoder of each message property, in the order of the property flags from the highest bit down."""


def read_delivery_frames(method: bytes, header: bytes, body: bytes) -> Message:
    """Decode a delivery.

    Args:
        method: payload of Basic.Deliver: consumer tag, delivery tag, redelivered, exchange, routing key.
        header: payload of the content header.

    Raises:
        InvalidFrameError: a frame is truncated. Values set by the publisher are decoded leniently.
    """
    try:
        tag, redelivered, key = _read_arguments(method)
        properties = read_properties(header)
    except (ValueError, LookupError, struct.error) as error:
        raise InvalidFrameError(f"a delivery cannot be read: {error}") from error
    return Message(
        tag,
        redelivered,
        body,
        routing_key=key,
        message_id=properties.get("message_id") or None,
        content_type=properties.get("content_type") or None,
        correlation_id=properties.get("correlation_id") or None,
        reply_to=properties.get("reply_to") or None,
        user_id=properties.get("user_id") or None,
        content_encoding=properties.get("content_encoding") or None,
        message_type=properties.get("message_type") or None,
        headers=properties.get("headers") or {},
        timestamp=properties.get("timestamp"),
        priority=properties.get("priority", 0),
    )


def _read_arguments(method: bytes) -> tuple[int, bool, str]:
    at = ID_BYTES
    at += 1 + method[at]
    tag, redelivered = _TAG.unpack_from(method, at)
    at += _TAG.size
    at += 1 + method[at]
    return tag, bool(redelivered), method[at + 1 : at + 1 + method[at]].decode(errors="replace")


def read_properties(header: bytes) -> dict[str, Any]:
    """Decode the properties of a content header.

    Raises:
        ValueError, LookupError, struct.error: the header is truncated.
    """
    (flags,) = _FLAGS.unpack_from(header, _FLAGS_AT)
    at = _FLAGS_AT + _FLAGS.size
    more = flags
    while more & _MORE_FLAGS:  # Flags of properties that AMQP 0-9-1 does not define.
        (more,) = _FLAGS.unpack_from(header, at)
        at += _FLAGS.size
    properties: dict[str, Any] = {}
    for name, read in _present(flags):
        size, properties[name] = read(header[at:])
        at += size
    if at > len(header):
        raise ValueError("a content header ends within a property")
    return properties


@lru_cache(maxsize=64)
def _present(flags: int) -> list[_Property]:
    return [known for position, known in enumerate(_PROPERTIES) if flags & (_FIRST_FLAG >> position)]
