"""A job's message properties and headers, and the JSON bodies: IQ for manual tests, and times of arrival.

SigMF Recordings, the other kind of body, are described in `heimdall.wire.sigmf`.
"""

import math
import re
from numbers import Integral, Real
from typing import Annotated, Any, Final, Literal, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    Json,
    SkipValidation,
    WithJsonSchema,
    field_validator,
    model_validator,
)

from heimdall.wire.claim import ClaimHeader
from heimdall.wire.context import CONTEXT_HEADER, ContextText
from heimdall.wire.geo import Receiver
from heimdall.wire.labels import TRUTH_SIGMA_HEADER
from heimdall.wire.sigmf import MAX_CHANNELS, MAX_SAMPLES_PER_JOB
from heimdall.wire.text import ShownText, abridged
from heimdall.wire.time import DateTime
from heimdall.wire.transmitter import Transmitter, Within

EXCHANGE: Final = "heimdall.iq"
UNROUTED: Final = "heimdall.unrouted"
ROUTING_KEY: Final = "localize"
Priority = Literal["urgent", "normal"]
"""Whether a caller is waiting for a job. Urgent jobs overtake normal ones."""
MIN_URGENT_PRIORITY: Final = 5
"""Lowest value of the AMQP property `priority` that makes a job urgent, as it does in RabbitMQ's quorum queues."""
SIGMF_CONTENT_TYPE: Final = "application/octet-stream"
JSON_CONTENT_TYPE: Final = "application/json"
PROBLEM_CONTENT_TYPE: Final = "application/problem+json"
JOB_ID: Final = re.compile(r"[A-Za-z0-9._-]{1,128}", re.ASCII)
MAX_CORRELATION_ID: Final = 255
NO_TRUTH: Final = "null"
"""The value of the `truth` header that means "no ground truth", overriding any SigMF annotations."""
LENIENT_HEADERS: Final = ("frame", "within")
"""Headers whose invalid values cause only a warning.

These names are common words without our prefix, so a publisher or a broker may use them for something else.
"""
CALLER_HEADER: Final = "heimdall-caller"
"""Tells apart the callers that share one reply address, such as those of a gateway. Under load, they take turns."""
REFUSED_HEADER: Final = "heimdall-refused"
"""Number of requests that a gateway has refused for overload since its last job. Workers count them as given up."""
MAX_SIGMF_HEADER_BYTES: Final = 64 * 1024
MAX_JSON_BODY_BYTES: Final = 1024 * 1024
MAX_SESSION_ID: Final = 128
MAX_CONFIDENCES: Final = 8
DEFAULT_CONFIDENCE: Final = (0.68, 0.95)
MAX_CONFIDENCE: Final = 0.999
MAX_SIGMA_NS: Final = 1e12

ConfidenceLevel = Annotated[float, Field(gt=0, le=MAX_CONFIDENCE, allow_inf_nan=False)]
Metres = Annotated[float, Field(allow_inf_nan=False)]
SessionId = Annotated[ShownText, Field(min_length=1, max_length=MAX_SESSION_ID)]

