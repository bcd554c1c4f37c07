"""Live results on the topic exchange `heimdall.events`, one event per sample."""

from typing import Final, Literal

from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.problems import Problem
from heimdall.wire.result import JobFields, LocalizationResult, Prediction, PresentableFix
from heimdall.wire.time import DateTime

EXCHANGE: Final = "heimdall.events"
COMPLETE: Final = "localization.complete"
FAILED: Final = "localization.failed"


class SampleResult(PresentableFix, JobFields, Prediction):
    """A located sample of a batch job, with the fields of its job."""


class CompleteEvent(BaseModel):
    """A sample was located; routing key `localization.complete`."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    event: Literal["localization.complete"] = Field(description="The event's name, which is also its routing key.")
    timestamp: DateTime = Field(description="When the event was published, ISO 8601 in UTC.")
    data: LocalizationResult | SampleResult = Field(description="The fix.")


class FailedEvent(BaseModel):
    """A job or a sample could not be located; routing key `localization.failed`."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    event: Literal["localization.failed"] = Field(description="The event's name, which is also its routing key.")
    timestamp: DateTime = Field(description="When the event was published, ISO 8601 in UTC.")
    data: Problem = Field(description="Why there is no fix.")
