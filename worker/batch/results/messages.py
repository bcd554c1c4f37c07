"""Messages published for a settled job: reply, events, dead letter. They never contain all headers of the job."""

import struct
from typing import Any, Final

import pamqp.encode

from heimdall.wire import events
from heimdall.wire.claim import MAX_CLAIM_HEADER_BYTES
from heimdall.wire.job import MAX_SESSION_ID, MAX_SIGMF_HEADER_BYTES, JobHeaders
from heimdall.wire.problems import DEAD_CODES
from worker.amqp.publishing import Publication
from worker.amqp.topology import DEAD, DEAD_ROUTING_KEY
from worker.batch.job import Job
from worker.batch.results.diagnostics import diagnostic_headers
from worker.batch.results.outcome import event_bodies
from worker.jobs.reply_to import reply_publication

# Original headers that a dead letter keeps, because a replay needs them. Others are dropped: CC and BCC would add
# routes.
_REPLAYED: Final = tuple(JobHeaders.model_fields)
_SHED: Final = ("heimdall-reason", "heimdall-worker", "heimdall-model-version", "heimdall-publisher")
_MAX_VALUE_BYTES: Final = 4 * MAX_SESSION_ID
_MAX_BYTES: Final = {"sigmf": MAX_SIGMF_HEADER_BYTES, "claim": MAX_CLAIM_HEADER_BYTES}
_MAX_REASON: Final = 1000
_MAX_ENCODING: Final = 40
"""Characters. A longer value is not a valid encoding, and might not fit into the property."""


def is_dead(job: Job) -> bool:
    """Whether the job's error sends it to the dead-letter queue.

    A stored error is dead-lettered again only if the broker redelivered the job, since the first attempt may have
    failed.
    """
    outcome = job.outcome
    if outcome is None or outcome.error is None or not (outcome.fresh or job.message.redelivered):
        return False
    return outcome.error in DEAD_CODES  # The code may be one of another release, which is not in the table.


def reply(job: Job) -> Publication | None:
    """The reply, or None if the job requests none."""
    outcome = job.outcome
    if outcome is None or job.reply_to is None:
        return None
    return reply_publication(job.reply_to, outcome.body, outcome.content_type, job.message.correlation_id)


def event_publications(job: Job) -> list[Publication]:
    """The job's events. For a stored outcome only after a redelivery, since they may not have been published before."""
    # A message without an id is not a job. If a binding routed events to the job queue, they would cause further
    # events.
    if job.outcome is None or job.job_id is None or not (job.outcome.fresh or job.message.redelivered):
        return []
    return [Publication(events.EXCHANGE, key, body, "application/json") for key, body in event_bodies(job.outcome)]


def dead_letter(job: Job, instance: str) -> Publication:
    """The body as received, with headers that describe the error, the job, its publisher and this worker."""
    assert job.outcome is not None
    about = {
        "heimdall-job-id": job.job_id or job.message.message_id,
        "heimdall-code": job.outcome.error,
        "heimdall-reason": job.outcome.reason[:_MAX_REASON],
        "heimdall-publisher": job.message.user_id,
        "heimdall-worker": instance,
        "heimdall-model-version": job.version.record.version if job.version else None,
    }
    original, diagnostics = _original(job), diagnostic_headers(job)
    return Publication(
        exchange=DEAD,
        routing_key=DEAD_ROUTING_KEY,
        body=job.message.body,
        content_type=job.content_type,
        content_encoding=(job.message.content_encoding or "")[:_MAX_ENCODING] or None,
        mandatory=True,
        persistent=True,
        correlation_id=job.message.correlation_id,
        headers=original | {n: value for n, value in about.items() if value is not None} | diagnostics,
        # Dropped first: diagnostics, then facts known elsewhere, then what a replay needs. The code is always kept.
        sheds=(*reversed(diagnostics), *_SHED, *original, "heimdall-job-id"),
    )


def _original(job: Job) -> dict[str, Any]:
    raw = job.message.headers
    kept = {name: raw[name] for name in _REPLAYED if name in raw and _is_valid_size(name, raw[name])}
    # pamqp decodes some header values as bytes, but cannot encode bytes.
    text = {name: v.decode(errors="replace") if isinstance(v, bytes) else v for name, v in kept.items()}
    return {name: value for name, value in text.items() if _is_writable(value)}


def _is_writable(value: Any) -> bool:
    # pamqp decodes values that it cannot encode. One of them would keep the dead letter from ever being published.
    try:
        pamqp.encode.encode_table_value(value)
    except (ValueError, TypeError, ArithmeticError, RecursionError, struct.error):
        return False
    return True


def _is_valid_size(name: str, value: Any) -> bool:
    # Headers over 128 KiB would close the connection, so values longer than any valid one are dropped.
    if isinstance(value, bool | int | float):
        return True
    limit = _MAX_BYTES.get(name, _MAX_VALUE_BYTES)
    return len(value if isinstance(value, bytes) else str(value).encode()) <= limit