_EXACT_FLOAT_NS: Final = 1e15
_PAIR: Final = {"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2}
_CHANNEL: Final = {"type": "array", "items": _PAIR, "minItems": 1}
_SAMPLE: Final = {"anyOf": [_CHANNEL, {"type": "array", "items": _CHANNEL, "minItems": 1}]}

# Checked later by numpy as an array; validating 20,000 numbers one by one would be slow.
IqList = Annotated[list[Any], Field(min_length=1), WithJsonSchema(_SAMPLE)]


class JobHeaders(BaseModel):
    """Headers of a job that the worker reads. Others are ignored."""

    # The name of a new header must start with `heimdall-`, because publishers may use any other for themselves.
    model_config = ConfigDict(extra="ignore", frozen=True)

    session_id: SessionId | None = Field(None, description="A label that groups the fixes of one transmitter.")
    capture_time: DateTime | None = Field(
        None,
        description=(
            "When the signal was recorded. Used only if the job has no core:datetime in its SigMF metadata, and no "
            "`capture_time` in its body."
        ),
    )
    deadline_ms: Annotated[int, Field(ge=0)] | None = Field(
        None, description="The job expires at this Unix time, in milliseconds."
    )
    confidence: ConfidenceLevel | Annotated[list[ConfidenceLevel], Field(min_length=1, max_length=MAX_CONFIDENCES)] = (
        Field(DEFAULT_CONFIDENCE, description="One or several confidence levels of the ellipses.")  # type: ignore[assignment]
    )  # pydantic copies a list for each job, and no tuple.
    cache_enabled: bool = Field(True, description="Whether cached model output may be used.")
    continue_on_error: bool = Field(True, description="For batch jobs: if false, the first error fails the whole job.")
    answer: Literal["full", "compact"] = Field(
        "full",
        description="With `compact`, the result's `geojson` has no features, which makes the result much smaller.",
    )
    frame: Json[tuple[Metres, Metres]] | None = Field(
        None,
        description=(
            "Receivers with local coordinates are sent as positions near 0° N 0° E. This header gives the local "
            "coordinates that correspond to 0° N 0° E, as the JSON text `[x, y]` in metres. The result then has a "
            "`local_position`."
        ),
    )
    within: Json[Within] | None = Field(
        None, description="The search area, a circle that contains the transmitter, as JSON text."
    )
    context: ContextText | None = Field(
        None,
        alias=CONTEXT_HEADER,
        description=(
            "The publisher's own fields, as the JSON text of an object of at most 1 KiB. They come back as `context` "
            "in the result, the error and the events."
        ),
    )
    # These two are not checked here, because they never fail a job.
    truth: SkipValidation[str | None] = Field(
        None,
        description=(
            "The transmitter's true position, as JSON text: a GeoJSON Point or null. It does not affect the result."
        ),
    )
    truth_sigma_m: SkipValidation[float | str | None] = Field(
        None,
        alias=TRUTH_SIGMA_HEADER,
        description="Standard deviation of `truth` along each axis, in metres, as a number or as text. Default: 0.",
    )
    sigmf: str | None = Field(None, description="SigMF metadata as JSON text, at most 64 KiB.")
    claim: Json[ClaimHeader] | None = Field(
        None, description="Reference to a dataset stored elsewhere, or a list with one per channel, as JSON text."
    )

    @property
    def warnings(self) -> tuple[str, ...]:
        """Messages about invalid headers that were ignored. See `LENIENT_HEADERS`."""
        return ()

    @property
    def confidences(self) -> tuple[float, ...]:
        """The requested confidence levels in their order, each once."""
        requested = self.confidence
        return (requested,) if isinstance(requested, float) else tuple(dict.fromkeys(requested))


JOB_HEADERS: Final = tuple(field.alias or name for name, field in JobHeaders.model_fields.items())
"""The names of all AMQP headers that a worker reads from a job."""


class JsonJob(BaseModel):
    """Body of an `application/json` job: exactly one of `iq_data` and `iq_samples`."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    iq_data: IqList | None = Field(
        None, description="The samples as [I, Q] pairs, with the shape [N][2] or [receiver][N][2]. Full scale is 1."
    )
    iq_samples: Annotated[list[IqList], Field(min_length=1, fail_fast=True)] | None = Field(
        None,
        description=f"For a batch job: a list of up to {MAX_SAMPLES_PER_JOB} arrays, each in the form of `iq_data`.",
        json_schema_extra={"maxItems": MAX_SAMPLES_PER_JOB},
    )
    sample_rate: Annotated[float, Field(gt=0, le=1e12)] | None = Field(
        None, description="Sample rate, in hertz. Default: the model's sample rate."
    )
    center_frequency: float | None = Field(
        None, allow_inf_nan=False, description="Centre frequency of the receivers, in hertz."
    )
    receivers: Annotated[list[Receiver], Field(min_length=1, max_length=MAX_CHANNELS)] | None = Field(
        None, description="One receiver for each channel."
    )
    session_id: SessionId | None = Field(
        None,
        description=(
            "A label that groups the fixes of one transmitter. The message header of the same name overrides it."
        ),
    )
    cache_enabled: bool | None = Field(
        None, description="Whether cached model output may be used. It overrides the message header of the same name."
    )
    transmitter: Transmitter | None = Field(None, description="What is known of the signal and its propagation.")


class Arrival(Receiver):
    """A receiver, together with the time at which one transmission arrived there."""

    arrival_ns: (
        Annotated[int, Field(gt=-(2**63), lt=2**63)] | Annotated[float, Field(gt=-_EXACT_FLOAT_NS, lt=_EXACT_FLOAT_NS)]
    ) = Field(
        description=(
            "Time of arrival, in nanoseconds from any origin that all receivers of the job share. Write Unix time as "
            "an integer, because a float would round it to a multiple of 256 ns."
        )
    )
    arrival_sigma_ns: Annotated[float, Field(ge=0, le=MAX_SIGMA_NS)] | None = Field(
        None,
        description="Standard deviation of this timestamp, in nanoseconds, not counting the clock error. Default: 0.",
    )

    @field_validator("arrival_ns", mode="before")
    @classmethod
    def _is_not_rounded(cls, value: Any) -> Any:
        if type(value) is int:
            return value
        if isinstance(value, bool):
            raise ValueError("must be a number")  # noqa: TRY004 - pydantic reports only this type
        if isinstance(value, Integral):  # pydantic would take numpy's integers for floats.
            return int(value)
        if isinstance(value, Real) and _EXACT_FLOAT_NS <= abs(float(value)) < math.inf:
            raise ValueError(f"{value:g} is too large for a float to hold exactly: write it as an integer")
        return value

    @field_validator("time_error_ns")
    @classmethod
    def _is_exact(cls, value: float | None) -> float | None:
        if value is not None and abs(value) >= _EXACT_FLOAT_NS:
            raise ValueError(
                f"{value:g} is too large for a float to hold exactly: subtract this clock error from arrival_ns instead"
            )
        return value


class Arrivals(BaseModel):
    """The times of arrival of one transmission at several receivers. This is the JSON body of a job without IQ."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    receivers: Annotated[list[Arrival], Field(min_length=1, max_length=MAX_CHANNELS)] = Field(
        description="Each receiver that detected the transmission, with its time of arrival."
    )
    transmitter: Transmitter | None = Field(None, description="What is known of the signal and its propagation.")
    capture_time: DateTime | None = Field(None, description="When the transmission was received, as ISO 8601.")
    center_frequency: float | None = Field(
        None, allow_inf_nan=False, description="Centre frequency of the receivers, in hertz."
    )
    session_id: SessionId | None = Field(
        None,
        description=(
            "A label that groups the fixes of one transmitter. The message header of the same name overrides it."
        ),
    )
    cache_enabled: bool | None = Field(
        None, description="Whether cached model output may be used. It overrides the message header of the same name."
    )

    def __repr__(self) -> str:
        return f"<Arrivals at {abridged(receiver.id for receiver in self.receivers)}>"

    @model_validator(mode="after")
    def _ids_differ(self) -> Self:
        ids = [receiver.id for receiver in self.receivers]
        if len(set(ids)) < len(ids):
            twice = next(name for name in ids if ids.count(name) > 1)
            raise ValueError(f"receiver {twice!r} has more than one time of arrival")
        return self
