"""Build and validate the AMQP messages that carry jobs."""

import json
import re
import uuid
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any, Final, get_args

import orjson
from pydantic import ValidationError

from heimdall.client.options import Place
from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.errors.option import Option
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.transmission import frame_of_job
from heimdall.inputs.text.quantities import MAY_BE_METRES, parse_length_m, parse_place
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.claim import Claim
from heimdall.wire.context import CONTEXT_HEADER, read_context
from heimdall.wire.geo import Point
from heimdall.wire.job import (
    JOB_ID,
    JSON_CONTENT_TYPE,
    MAX_CONFIDENCE,
    MAX_SIGMF_HEADER_BYTES,
    SIGMF_CONTENT_TYPE,
    Arrivals,
    JobHeaders,
    Priority,
)
from heimdall.wire.labels import MAX_TRUTH_SIGMA_M, TRUTH_SIGMA_HEADER
from heimdall.wire.transmitter import Within
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from aiormq import spec

REPLY_TO: Final = "amq.rabbitmq.reply-to"
"""RabbitMQ's direct reply-to. It needs no queue, and no permission beyond publishing jobs."""
MAX_BODY_BYTES: Final = 16 * 1024 * 1024
"""The largest message body to send.

RabbitMQ 4 closes the channel on a larger message, which also loses the replies to all other jobs on that channel.
"""
_PERSISTENT: Final = 2
_URGENT: Final = 9  # The highest priority of AMQP 0-9-1.
_KEPT_OF_ID: Final = 100
_DECIMALS: Final = 9  # AMQP decimals are a 32-bit integer and a power of ten.
_compact_json: Final = partial(json.dumps, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
"""Refuses NaN, for which orjson would silently write null."""


@dataclass(frozen=True, slots=True)
class JobMessage:
    """The AMQP message of a job. It is immutable, so that a retry publishes exactly the same message.

    Attributes:
        job_id: sent as the AMQP message id.
        correlation_id: identifies this request. Separate requests with the same job id have different ones.
        body: the SigMF dataset or JSON document.
        headers: see `heimdall.wire.job.JobHeaders`.
        user_id: the publishing user, which the broker validates, or None to omit it.
        reply_to: the reply address, or None if no reply is wanted.
        priority: whether the job overtakes normal ones.
    """

    job_id: str
    correlation_id: str
    body: bytes
    headers: Mapping[str, Any]
    user_id: str | None
    reply_to: str | None = REPLY_TO
    content_type: str = SIGMF_CONTENT_TYPE
    priority: Priority = "normal"

    def properties(self) -> spec.Basic.Properties:
        """Return the AMQP properties of the message, with persistent delivery mode."""
        from aiormq import spec  # noqa: PLC0415 - local commands check jobs too, and start sooner without AMQP

        return spec.Basic.Properties(
            content_type=self.content_type,
            headers=dict(self.headers),
            delivery_mode=_PERSISTENT,
            priority=_URGENT if self.priority == "urgent" else None,
            correlation_id=self.correlation_id,
            reply_to=self.reply_to,
            message_id=self.job_id,
            timestamp=datetime.now(UTC),  # The worker measures the time in the queue from this.
            user_id=self.user_id,
        )


def new_job_id() -> str:
    """Generate a unique job id."""
    return uuid.uuid4().hex


def check_job_id(job_id: str) -> str:
    """Check and return a job id.

    Raises:
        CaptureError: the id is not valid.
    """
    if JOB_ID.fullmatch(job_id) is None:
        raise CaptureError(
            f"the job id {job_id!r} is not valid: use 1 to 128 letters, digits, dots, underscores or hyphens"
        )
    return job_id


def make_job(  # noqa: PLR0913 - the options of a job
    capture: Capture | Arrivals,
    *,
    user_id: str | None,
    job_id: str | None = None,
    session_id: str | None = None,
    confidence: float | Sequence[float] | None = None,
    deadline_ms: int | None = None,
    cache_enabled: bool = True,
    continue_on_error: bool = True,
    compact: bool = False,
    truth: Place | None = None,
    within: Within | None = None,
    context: Mapping[str, Any] | str | None = None,
    priority: Priority | None = None,
    reply_to: str | None = REPLY_TO,
    max_body_bytes: int = MAX_BODY_BYTES,
) -> JobMessage:
    """Build a job message from an IQ capture or from times of arrival.

    Args:
        job_id: 1-128 characters of `[A-Za-z0-9._-]`. By default, a new id is generated.
        session_id: a label that groups the fixes of one source.
        confidence: confidence levels of the ellipses, each in (0, 0.999]. By default, the worker chooses.
        deadline_ms: Unix time in milliseconds after which the job expires.
        cache_enabled: whether cached model output may be used.
        continue_on_error: whether a batch job continues after one of its items fails.
        compact: whether to omit the GeoJSON features from the result.
        truth: the transmitter's ground-truth position.
        within: the area in which the transmitter is known to be.
        context: the caller's own fields, which come back with the outcome.
        priority: whether the job overtakes normal ones. By default, it does not.
        reply_to: the reply address, or None if no reply is wanted.
        max_body_bytes: maximum size of the body.

    Raises:
        CaptureError: an argument is not valid, or the body is too large.
    """
    frame = frame_of_job(capture)
    if isinstance(capture, Arrivals):
        body, content_type, sigmf = capture.model_dump_json(exclude_none=True).encode(), JSON_CONTENT_TYPE, None
    else:
        capture = capture.corrected()
        body, content_type, sigmf = _body(capture, max_body_bytes), SIGMF_CONTENT_TYPE, _metadata(capture)
    return make_raw_job(
        body,
        content_type,
        user_id=user_id,
        job_id=job_id,
        reply_to=reply_to,
        priority=priority,
        session_id=session_id,
        confidence=confidence_header(confidence),
        deadline_ms=None if deadline_ms is None else int(deadline_ms),  # A float would be sent with 32 bits.
        cache_enabled=None if cache_enabled else False,
        continue_on_error=None if continue_on_error else False,
        answer="compact" if compact else None,
        frame=frame and orjson.dumps([frame.origin_x_m, frame.origin_y_m]).decode(),
        within=within and within.model_dump_json(exclude_none=True),
        sigmf=sigmf,
        **truth_headers(truth, frame),
        **context_headers(context),
    )


def make_raw_job(  # noqa: PLR0913 - the properties of a job
    body: bytes,
    content_type: str,
    *,
    user_id: str | None,
    job_id: str | None = None,
    reply_to: str | None = REPLY_TO,
    priority: Priority | None = None,
    **headers: Any,
) -> JobMessage:
    """Build a job message from a body that is already serialised.

    Args:
        body: a SigMF dataset or a JSON document.
        job_id: 1-128 characters of `[A-Za-z0-9._-]`. By default, a new id is generated.
        reply_to: the reply address, or None if no reply is wanted.
        priority: whether the job overtakes normal ones. By default, it does not.
        **headers: see `heimdall.wire.job.JobHeaders`. Headers whose value is None are omitted.

    Raises:
        CaptureError: the id, the priority or a header is not valid.
    """
    checked_id = new_job_id() if job_id is None else check_job_id(job_id)
    present_headers = {name: value for name, value in headers.items() if value is not None}
    _check(present_headers)
    return JobMessage(
        checked_id, uuid.uuid4().hex, body, present_headers, user_id, reply_to, content_type, check_priority(priority)
    )


def check_priority(priority: object) -> Priority:
    """Return a valid priority, with None standing for `normal`, or raise CaptureError."""
    if priority not in (None, *get_args(Priority)):
        raise CaptureError(f"the priority is {priority!r}; it must be 'urgent' or 'normal'")
    return "urgent" if priority == "urgent" else "normal"


def check_job_options(job_id: str | None, session_id: str | None, confidence: float | Sequence[float] | None) -> None:
    """Raise CaptureError if the job id, the session id or a confidence level is invalid."""
    levels = confidence_header(confidence)
    make_raw_job(b"", JSON_CONTENT_TYPE, user_id=None, job_id=job_id, session_id=session_id, confidence=levels)


def check_truth(text: str | None) -> None:
    """Raise CaptureError unless the text of `--truth` is a valid position, in either degrees or metres."""
    if text is not None and not MAY_BE_METRES.fullmatch(_split_sigma(text, option.TRUTH)[0]):
        truth_headers(text, None)


def truth_headers(truth: Place | None, frame: LocalFrame | None, what: str | Option = option.TRUTH) -> dict[str, str]:
    """Return the message headers for a ground-truth position and its uncertainty.

    A position given as text may end with its standard deviation, as in `,sigma=50m`.

    Raises:
        CaptureError: the position is invalid. The message refers to it as `what`.
    """
    if truth is None:
        return {}
    if isinstance(truth, Point):
        return {"truth": truth.model_dump_json()}
    if not isinstance(truth, str):
        truth = ",".join(map(str, truth)) if isinstance(truth, Iterable) else str(truth)
    place, sigma_m = _split_sigma(truth, what)
    headers = {"truth": parse_place(place, what, frame).model_dump_json()}
    if sigma_m:
        headers[TRUTH_SIGMA_HEADER] = str(sigma_m)
    return headers


def _split_sigma(text: str, what: str | Option) -> tuple[str, float]:
    """Split `POSITION,sigma=50m` into the position text and the sigma in metres (0 if absent)."""
    place, *stated = re.split(r",\s*sigma\s*=", text, maxsplit=1)
    sigma_m = parse_length_m(stated[0], Message(what, ": sigma")) if stated else 0.0
    if not 0 <= sigma_m <= MAX_TRUTH_SIGMA_M:
        raise CaptureError(Message(what, f" {text!r}: sigma must be from 0 to {MAX_TRUTH_SIGMA_M / 1000:.0f}km"))
    return place, sigma_m


def context_headers(context: Mapping[str, Any] | str | None) -> dict[str, str]:
    """Return the message header for a job's context, which is given as a mapping or as JSON text.

    Raises:
        CaptureError: the context is not valid.
    """
    if context is None:
        return {}
    try:
        text = context if isinstance(context, str) else _compact_json(dict(context))
    except (TypeError, ValueError) as error:
        raise CaptureError(f"the context cannot be written as a JSON object: {error}") from None
    try:
        read_context(text)
    except ValueError as error:
        raise CaptureError(f"the context {error}") from None
    return {CONTEXT_HEADER: text}


def with_claim(job: JobMessage, claim: Claim) -> JobMessage:
    """Return the message with its body replaced by a claim check, which refers to the body in an external store."""
    return replace(job, body=b"", headers={**job.headers, "claim": claim.model_dump_json()})


def confidence_header(confidence: float | Sequence[float] | None) -> Decimal | list[Decimal] | None:
    """Convert confidence levels for the message header; raise `CaptureError` if one is not valid."""
    if confidence is None:
        return None
    return [_level(level) for level in confidence] if isinstance(confidence, Iterable) else _level(confidence)


def _level(confidence: float) -> Decimal:
    if not 0 < confidence <= MAX_CONFIDENCE:
        raise CaptureError(
            f"the confidence {confidence:g} is not valid: it must be above 0 and at most {MAX_CONFIDENCE}, such as 0.95"
        )
    # The AMQP library sends floats with 32 bits, which would turn 0.9 into 0.8999999761581421.
    return Decimal(str(round(confidence, _DECIMALS)))


def _metadata(capture: Capture) -> str:
    document = capture.metadata()
    try:
        text = orjson.dumps(document, option=orjson.OPT_SERIALIZE_NUMPY)
    except orjson.JSONEncodeError as error:  # Such as nesting deeper than orjson writes.
        raise CaptureError(f"the metadata cannot be written as JSON: {error}") from None
    if len(text) > MAX_SIGMF_HEADER_BYTES:
        raise CaptureError(f"the metadata has {len(text)} bytes; the limit is {MAX_SIGMF_HEADER_BYTES}")
    return text.decode()


def _body(capture: Capture, limit: int) -> bytes:
    body = capture.body()
    if len(body) > limit:
        raise CaptureError(
            Message(
                f"the IQ has {len(body)} bytes, but a message may have at most {limit}: send a shorter part, or "
                "publish it through a claim-check store (",
                option.CLAIMS,
                ")",
            )
        )
    return body


def _check(headers: Mapping[str, Any]) -> None:
    try:
        JobHeaders.model_validate(headers)
    except ValidationError as error:
        raise CaptureError(explain(error)) from None


def resampled_id(job_id: str | None) -> str | None:
    """Derive the job id to use when a job's recording is resampled and sent again.

    The id is deterministic, so retries stay idempotent.
    """
    return None if job_id is None else f"{job_id[:_KEPT_OF_ID]}.resampled"
