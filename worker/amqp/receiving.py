"""Decode deliveries: method, content header and body (AMQP 0-9-1, sections 1.8.3.13 and 4.2.6.1)."""

import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from aiormq.exceptions import InvalidFrameError

from worker.amqp.frames import ID_BYTES
from worker.amqp.lenient import read_short_string, read_table, read_timestamp
from worker.amqp.message import Message

_TAG: Final = struct.Struct(">QB")
_FLAGS: Final = struct.Struct(">H")
_FLAGS_AT: Final = 12
_FIRST_FLAG: Final = 1 << 15
_MORE_FLAGS: Final = 1
_Property = tuple[str, Callable[[bytes], tuple[int, Any]]]


def _octet(value: bytes) -> tuple[int, int]:
    return 1, value[0]


_PROPERTIES: Final[tuple[_Property, ...]] = (
    ("content_type", read_short_string),
    ("content_encoding", read_short_string),
    ("headers", read_table),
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
"""In the order of their flags, from the highest bit down."""


def read_delivery_frames(method: bytes, header: bytes, body: bytes) -> Message:
    """Decode a delivery.

    Args:
        method: payload of Basic.Deliver: consumer tag, delivery tag, redelivered, exchange, routing key.
        header: payload of the content header.
        body: the complete body.

    Raises:
        InvalidFrameError: a frame is truncated. Values set by the publisher are decoded leniently.
    """
    try:
        tag, redelivered, key = _read_arguments(method)
        read = read_properties(header)
    except (ValueError, LookupError, struct.error) as error:
        raise InvalidFrameError(f"a delivery cannot be read: {error}") from error
    return Message(
        tag,
        redelivered,
        body,
        routing_key=key,
        message_id=read.get("message_id") or None,
        content_type=read.get("content_type") or None,
        correlation_id=read.get("correlation_id") or None,
        reply_to=read.get("reply_to") or None,
        user_id=read.get("user_id") or None,
        content_encoding=read.get("content_encoding") or None,
        message_type=read.get("message_type") or None,
        headers=read.get("headers") or {},
        timestamp=read.get("timestamp"),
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
    found: dict[str, Any] = {}
    for name, read in _present(flags):
        size, found[name] = read(header[at:])
        at += size
    if at > len(header):
        raise ValueError("a content header ends within a property")
    return found


@lru_cache(maxsize=64)
def _present(flags: int) -> list[_Property]:
    return [known for position, known in enumerate(_PROPERTIES) if flags & (_FIRST_FLAG >> position)]
