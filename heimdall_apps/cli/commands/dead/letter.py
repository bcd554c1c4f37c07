"""Parse and filter dead-lettered jobs.

Dead letters published by a worker describe the failure in `heimdall-*` headers. Messages that the broker itself
dead-letters carry only `x-death`. An unrouted job is just as its publisher sent it.
"""

import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import islice
from typing import Any, Final

from aio_pika.abc import AbstractIncomingMessage
from blake3 import blake3
from pydantic import ValidationError

from heimdall.errors.jobs import JobError
from heimdall.inference.parsing.digests import digest_with, input_digest
from heimdall.wire.claim import CLAIM_HEADER, claimed_digest
from heimdall.wire.job import JOB_HEADERS, JOB_ID, JobHeaders
from heimdall.wire.problems import DEAD_CODES
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns
from worker.jobs.encoding import decode_body, encoding_of

REPLAYED_HEADERS: Final = frozenset(JOB_HEADERS) - {"deadline_ms"}
"""The job headers that a replay republishes.

The deadline is excluded because it has passed, so the replayed job would fail as `expired`.
"""

_PREFIX: Final = "heimdall-"
_UNFIT: Final = re.compile(r"[^A-Za-z0-9._-]")
_BROKER: Final = "broker:"
_BROKER_REASONS: Final = {
    "expired": "the message expired while it waited in the queue (AMQP property `expiration`)",
    "delivery_limit": "it was delivered more often than the queue's x-delivery-limit allows",
    "maxlen": "the queue was full",
    "rejected": "a consumer rejected it",
}
_MAX_VALUES: Final = 1000
"""A header with more values is left out, as it is from a worker's own letters. A valid one has a few dozen at most.

Any publisher can have the broker dead-letter 100,000 of them, which take tenths of a second to show or to replay.
"""
_KEPT_OF_ID: Final = 100
_KEPT_OF_REASON: Final = 300
DIAGNOSTICS_VERSION: Final = 1
"""Newest version of the diagnostic headers that this release can read. Unversioned headers count as 1."""
MAX_DECODED_BYTES: Final = 64 * 2**20
UNREADABLE: Final = "unreadable"
"""Error code shown for a dead letter that cannot be parsed. Such a message can still be dropped."""
NO_ROUTE: Final = "unrouted"
"""Error code shown for a job in `heimdall.unrouted`."""
_UNKNOWN: Final = "unknown"
CODES: Final = (
    *DEAD_CODES,
    *(f"{_BROKER}{reason}" for reason in (*_BROKER_REASONS, _UNKNOWN)),
    UNREADABLE,
    NO_ROUTE,
)
"""All error codes that a dead letter can have in this release."""
_AGE: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)(s|m|h|d)")
_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Letter:
    """One dead letter, without its body.

    Attributes:
        job_id: the job's ID, or None if it had none.
        code: the error code, or `broker:` and the broker's reason if the broker dead-lettered the message.
        reason: human-readable description of the failure.
        problem_reason: the problem's `reason`, a more exact cause than the code; None if it has none.
        publisher: user that published the job; None if unknown.
        failed_ns: Unix time in nanoseconds; None if unknown.
        body_bytes, body_digest: size and BLAKE3 digest of the body as it was sent.
        input_digest: digest of the job's input, as in the job's outcome.
        headers: the job's headers that a replay needs.
        diagnostics: further facts about the failure: model digest, other jobs in the batch, library versions.
        diagnostics_version: format version of `diagnostics`.
        reply_to: the reply address, set only if the job has not been answered.
    """

    job_id: str | None
    code: str
    reason: str
    problem_reason: str | None = None
    publisher: str | None = None
    worker: str | None = None
    model_version: str | None = None
    failed_ns: int | None = None
    body_bytes: int
    body_digest: str
    input_digest: str = ""
    content_type: str | None = None
    content_encoding: str | None = None
    correlation_id: str | None = None
    routing_key: str | None = None
    reply_to: str | None = None
    headers: Mapping[str, Any] = field(default_factory=dict)
    diagnostics: Mapping[str, Any] = field(default_factory=dict)
    diagnostics_version: int = DIAGNOSTICS_VERSION

    @property
    def batch_job_ids(self) -> list[str]:
        """Ids of the other jobs in the same micro-batch."""
        return [] if self.is_newer else list(self.diagnostics.get("batch-mates", ()))

    @property
    def is_newer(self) -> bool:
        """Whether the diagnostic headers use a newer format than this release knows."""
        return self.diagnostics_version > DIAGNOSTICS_VERSION

    @property
    def failed_at(self) -> str | None:
        """Time of failure, RFC 3339."""
        return None if self.failed_ns is None else format_datetime_ns(self.failed_ns)

    def new_id(self) -> str:
        """Derive a new job ID under which this dead letter can be replayed.

        The same dead letter always gives the same ID, so workers recognise a second replay as a duplicate.
        """
        kept = _UNFIT.sub("_", self.job_id or "job")[:_KEPT_OF_ID]
        seed = "\0".join((self.job_id or "", self.body_digest, str(self.headers.get("sigmf", ""))))
        return f"{kept}.replay-{blake3(seed.encode()).hexdigest()[:12]}"

    def document(self) -> dict[str, Any]:
        """Return the dead letter as the JSON document that `--json` prints."""
        return {
            "job_id": self.job_id,
            "code": self.code,
            "problem_reason": self.problem_reason,
            "reason": self.reason,
            "failed_at": self.failed_at,
            "publisher": self.publisher,
            "worker": self.worker,
            "model_version": self.model_version,
            "content_type": self.content_type,
            "content_encoding": self.content_encoding,
            "correlation_id": self.correlation_id,
            "routing_key": self.routing_key,
            "body_bytes": self.body_bytes,
            "body_digest": self.body_digest,
            "input_digest": self.input_digest,
            "diagnostics_version": self.diagnostics_version,
            "diagnostics": dict(self.diagnostics),
            "headers": dict(self.headers),
        }


