"""The outcome of a job: JSON that is stored, sent as the reply, and published in events."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import orjson

from heimdall.wire import events
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE
from heimdall.wire.time import format_datetime_ns

# Members of the whole job, which the event of each sample repeats.
_JOB_FIELDS: Final = (
    "job_id",
    "session_id",
    "capture_time",
    "timestamp",
    "age_ms",
    "model",
    "model_version",
    "center_frequency_hz",
    "input_digest",
    "publisher",
)


@dataclass(slots=True)
class Outcome:
    """The final result or error of a job.

    Attributes:
        body: JSON, as stored and sent.
        error: error code, or None for a result.
        fresh: whether it was computed now, not found in the store.
        storable: whether it may be stored. False for errors that must not replace a stored outcome.
        reason: detail of the error.
        batch: whether it holds one prediction per sample of a batch job.
    """

    body: bytes
    error: str | None
    fresh: bool = True
    storable: bool = True
    reason: str = ""
    batch: bool = False

    @property
    def content_type(self) -> str:
        """Content type of the reply."""
        return PROBLEM_CONTENT_TYPE if self.error else JSON_CONTENT_TYPE


def stored_outcome(body: bytes) -> tuple[Outcome, str | None]:
    """Parse a stored outcome. Returns it with the digest of its input."""
    document = orjson.loads(body)
    reason, batch = document.get("detail", ""), "predictions" in document
    return Outcome(body, document.get("code"), fresh=False, reason=reason, batch=batch), document.get("input_digest")


def event_bodies(outcome: Outcome) -> Iterator[tuple[str, bytes]]:
    """Routing key and body of each event of an outcome: one event per sample."""
    timestamp = format_datetime_ns(time.time_ns())
    if not outcome.batch:
        key = events.FAILED if outcome.error else events.COMPLETE
        yield key, _event(key, timestamp, orjson.Fragment(outcome.body))
        return
    document = orjson.loads(outcome.body)
    shared = {name: document.get(name) for name in _JOB_FIELDS}
    for prediction in document["predictions"]:
        if "code" in prediction:
            origin = {name: shared[name] for name in ("session_id", "publisher")}
            yield events.FAILED, _event(events.FAILED, timestamp, prediction | origin)
        else:
            yield events.COMPLETE, _event(events.COMPLETE, timestamp, shared | prediction)


def _event(key: str, timestamp: str, data: Any) -> bytes:
    return orjson.dumps({"event": key, "timestamp": timestamp, "data": data})
