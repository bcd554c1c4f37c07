"""Fuzz target for decoding, validating and dead-lettering a job's AMQP properties and headers.

An input holds the property flags and values of a content header, which the harness wraps in a frame. If aiormq cannot
split a frame into properties, closing the connection is acceptable, because a real broker never sends such a frame.
"""

import asyncio
import struct
from random import Random
from typing import Any, Final, cast

import pamqp.commands
import pamqp.constants
import pamqp.encode
import pamqp.frame
from aiormq.exceptions import InvalidFrameError

from heimdall.infra.rabbitmq.frame_reader import FrameReader
from heimdall.infra.rabbitmq.frames import DELIVER
from heimdall.infra.rabbitmq.message import Message, read_delivery_frames
from tests.fuzz import field_tables as wire
from tests.fuzz.mutations import as_json, spoil_bytes, spoil_json
from tests.fuzz.target import REFUSED, TAKEN, Target
from tests.fuzz.targets.recordings import check_refusal
from tests.support.addresses import direct_address
from worker.amqp.session import AmqpSession
from worker.batch.admission import refuse
from worker.batch.messages import dead_letter, is_dead, reply
from worker.jobs.delivery import Delivery, read_delivery
from worker.jobs.reply_to import refuse_reply_to

MAX_BODY_BYTES: Final = 4096
BASIC: Final = 60
CHANNEL: Final = 1
_LOOP: Final = asyncio.new_event_loop()
_MAX_HEADER_BYTES: Final = 131_064
"""Maximum size of encoded headers. Publishing larger headers makes the broker close the connection."""
_SESSION: Final = cast("AmqpSession", object())
_BODIES: Final = (b"{}", b"")
_READ: Final = (b"session_id", b"capture_time", b"deadline_ms", b"confidence", b"cache_enabled", b"continue_on_error")
_ADDRESSES: Final = (
    b"amq.gen-abc",
    direct_address().encode(),
    b"heimdall.reply.alice.q",
    b"heimdall.reply.bob.q",
    b"heimdall.dead",
    b"\xff",
)


def run(data: bytes) -> str:
    """Parse a delivery, and check that a rejected job can still be answered and dead-lettered."""
    try:
        message = delivered(data)
    except InvalidFrameError:
        return REFUSED
    job = read_delivery(_SESSION, message, MAX_BODY_BYTES)
    assert job.reply_to is None or not refuse_reply_to(job.reply_to, message.user_id)
    assert job.suspect in {True, False}
    _check_settling(job)
    return REFUSED if job.error else TAKEN


def delivered(data: bytes) -> Message:
    """Wrap encoded properties in delivery frames, feed them to the parser in two chunks, and return the message.

    Raises:
        aiormq.exceptions.InvalidFrameError: the frame cannot be parsed.
    """
    body = _BODIES[len(data) % len(_BODIES)]
    stream = frames(struct.pack(">HxxQ", BASIC, len(body)) + data, body, redelivered=len(data) % 3 == 1)
    taken: list[Message] = []
    reader = FrameReader(_LOOP)
    reader.intercept(CHANNEL, (DELIVER,), lambda *parts: taken.append(read_delivery_frames(*parts)))
    cut = sum(data[:2]) % len(stream)
    reader.feed_data(stream[:cut])
    reader.feed_data(stream[cut:])
    (message,) = taken
    assert message.body == body
    return message


def frames(header: bytes, body: bytes, *, redelivered: bool) -> bytes:
    """Encode the method, header and body frames of one delivery."""
    deliver = pamqp.commands.Basic.Deliver("consumer", 1, redelivered, "heimdall.iq", "localize")
    content = (
        struct.pack(">BHI", kind, CHANNEL, len(payload)) + payload + b"\xce"
        for kind, payload in ((pamqp.constants.FRAME_HEADER, header), (pamqp.constants.FRAME_BODY, body))
        if payload
    )
    return b"".join((pamqp.frame.marshal(deliver, CHANNEL), *content))


