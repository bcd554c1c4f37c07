"""Validate a delivered job's message properties and headers, without reading its body."""

import math
import re
import struct
import time
from datetime import datetime
from typing import Any, Final, NamedTuple

from pydantic import TypeAdapter, ValidationError

from heimdall.errors.jobs import Expired, JobError, MalformedEnvelope, TooLarge
from heimdall.inference.parsing.channels import Fetched
from heimdall.inference.parsing.reading import NO_SIGMF_HEADER, SIGMF_INSTEAD_OF_JSON
from heimdall.inference.parsing.records import record
from heimdall.infra.rabbitmq.message import UNREADABLE, Message
from heimdall.wire.claim import MAX_CLAIM_HEADER_BYTES
from heimdall.wire.context import CONTEXT_HEADER
from heimdall.wire.control import Overload
from heimdall.wire.job import (
    CALLER_HEADER,
    JOB_HEADERS,
    JOB_ID,
    JSON_CONTENT_TYPE,
    LENIENT_HEADERS,
    MAX_CORRELATION_ID,
    MAX_JSON_BODY_BYTES,
    MAX_SIGMF_HEADER_BYTES,
    MIN_URGENT_PRIORITY,
    REFUSED_HEADER,
    JobHeaders,
)
from heimdall.wire.labels import TRUTH_SIGMA_HEADER
from heimdall.wire.problems import ProblemError
from heimdall.wire.time import format_datetime_ns
from worker.amqp.session import AmqpSession
from worker.jobs.encoding import PLAIN, TYPES, decode_body, encoding_of, media_type
from worker.jobs.reply_to import refuse_reply_to

