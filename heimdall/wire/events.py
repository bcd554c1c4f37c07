"""Live result events on the topic exchange `heimdall.events`. A batch job gives one event per item."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal

import orjson
from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.problems import Problem
from heimdall.wire.result import JobFields, LocalizationResult, Prediction, PresentableFix
from heimdall.wire.time import DateTime

EXCHANGE: Final = "heimdall.events"
COMPLETE: Final = "localization.complete"
FAILED: Final = "localization.failed"
_JOB_FIELDS: Final = tuple(JobFields.model_fields)
"""The fields that describe a whole job, and are copied into the event of each item of a batch job."""
_ORIGIN_FIELDS: Final = ("session_id", "publisher", "context")
"""Those of them that an error has too."""


class SampleResult(PresentableFix, JobFields, Prediction):
    """The fix for one item of a batch job, together with the fields of that job."""


class CompleteEvent(BaseModel):
    """The event for a successful fix, published with the routing key `localization.complete`."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    event: Literal["localization.complete"] = Field(description="The event's name, which is also its routing key.")
    timestamp: DateTime = Field(description="When the event was published, as ISO 8601 in UTC.")
    data: LocalizationResult | SampleResult = Field(description="The fix.")


class FailedEvent(BaseModel):
    """The event for a failed job or batch item, published with the routing key `localization.failed`."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    event: Literal["localization.failed"] = Field(description="The event's name, which is also its routing key.")
    timestamp: DateTime = Field(description="When the event was published, as ISO 8601 in UTC.")
    data: Problem = Field(description="Why there is no fix.")


def event_body(key: str, timestamp: str, data: object) -> bytes:
    """Encode the event with this routing key."""
    return orjson.dumps({"event": key, "timestamp": timestamp, "data": data})


def events_of_batch(result: Mapping[str, Any], timestamp: str) -> Iterator[tuple[str, bytes]]:
    """Yield the routing key and the body of each item's event, given a batch job's result as parsed JSON."""
    shared = {name: result[name] for name in _JOB_FIELDS if name in result}
    origin = {name: shared[name] for name in _ORIGIN_FIELDS if name in shared}
    for prediction in result["predictions"]:
        if "code" in prediction:
            yield FAILED, event_body(FAILED, timestamp, prediction | origin)
        else:
            yield COMPLETE, event_body(COMPLETE, timestamp, shared | prediction)
