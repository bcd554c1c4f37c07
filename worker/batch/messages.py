"""Build the messages published for a finished job: its reply, its events and its dead letter.

The job's headers are never copied wholesale into these messages.
"""

import platform
import struct
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from typing import Any, Final

import orjson
import pamqp.encode

from heimdall.errors.jobs import TooLarge
from heimdall.wire import events
from heimdall.wire.claim import MAX_CLAIM_HEADER_BYTES
from heimdall.wire.context import CONTEXT_HEADER, MAX_CONTEXT_BYTES
from heimdall.wire.job import JOB_HEADERS, MAX_SESSION_ID, MAX_SIGMF_HEADER_BYTES
from heimdall.wire.problems import Disposition, ErrorCode, ProblemError, error_row
from heimdall.wire.time import format_datetime_ns
from worker.amqp.protocol.publishing import Publication
from worker.amqp.topology import DEAD, DEAD_ROUTING_KEY, TOO_LARGE_ROUTING_KEY
from worker.batch.answers import Answer
from worker.jobs.reply_to import reply_publication

DIAGNOSTICS_VERSION: Final = 1
"""Format version of a dead letter's diagnostic headers.

Increase it when a header changes its meaning or type. Dead letters that carry no version have version 1.
"""
MAX_BATCH_JOB_IDS: Final = 32
"""Maximum number of job IDs that a dead letter lists for the other jobs in its micro-batch.

An ID has up to 128 characters, and the broker closes the connection if the headers exceed 128 KiB.
"""
_LIBRARIES: Final = ("heimdall-worker", "onnxruntime", "numpy")
# Headers that are dropped in this order if a dead letter's headers do not fit into one frame.
_SHED: Final = (
    "heimdall-reason",
    "heimdall-problem-reason",
    "heimdall-worker",
    "heimdall-model-version",
    "heimdall-publisher",
)
_MAX_VALUE_BYTES: Final = 4 * MAX_SESSION_ID
_MAX_BYTES: Final = {
    "sigmf": MAX_SIGMF_HEADER_BYTES,
    "claim": MAX_CLAIM_HEADER_BYTES,
    CONTEXT_HEADER: MAX_CONTEXT_BYTES,
}
_MAX_REASON: Final = 1000
_MAX_ENCODING: Final = 40
"""Maximum length of a dead letter's `content_encoding`, in characters.

A longer value is not a valid encoding, and might not fit into the AMQP property.
"""


def is_dead(answer: Answer) -> bool:
    """Return whether the job must be sent to the dead-letter queue."""
    code = answer.error
    row = None if code is None else error_row(code, answer.reason)  # A stored code may be another release's.
    return row is not None and row.disposition is Disposition.DEAD and is_news(answer)


def reply(answer: Answer) -> Publication | None:
    """Build the reply to a job, or return None if the job requests no reply."""
    delivery = answer.delivery
    if delivery.reply_to is None:
        return None
    return reply_publication(delivery.reply_to, answer.body, answer.content_type, delivery.message.correlation_id)


def too_large_reply(answer: Answer, limit_bytes: int) -> Publication | None:
    """Build the reply that stands in for an outcome which the broker would refuse. The outcome itself stays stored."""
    detail = (
        f"the reply has {len(answer.body)} bytes, but the broker's max_message_size is {limit_bytes}. Look the "
        "outcome up in Redis by the job's id. For a smaller reply, send fewer windows per job, or ask for a compact "
        "answer"
    )
    return reply(answer.replaced_by(TooLarge(detail, [ProblemError(detail=detail, expected=limit_bytes)])))


def event_publications(answer: Answer) -> list[Publication]:
    """Build the event messages that announce a job's outcome."""
    # A message without an id is not a job. If a binding routed events to the job queue, they would cause further
    # events.
    if answer.delivery.job_id is None or not is_news(answer):
        return []
    return [
        Publication(events.EXCHANGE, key, body, "application/json", persistent=True)
        for key, body in event_bodies(answer)
    ]


def event_bodies(answer: Answer) -> Iterator[tuple[str, bytes]]:
    """Yield an event's routing key and body for each batch item in a job's result or error."""
    timestamp = format_datetime_ns(time.time_ns())
    if answer.batch:
        yield from events.events_of_batch(orjson.loads(answer.body), timestamp)
    else:
        key = events.FAILED if answer.error else events.COMPLETE
        yield key, events.event_body(key, timestamp, orjson.Fragment(answer.body))