_SUSPICIOUS_DELIVERIES: Final = 2
_JSON_WEIGHT: Final = 3
"""Cost of parsing a byte of JSON, relative to a byte of binary IQ."""
_DEFAULTS: Final = JobHeaders()
_HEADERS: Final = TypeAdapter(JobHeaders)
_LARGEST_SINGLE: Final = 3.4028234e38
_EXACT_SINGLE: Final = 2**24
"""Limit up to which float32 represents every integer exactly."""
_HALF_STEP: Final = 2**28
"""Half the spacing between adjacent float32 values, in units of the float64 spacing (ULP).

A float64 has 29 more mantissa bits, so one float32 step equals 2**29 float64 steps.
"""
_UUID_URN: Final = re.compile(r"urn:uuid:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.ASCII)
# How RabbitMQ marks AMQP 1.0 messages that AMQP 0-9-1 cannot express: by their `type`, and by a header.
_AMQP_1_0: Final = "amqp-1.0"
_BINARY_MESSAGE_ID: Final = "x-message-id"
_READ: Final = frozenset(JOB_HEADERS) - {"truth", TRUTH_SIGMA_HEADER, *LENIENT_HEADERS}
"""Headers that are validated strictly, so that an invalid value fails the job.

The ground-truth headers are excluded, because they are read only after the reply is sent.
"""
_METADATA: Final = frozenset({"sigmf"})


class _PartlyReadHeaders(JobHeaders):
    """A job's parsed headers, together with a warning for each header that was ignored."""

    unparsed: tuple[str, ...] = ()

    @property
    def warnings(self) -> tuple[str, ...]:
        return self.unparsed


class FetchTime(NamedTuple):
    """How long the stores took to deliver a job's files, or to fail.

    Attributes:
        seconds: the duration. Waiting for the worker's own memory is not part of it.
        ended: monotonic time at which the fetch ended, in seconds.
    """

    seconds: float
    ended: float


@record
class Delivery:
    """A job as the broker delivered it.

    Attributes:
        session: the AMQP session that delivered the message. No other session can acknowledge it.
        job_id: the job ID, or None if the message has no valid ID.
        reply_to: the reply address, or None if it is missing or was rejected.
        content_type: media type of the body.
        headers: the parsed job headers, or the defaults if they are invalid.
        error: the error found in the envelope or while fetching the dataset, if any.
        max_body_bytes: maximum size of the decompressed body.
        received: monotonic time of delivery, in seconds.
        fetched: the external dataset that the job's claim refers to, once it has been fetched.
        fetch_time: None unless a store has been asked for that dataset.
    """

    session: AmqpSession
    message: Message
    job_id: str | None
    reply_to: str | None
    content_type: str
    headers: JobHeaders
    error: JobError | None
    max_body_bytes: int
    received: float
    fetched: Fetched | None = None
    fetch_time: FetchTime | None = None

    @property
    def fetch_s(self) -> float:
        """Seconds for which the job has waited for a store."""
        return self.fetch_time.seconds if self.fetch_time else 0.0

    @property
    def open(self) -> bool:
        """Whether the message has been neither acknowledged nor requeued."""
        return self.session.holds(self.message)

    @property
    def held(self) -> bool:
        """Whether the message is `open`, and its AMQP session is still alive to acknowledge it."""
        return self.session.holds(self.message) and not self.session.lost.is_set()

    @property
    def suspect(self) -> bool:
        """Whether this is a suspected poison message, meaning that it was delivered at least twice before."""
        return self.message.redelivered and earlier_deliveries(self.message) >= _SUSPICIOUS_DELIVERIES

    @property
    def urgent(self) -> bool:
        """Whether a caller is waiting for the job, according to its priority."""
        return self.message.priority >= MIN_URGENT_PRIORITY

    @property
    def publisher(self) -> str | None:
        """The publishing user, validated by the broker; None if the message names none."""
        return self.message.user_id

    @property
    def caller(self) -> tuple[str | None, str | bytes | None]:
        """Who waits for the job. Each connection of a client has its own reply address, which a header may divide."""
        name = self.message.headers.get(CALLER_HEADER)
        return self.reply_to or self.publisher, name if isinstance(name, str | bytes) else None

    @property
    def refused_before(self) -> int:
        """Number of requests that the job's gateway has refused since its previous job."""
        count = self.message.headers.get(REFUSED_HEADER)
        return count if isinstance(count, int) and count > 0 else 0

    @property
    def sigmf(self) -> str | bytes | None:
        """The `sigmf` header: unparsed JSON."""
        text = self.message.headers.get("sigmf")
        return text if isinstance(text, str | bytes) else None

    @property
    def dataset(self) -> bytes:
        """The message body, or the fetched data if the job refers to an external dataset."""
        return self.message.body if self.fetched is None else self.fetched.dataset

    @property
    def compressed(self) -> bool:
        """Whether the body has to be decompressed."""
        encoding = self.message.content_encoding
        return encoding is not None and encoding.lower() not in PLAIN

    @property
    def weight_bytes(self) -> int:
        """Estimated cost of the job in bytes, before its body is read. It sizes batches, and picks their thread."""
        if self.compressed:
            return self.max_body_bytes
        return len(self.dataset) * (_JSON_WEIGHT if self.content_type == JSON_CONTENT_TYPE else 1)

    def expiry(self, now_ms: float, overload: Overload | None = None) -> Expired | None:
        """Return an `Expired` error if the job's deadline has passed at Unix time `now_ms`, or else None."""
        deadline_ms = self.headers.deadline_ms
        if deadline_ms is None or now_ms <= deadline_ms:
            return None
        detail = f"the deadline passed {now_ms - deadline_ms:.0f} ms before the job was computed"
        delivered_ms = now_ms - 1000 * (time.monotonic() - self.received)
        if delivered_ms > deadline_ms:
            detail += _why_late(self.message.timestamp, deadline_ms, delivered_ms)
        clock = f"the worker's clock reads {format_datetime_ns(int(now_ms) * 1_000_000)}"
        details = [ProblemError(detail=clock, pointer="deadline_ms", expected=int(now_ms))]
        # Clients recognise an overload as the only detail without a pointer.
        return Expired(detail, [*details, ProblemError(detail=str(overload))] if overload else details)

    def decompressed(self) -> tuple[bytes, JobError | None]:
        """Return the decompressed body and the job's error, if any. On error, the body is returned unchanged."""
        body = self.message.body
        if self.error is not None or self.message.content_encoding is None:
            return body, self.error
        try:
            encoding = encoding_of(self.message.content_encoding)
            return body if encoding is None else decode_body(body, encoding, self.max_body_bytes), None
        except JobError as error:
            return body, error.detach_traceback()


def read_delivery(session: AmqpSession, message: Message, max_body_bytes: int) -> Delivery:
    """Validate a message's properties and headers. Errors are stored in `Delivery.error` instead of raised."""
    job_id = _job_id(message)
    headers, errors = _read_envelope(message, job_id, max_body_bytes)
    if refused := refuse_reply_to(message.reply_to, message.user_id):
        errors.insert(0, refused)
    reply_to, kind = None if refused else message.reply_to, media_type(message.content_type)
    if errors and kind != JSON_CONTENT_TYPE and "sigmf" not in message.headers and UNREADABLE not in message.headers:
        errors.append(MalformedEnvelope(f"for raw samples, {NO_SIGMF_HEADER}"))  # By itself, it is found with the body.
    error = errors[0].joined(errors[1:]) if errors else None
    return Delivery(session, message, job_id, reply_to, kind, headers, error, max_body_bytes, time.monotonic())


def _why_late(published: datetime | None, deadline_ms: int, delivered_ms: float) -> str:
    """Return the explanation for the error message of a job that arrived after its deadline.

    The job may have waited too long in the queue, or the publisher's clock may be behind. The worker cannot tell these
    causes apart, so the text may mention both.
    """
    if published is None:
        return (
            ". It had already expired when it arrived: either it waited in the queue, or the publisher's clock is "
            "behind the worker's"
        )
    published_ms = 1000 * published.timestamp()
    if published_ms > deadline_ms:
        return ". According to its timestamp, it was published after its deadline"
    return (
        f". According to its timestamp, it was published {(delivered_ms - published_ms) / 1000:.0f} s before it "
        "arrived: either it waited that long in the queue, or the publisher's clock is behind the worker's"
    )


def _read_envelope(message: Message, job_id: str | None, max_body_bytes: int) -> tuple[JobHeaders, list[JobError]]:
    """Validate the properties, headers and body size. Return the parsed headers and all errors.

    If they, the properties or the size are not valid, all headers but the context have their defaults.
    """
    errors: list[JobError] = list(map(MalformedEnvelope, _property_faults(message, job_id)))
    if len(message.body) > max_body_bytes:
        errors.append(_too_large(message, max_body_bytes))
    headers = _DEFAULTS
    try:
        headers = _read_headers(message.headers)
    except JobError as error:
        errors.append(error.detach_traceback())
    if errors:
        headers = _context_only(message.headers)
    try:
        if encoding_of(message.content_encoding) is not None and headers.claim is not None:
            errors.append(
                MalformedEnvelope(
                    "content_encoding is set together with a claim; claimed datasets cannot be compressed"
                )
            )
    except JobError as error:
        errors.append(error.detach_traceback())
    return headers, errors


def _too_large(message: Message, max_body_bytes: int) -> TooLarge:
    limit = max_body_bytes
    cure = (
        "send 16-bit samples (ci16_le), store the dataset and send a claim check, or raise the worker's "
        "HEIMDALL_MAX_BODY_BYTES"
    )
    if media_type(message.content_type) == JSON_CONTENT_TYPE:
        limit, cure = min(limit, MAX_JSON_BODY_BYTES), SIGMF_INSTEAD_OF_JSON
    detail = f"the body has {len(message.body)} bytes; the limit is {limit}: {cure}"
    return TooLarge(detail, [ProblemError(detail=detail, pointer="body", expected=limit)])


def _context_only(raw: dict[str, Any]) -> JobHeaders:
    """Return default headers with the job's context, if that is valid. Its publisher needs it to place the error."""
    try:
        return _validated({CONTEXT_HEADER: _plain(CONTEXT_HEADER, raw.get(CONTEXT_HEADER))})
    except MalformedEnvelope:
        return _DEFAULTS


def _job_id(message: Message) -> str | None:
    """Return the message's job ID, or None if it is invalid.

    The `urn:uuid:` prefix that RabbitMQ adds to AMQP 1.0 UUIDs is removed.
    """
    message_id = message.message_id or ""
    if JOB_ID.fullmatch(message_id):
        return message_id
    return message_id.removeprefix("urn:uuid:") if _UUID_URN.fullmatch(message_id) else None


def earlier_deliveries(message: Message) -> int:
    """Return the number of earlier deliveries of a message. A redelivery without a count header counts as 1."""
    # On a first delivery, the header could only come from the publisher.
    count = message.headers.get("x-delivery-count", 1) if message.redelivered else 0
    return count if isinstance(count, int) else 0


def _property_faults(message: Message, job_id: str | None) -> list[str]:
    faults = []
    if message.message_type == _AMQP_1_0:
        faults.append("the body is an AMQP 1.0 value or sequence; send it as a single binary data section")
    if message.message_id is None and _BINARY_MESSAGE_ID in message.headers:
        faults.append("message-id is binary (AMQP 1.0); it must be a string, a ulong or a uuid")
    elif job_id is None:
        faults.append(
            f"message_id is {message.message_id!r:.140}; it must be the job id: 1 to 128 ASCII letters, digits, dots, "
            "underscores or hyphens"
        )
    if media_type(message.content_type) not in TYPES:
        faults.append(f"content_type is {message.content_type!r:.140}; it must be {' or '.join(TYPES)}")
    if len(message.correlation_id or "") > MAX_CORRELATION_ID:
        faults.append(f"correlation_id is longer than {MAX_CORRELATION_ID} characters")
    return faults


def _read_headers(raw: dict[str, Any]) -> JobHeaders:
    if UNREADABLE in raw:
        raise MalformedEnvelope(
            f"the headers cannot be read ({raw[UNREADABLE]}): they are nested too deep, or not valid AMQP"
        )
    values = {name: _plain(name, raw[name]) for name in _READ & raw.keys()}
    if not raw.keys().isdisjoint(LENIENT_HEADERS):
        values |= _lenient_headers(raw)
    if not values:
        return _DEFAULTS
    sigmf = values.get("sigmf")
    if isinstance(sigmf, str) and len(sigmf.encode(errors="replace")) > MAX_SIGMF_HEADER_BYTES:
        raise TooLarge(f"the header `sigmf` is longer than {MAX_SIGMF_HEADER_BYTES} bytes")
    claim = values.get("claim")
    if isinstance(claim, str) and len(claim.encode(errors="replace")) > MAX_CLAIM_HEADER_BYTES:
        raise TooLarge(f"the header `claim` is longer than {MAX_CLAIM_HEADER_BYTES} bytes")
    if values.keys() == _METADATA and isinstance(sigmf, str):  # The metadata is parsed later, with the body.
        return _DEFAULTS
    return _validated(values)


def _states_radius(value: Any) -> bool:
    """Return whether a header is a table with `radius_m`, or text that has it."""
    if isinstance(value, str | bytes | bytearray):
        return "radius_m" in str(value)
    return isinstance(value, dict) and "radius_m" in value


def _lenient_headers(raw: dict[str, Any]) -> dict[str, Any]:
    """Parse the headers whose invalid values do not fail a job (`LENIENT_HEADERS`).

    The result lists a warning for each invalid header under the key `unparsed`.
    """
    values: dict[str, Any] = {"unparsed": []}
    for name in filter(raw.__contains__, LENIENT_HEADERS):
        try:
            header = {name: _plain(name, raw[name])}
            _validated(header)
        except MalformedEnvelope as error:
            if name == "within" and _states_radius(raw[name]):  # It is ours, and not the publisher's own.
                raise
            values["unparsed"].append(f"the header `{name}` was ignored: {error.detail}")
        else:
            values |= header
    return values


def _validated(values: dict[str, Any]) -> JobHeaders:
    try:
        return (_PartlyReadHeaders if values.get("unparsed") else JobHeaders).model_validate(values)
    except ValidationError as error:
        raise MalformedEnvelope.explaining(error, "headers/", _HEADERS) from None


def _plain(name: str, value: Any) -> Any:
    """Normalise a header's value: some clients send text as bytes, and floats in single precision."""
    if isinstance(value, list):
        return [_plain(name, element) for element in value]
    if isinstance(value, float):
        return _unrounded(value)
    if not isinstance(value, bytes):
        return value
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise MalformedEnvelope(f"the header {name} is not UTF-8") from None


def _unrounded(value: float) -> float:
    """Compensate for the rounding of a numeric header that a client sent as float32.

    A short decimal such as 0.9 is restored exactly. Above 2**24, float32 cannot represent every integer, so the
    original value cannot be recovered. Only deadline timestamps are that large. For these, return the latest time that
    rounds to the same float32, so that no job expires early.
    """
    if not abs(value) <= _LARGEST_SINGLE or struct.unpack("f", struct.pack("f", value))[0] != value:
        return value
    return value + _HALF_STEP * math.ulp(value) if value > _EXACT_SINGLE else float(f"{value:.7g}")