def read_letter(message: AbstractIncomingMessage, *, is_unrouted: bool = False) -> Letter:
    """Parse a message from the dead-letter queue. Missing fields become None, and no exception is raised.

    If the message is unrouted, or the broker dead-lettered it (`x-death`), any `heimdall-*` headers came from the job's
    publisher and are not trusted. The publisher is then taken from the broker-validated `user_id`, if present.
    """
    try:
        return _read_unrouted(message) if is_unrouted else _read(message)
    except Exception as error:  # One malformed letter must not hide those behind it.
        return unreadable(message.body, error, message.message_id)


def unreadable(body: bytes, error: Exception, job_id: str | None = None) -> Letter:
    """Return a placeholder `Letter` for an unparsable message, which can be dropped but not replayed."""
    return Letter(
        job_id=job_id if is_job_id(job_id) else None,
        code=UNREADABLE,
        reason=f"the dead letter cannot be read ({type(error).__name__}: {error})"[:_KEPT_OF_REASON],
        body_bytes=len(body),
        body_digest=f"blake3:{blake3(body).hexdigest()}",
    )


def _read_unrouted(message: AbstractIncomingMessage) -> Letter:
    return replace(
        _read(message, may_be_workers=False),
        code=NO_ROUTE,
        reason=f"no worker served its routing key {message.routing_key!r}",
        routing_key=message.routing_key,
        failed_ns=_instant(message.timestamp),
    )


def _read(message: AbstractIncomingMessage, *, may_be_workers: bool = True) -> Letter:
    headers = {name: _text(value) for name, value in (message.headers or {}).items()}
    trusted = may_be_workers and "x-death" not in headers
    death = _first_death(headers)
    omitted = [name for name, value in headers.items() if name != "x-death" and _has_too_many_values(value)]
    headers = {name: value for name, value in headers.items() if name not in omitted}
    added = [name for name in headers if name.startswith(_PREFIX) and name not in REPLAYED_HEADERS]
    fields = {name.removeprefix(_PREFIX): headers[name] for name in added if trusted}
    if omitted:
        fields["omitted-headers"] = omitted
    job_id = fields.pop("job-id", None) or message.message_id
    made_by_worker = "code" in fields
    publisher = _optional(fields.pop("publisher", None) or message.user_id)
    body = blake3(message.body)
    return Letter(
        job_id=str(job_id) if job_id else None,
        code=str(fields.pop("code", None) or f"{_BROKER}{death.get('reason', _UNKNOWN)}"),
        reason=str(fields.pop("reason", None) or _broker_reason(death)),
        problem_reason=_optional(fields.pop("problem-reason", None)),
        publisher=publisher,
        worker=_optional(fields.pop("worker", None)),
        model_version=_optional(fields.pop("model-version", None)),
        failed_ns=_instant(fields.pop("failed-at", None)) or _instant(death.get("time")),
        body_bytes=len(message.body),
        body_digest=f"blake3:{body.hexdigest()}",
        # The worker saw every header; one that was too long is missing from the letter.
        input_digest=str(fields.pop("input-digest", None) or _input_digest(message, publisher, headers)),
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        correlation_id=message.correlation_id,
        routing_key=_optional(fields.pop("routing-key", None)) or _first(death.get("routing-keys")),
        # The worker answers a job before it dead-letters it; the broker does not.
        reply_to=None if made_by_worker else message.reply_to,
        headers={name: headers[name] for name in sorted(REPLAYED_HEADERS & headers.keys())},
        diagnostics_version=int(fields.pop("diagnostics-version", 1)),
        diagnostics=fields,
    )