def dead_letter(answer: Answer, batch_ids: Sequence[str], instance: str) -> Publication:
    """Build the dead letter for a failed job.

    It has the original body, and headers that describe the error, the job, its publisher and this worker.
    """
    delivery, message = answer.delivery, answer.delivery.message
    failure_headers = {
        "heimdall-job-id": delivery.job_id or message.message_id,
        "heimdall-code": answer.error,
        "heimdall-problem-reason": answer.reason,
        "heimdall-reason": answer.detail[:_MAX_REASON],
        "heimdall-publisher": message.user_id,
        "heimdall-worker": instance,
        "heimdall-model-version": answer.version.record.version if answer.version else None,
    }
    original, diagnostics = _headers_for_replay(message.headers), diagnostic_headers(answer, batch_ids)
    is_too_large = answer.error == ErrorCode.TOO_LARGE or len(message.body) > delivery.max_body_bytes
    return Publication(
        exchange=DEAD,
        routing_key=TOO_LARGE_ROUTING_KEY if is_too_large else DEAD_ROUTING_KEY,
        body=message.body,
        content_type=delivery.content_type,
        content_encoding=(message.content_encoding or "")[:_MAX_ENCODING] or None,
        mandatory=True,
        persistent=True,
        correlation_id=message.correlation_id,
        headers=original | {name: value for name, value in failure_headers.items() if value is not None} | diagnostics,
        # Dropped first: diagnostics, then facts known elsewhere, then what a replay needs. The code is always kept.
        sheds=(*reversed(diagnostics), *_SHED, *original, "heimdall-job-id"),
    )


def diagnostic_headers(answer: Answer, batch_ids: Sequence[str]) -> dict[str, Any]:
    """Return the `heimdall-*` headers that describe how a failed job was computed."""
    other_job_ids = [job_id for job_id in batch_ids if job_id != answer.delivery.job_id]
    model = answer.version.reference() if answer.version else {}
    headers = {
        "heimdall-diagnostics-version": DIAGNOSTICS_VERSION,
        "heimdall-failed-at": format_datetime_ns(time.time_ns()),
        "heimdall-input-digest": answer.identity.input_digest,
        "heimdall-routing-key": answer.delivery.message.routing_key,
        "heimdall-model-name": model.get("name"),
        "heimdall-model-digest": model.get("digest"),
        "heimdall-model-alias": model.get("alias"),
        "heimdall-batch-size": len(other_job_ids) + 1,
        "heimdall-batch-mates": other_job_ids[:MAX_BATCH_JOB_IDS],
        "heimdall-versions": _versions(),
    }
    return {name: value for name, value in headers.items() if value is not None}


@cache
def _versions() -> str:
    """Return the versions of the worker, its numerical libraries and Python as one string."""
    libraries = [f"{name} {_version(name)}" for name in _LIBRARIES]
    return ", ".join([*libraries, f"python {platform.python_version()}"])


def _version(name: str) -> str:
    try:
        return version(name)
    except PackageNotFoundError:
        return "unknown"


def is_news(answer: Answer) -> bool:
    """Return whether to announce a finished job: by its events, in the index, and by a dead letter if it needs one.

    A newly computed job is always announced. If the job's result or error was already in Redis, it is announced only
    for a redelivered message, because the first attempt may have been interrupted.
    """
    return answer.fresh or answer.delivery.message.redelivered


def _headers_for_replay(raw: Mapping[str, Any]) -> dict[str, Any]:
    # Keep only the headers that a replay needs. Copying others is unsafe: CC and BCC would add routes.
    kept = {name: raw[name] for name in JOB_HEADERS if name in raw and _is_valid_size(name, raw[name])}
    # A string that is not UTF-8 was decoded as bytes.
    text = {name: v.decode(errors="replace") if isinstance(v, bytes) else v for name, v in kept.items()}
    return {name: value for name, value in text.items() if _is_writable(value)}


def _is_writable(value: Any) -> bool:
    # A value that pamqp cannot encode would keep the dead letter from ever being published.
    try:
        pamqp.encode.encode_table_value(value)
    except ValueError, TypeError, ArithmeticError, RecursionError, struct.error:
        return False
    return True


def _is_valid_size(name: str, value: Any) -> bool:
    # Headers over 128 KiB would close the connection, so values longer than any valid one are dropped.
    if isinstance(value, bool | int | float):
        return True
    limit = _MAX_BYTES.get(name, _MAX_VALUE_BYTES)
    return len(value if isinstance(value, bytes) else str(value).encode()) <= limit
