"""Live result events on the topic exchange `heimdall.events`. A batch job gives one event per item."""

from typing import Final, Literal

from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.problems import Problem
from heimdall.wire.result import JobFields, LocalizationResult, Prediction, PresentableFix
from heimdall.wire.time import DateTime

EXCHANGE: Final = "heimdall.events"
COMPLETE: Final = "localization.complete"
FAILED: Final = "localization.failed"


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