def _has_too_many_values(value: Any) -> bool:
    """Return whether a header has over `_MAX_VALUES` values, at any depth. It counts no further than that."""
    found = [value]
    for each in found:  # Also visits what is added meanwhile.
        if isinstance(each, list | dict):
            found += islice(each.values() if isinstance(each, dict) else each, _MAX_VALUES)
        if len(found) > _MAX_VALUES:
            return True
    return False


def is_job_id(text: str | None) -> bool:
    """Return whether `text` is a valid job ID."""
    return text is not None and JOB_ID.fullmatch(text) is not None


def decompressed(body: bytes, content_encoding: str | None) -> bytes:
    """Decompress a job's body. Return it unchanged if it is corrupt or would exceed `MAX_DECODED_BYTES`."""
    try:
        encoding = encoding_of(content_encoding)
        return body if encoding is None else decode_body(body, encoding, MAX_DECODED_BYTES)
    except JobError:
        return body


def _input_digest(message: AbstractIncomingMessage, publisher: str | None, headers: Mapping[str, Any]) -> str:
    claimed = None if message.body else _claimed_digest(headers)
    body = decompressed(message.body, message.content_encoding)
    sigmf = headers.get("sigmf")
    metadata = sigmf if isinstance(sigmf, str) else None  # JavaScript clients tend to send an object by mistake.
    digest = input_digest(publisher, message.content_type, metadata, claimed or blake3(body).digest())
    try:
        return digest_with(digest, JobHeaders.model_validate({"within": headers.get("within")}).within)
    except ValidationError:
        return digest


def _claimed_digest(headers: Mapping[str, Any]) -> bytes | None:
    """Return the external dataset's digest from the job's `claim` header, or None if it is missing or invalid."""
    try:
        return claimed_digest(CLAIM_HEADER.validate_json(str(headers.get("claim") or "")))
    except ValidationError:
        return None


def _first_death(headers: Mapping[str, Any]) -> Mapping[str, Any]:
    deaths = headers.get("x-death")
    first = deaths[0] if isinstance(deaths, list) and deaths else None
    return first if isinstance(first, dict) else {}


def _broker_reason(death: Mapping[str, Any]) -> str:
    death_reason = str(_text(death.get("reason", "")))
    return _BROKER_REASONS.get(death_reason, "the letter does not say why") + (
        f" ({_text(death['queue'])})" if "queue" in death else ""
    )


def _instant(value: Any) -> int | None:
    if isinstance(value, datetime):
        return int(value.timestamp()) * NANOSECONDS
    if not isinstance(value, str):
        return None
    try:
        return parse_datetime_ns(value)
    except ValueError:
        return None


def _first(values: Any) -> str | None:
    return str(_text(values[0])) if isinstance(values, list) and values else None


def _text(value: Any) -> Any:
    """Decode a header value if it is bytes, since some clients send text that way."""
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _optional(value: Any) -> str | None:
    return None if value is None else str(value)


@dataclass(frozen=True, slots=True)
class Selection:
    """A filter for dead letters. A message matches if it meets all the given conditions.

    Attributes:
        since_ns: Unix time in nanoseconds; letters without a time of failure never match.
        reasons: values of `Letter.problem_reason`.
    """

    jobs: frozenset[str] = frozenset()
    codes: frozenset[str] = frozenset()
    since_ns: int | None = None
    reasons: frozenset[str] = frozenset()

    @property
    def everything(self) -> bool:
        """Whether the filter has no conditions, and so matches every dead letter."""
        return not (self.jobs or self.codes or self.reasons or self.since_ns is not None)

    def __contains__(self, letter: Letter) -> bool:
        if self.jobs and letter.job_id not in self.jobs:
            return False
        if self.codes and letter.code not in self.codes:
            return False
        if self.reasons and letter.problem_reason not in self.reasons:
            return False
        return self.since_ns is None or (letter.failed_ns is not None and letter.failed_ns >= self.since_ns)


def since(text: str, now_ns: Callable[[], int] = time.time_ns) -> int:
    """Convert an RFC 3339 timestamp, or an age such as `90s`, `30m`, `2h` or `7d`, to Unix nanoseconds.

    Raises:
        ValueError: the text is neither a timestamp nor an age.
    """
    age = _AGE.fullmatch(text)
    if age is not None:
        return now_ns() - int(float(age[1]) * _SECONDS[age[2]] * NANOSECONDS)
    try:
        return parse_datetime_ns(text)
    except ValueError:
        raise ValueError(
            f"{text!r:.40} is neither an age (90s, 30m, 2h, 7d) nor a time such as 2026-01-01T12:00:00Z"
        ) from None
