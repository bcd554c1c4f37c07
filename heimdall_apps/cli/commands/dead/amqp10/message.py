"""Parse the sections of an AMQP 1.0 message that are needed to handle a dead letter (AMQP 1.0, section 3.2)."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, ClassVar, Final

from heimdall_apps.cli.commands.dead.amqp10.values import Foreign, Reader, foreign_values

_ANNOTATIONS: Final = 0x72
_PROPERTIES: Final = 0x73
_APPLICATION: Final = 0x74
_DATA: Final = 0x75
_BEFORE_BODY: Final = range(0x70, _DATA)
_FIELDS: Final = (
    "message_id",
    "user_id",
    "to",
    "subject",
    "reply_to",
    "correlation_id",
    "content_type",
    "content_encoding",
)
_DEATHS: Final = "x-opt-deaths"


@dataclass(frozen=True, slots=True)
class Amqp10Message:
    """An AMQP 1.0 message exposed under AMQP 0-9-1 attribute names, so that `read_letter` can parse it.

    Attributes:
        headers: application properties, with `x-death` from the broker's annotations, never from the publisher.
        body: content of the data sections.
        foreign: properties that AMQP 0-9-1 cannot represent; in `headers` they are text.
    """

    headers: Mapping[str, Any]
    body: bytes
    foreign: Mapping[str, Foreign]
    message_id: str | None = None
    user_id: str | None = None
    reply_to: str | None = None
    correlation_id: str | None = None
    content_type: str | None = None
    content_encoding: str | None = None
    routing_key: ClassVar[None] = None
    timestamp: ClassVar[None] = None


def read_message(octets: bytes) -> Amqp10Message:
    """Read a message.

    Raises:
        ValueError: the octets are not a valid message.
    """
    sections, body = _sections(octets)
    application, annotations = sections.get(_APPLICATION) or {}, sections.get(_ANNOTATIONS) or {}
    named = dict(zip(_FIELDS, map(_text, sections.get(_PROPERTIES) or ()), strict=False))
    foreign = foreign_values(application)
    headers = {name: _text(value) if name in foreign else value for name, value in application.items()}
    headers["x-death"] = [_death(death) for death in annotations.get(_DEATHS) or [{}]]
    known = {name: value for name, value in named.items() if name not in ("to", "subject")}
    return Amqp10Message(headers, body, foreign, **known)


def _sections(octets: bytes) -> tuple[dict[int, Any], bytes]:
    """Split a message into its metadata sections, keyed by descriptor, and its body."""
    sections: dict[int, Any] = {}
    body, reader = b"", Reader(octets)
    while reader.more:
        descriptor = reader.descriptor()
        if descriptor in _BEFORE_BODY:
            sections[descriptor] = reader.value()
        elif descriptor == _DATA:
            body += reader.value()
        else:  # No job has such a body, and the broker has not checked it.
            break
    return sections, body


def _death(death: Mapping[str, Any]) -> dict[str, Any]:
    when = death.get("first-time")
    time = {"time": datetime.fromtimestamp(when / 1000, UTC)} if isinstance(when, int) else {}
    return {name: death[name] for name in ("queue", "reason", "routing-keys") if name in death} | time


def _text(value: Any) -> str | None:
    match value:
        case None:
            return None
        case bytes():
            return value.decode(errors="replace")
        case Foreign(_, text):
            return text
        case _:
            return str(value)