def _check_settling(job: Delivery) -> None:
    if job.error is None:
        return
    check_refusal(job.error)
    failed = refuse(job, job.error)
    assert is_dead(failed)
    answer = reply(failed)
    assert answer is None or answer.routing_key == job.reply_to
    letter = dead_letter(failed, [], "w-1")
    assert not {"CC", "BCC"} & letter.headers.keys()
    assert len(pamqp.encode.field_table(dict(letter.headers))) < _MAX_HEADER_BYTES


def valid(rng: Random) -> bytes:
    """Generate valid AMQP properties and headers for a job."""
    return wire.content(properties(rng, headers(rng)))


def make(rng: Random) -> bytes:
    """Generate a job's AMQP properties, either valid or with unusual headers, unusual values or corrupted bytes."""
    match rng.randrange(6):
        case 0:
            return valid(rng)
        case 1:
            return spoil_bytes(rng, valid(rng))
        case 2 | 3:
            keys = (*_READ, b"claim", b"sigmf", b"x-delivery-count", b"CC", b"BCC", b"x-death", b"", b"\xff")
            odd = [(rng.choice(keys), wire.value(rng)) for _ in range(rng.randrange(1, 4))]
            return wire.content(properties(rng, [*headers(rng), *odd, *_claim(rng)]))
        case _:
            return wire.content(_odd_properties(rng))


def headers(rng: Random) -> list[tuple[bytes, bytes]]:
    """Return a random selection of valid job headers."""
    sound = [
        (b"session_id", wire.long_text(b"s-1")),
        (b"capture_time", wire.long_text(b"2026-01-01T00:00:00.123456789Z")),
        (b"deadline_ms", b"l" + struct.pack(">q", 2**41)),
        (b"confidence", wire.array([b"d" + struct.pack(">d", 0.5), b"f" + struct.pack(">f", 0.95)])),
        (b"cache_enabled", b"t\x01"),
        (b"sigmf", wire.long_text(b"{}")),
    ]
    return [entry for entry in sound if rng.random() < 0.6]


def _claim(rng: Random) -> list[tuple[bytes, bytes]]:
    urls = ("s3://jobs/iq/1", "file:///iq/1", "file:///iq/../../etc/passwd", "http://127.0.0.1/1", "s3://jobs/%2e%2e/1")
    claim: Any = {"url": rng.choice(urls), "size": rng.choice((1, 2**62)), "sha256": "0a" * 32}
    if rng.random() < 0.5:
        claim = spoil_json(rng, claim)
    return [(b"claim", wire.long_text(as_json(rng, claim)))] if rng.random() < 0.3 else []


def properties(rng: Random, headers: list[tuple[bytes, bytes]]) -> dict[str, bytes]:
    """Build properties of a valid job with these headers."""
    encoded = {
        "content_type": wire.short_text(rng.choice((b"application/json", b"application/octet-stream"))),
        "headers": wire.table(headers),
        "correlation_id": wire.short_text(b"c-1"),
        "reply_to": wire.short_text(rng.choice(_ADDRESSES[:3])),
        "message_id": wire.short_text(b"job-1"),
        "user_id": wire.short_text(b"alice"),
    }
    if rng.random() < 0.5:
        encoded |= {"delivery_mode": b"\x02", "priority": b"\x00", "timestamp": struct.pack(">Q", 1_700_000_000)}
    return encoded


def _odd_properties(rng: Random) -> dict[str, bytes]:
    odd = properties(rng, headers(rng))
    for _ in range(rng.randrange(1, 4)):
        name = rng.choice(wire.PROPERTIES)
        if name == "headers":
            odd[name] = wire.table([(b"x", wire.value(rng))])
        elif name in {"delivery_mode", "priority"}:
            odd[name] = bytes([rng.randrange(256)])
        elif name == "timestamp":
            odd[name] = rng.choice((b"\xff" * 8, b"\x00" * 8, rng.randbytes(8)))
        elif name == "reply_to":
            odd[name] = wire.short_text(rng.choice(_ADDRESSES))
        else:
            odd[name] = wire.short_text(rng.randbytes(rng.choice((0, 1, 20, 255))))
    return odd


TARGET: Final = Target("amqp", valid, make, run)
