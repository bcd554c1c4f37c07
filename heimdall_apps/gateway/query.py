"""Query parameters of a job."""

from pathlib import Path
from typing import Annotated, Final, get_origin

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, ValidationError
from starlette.datastructures import QueryParams

from heimdall.client.transport.job_message import MAX_BODY_BYTES
from heimdall.inputs.files.reading import ReadOptions, Window
from heimdall.inputs.receivers.given import given_receivers
from heimdall.inputs.text.quantities import parse_quantity
from heimdall.wire.context import MAX_CONTEXT_BYTES
from heimdall.wire.job import MAX_CONFIDENCES, ConfidenceLevel, Priority, SessionId
from heimdall.wire.sigmf import MAX_CHANNELS
from heimdall.wire.time import parse_datetime_ns
from heimdall.wire.transmitter import Propagation, Transmitter
from heimdall.wire.validation import explain
from heimdall_apps.gateway.problems import GatewayProblem

MIN_TIMEOUT_S: Final = 1
MAX_TIMEOUT_S: Final = 60.0
_UNPACKED_BYTES: Final = 4 * MAX_BODY_BYTES
"""Maximum decompressed size of uploaded arrays. A limit is needed because zeros compress a thousandfold."""


def _check_instant(text: str) -> str:
    parse_datetime_ns(text)
    return text


Instant = Annotated[
    str, Field(max_length=64, json_schema_extra={"format": "date-time"}), AfterValidator(_check_instant)
]


Quantity: Final = BeforeValidator(
    lambda given: parse_quantity(given, "a quantity") if isinstance(given, str) else given
)


class JobQuery(BaseModel):
    """Query parameters of a job."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    session_id: SessionId | None = Field(None, description="A label that groups the fixes of one transmitter.")
    context: Annotated[str, Field(max_length=MAX_CONTEXT_BYTES)] | None = Field(
        None,
        description=(
            "Your own fields, as a JSON object of at most 1 KiB. They come back as `context`. The HTTP header "
            "`Heimdall-Context` does the same."
        ),
    )
    confidence: Annotated[list[ConfidenceLevel], Field(max_length=MAX_CONFIDENCES)] = Field(
        [], description="Confidence levels of the ellipses; default: 0.68 and 0.95."
    )
    timeout_s: Annotated[float, Field(ge=MIN_TIMEOUT_S, le=MAX_TIMEOUT_S)] | None = Field(
        None, description="Seconds to wait for the reply. Default: the gateway's --timeout."
    )
    expire: bool = Field(
        False, description="Whether workers may give the job up at the timeout, which keeps them useful under overload."
    )
    priority: Priority = Field("urgent", description="Urgent jobs overtake normal ones. Use `normal` for bulk work.")
    cache_enabled: bool = Field(True, description="Whether a cached model output may be used.")
    continue_on_error: bool = Field(True, description="For batch jobs: if false, the first error fails the whole job.")
    truth: Annotated[str, Field(max_length=128)] | None = Field(
        None,
        description=(
            "The transmitter's true position: LAT,LON, or X,Y if the receivers have local coordinates. Needs a token. "
            "Append `,sigma=50m` if the position is uncertain."
        ),
    )
    within: Annotated[str, Field(max_length=128)] | None = Field(
        None,
        description=(
            "Search area: RADIUS or LAT,LON,RADIUS, with a radius such as 500m or 5km. Use X,Y,RADIUS if the "
            "receivers have local coordinates."
        ),
    )
    band_hz: Annotated[str, Field(max_length=64)] | None = Field(
        None, description="The signal's band as LOW:HIGH, in hertz from the centre frequency, such as -2k:2k."
    )
    propagation: Propagation | None = Field(None, description="How the signal travels.")
    height_m: float | None = Field(
        None, description="Expected height of the transmitter above the ellipsoid, in metres."
    )
    height_sigma_m: float | None = Field(None, description="Standard deviation of `height_m`, in metres.")
    time_sigma_ns: Annotated[float, Field(ge=0, le=1e12)] | None = Field(
        None,
        description=(
            "Standard deviation of the clock error, in nanoseconds. Used for receivers of an uploaded `file` that do "
            "not state one."
        ),
    )
    sample_rate: Annotated[float, Quantity, Field(gt=0, le=1e12)] | None = Field(
        None, description="Sample rate of an uploaded `file`, in hertz, such as 2400000 or 2.4M."
    )
    center_frequency: Annotated[float, Quantity, Field(allow_inf_nan=False)] | None = Field(
        None, description="Centre frequency of an uploaded `file`, in hertz, such as 433.92M."
    )
    datatype: Annotated[str, Field(max_length=32)] | None = Field(None, description="SigMF datatype of a raw `file`.")
    channels: Annotated[int, Field(ge=1, le=MAX_CHANNELS)] | None = Field(
        None, description="Number of interleaved channels in a raw `file`."
    )
    bits: Annotated[int, Field(ge=2, le=32)] | None = Field(
        None, description="Number of significant bits in the integer samples of an uploaded `file`."
    )
    capture: Annotated[int, Field(ge=0)] | None = Field(
        None, description="Which capture to locate, by its index, if an uploaded SigMF `file` has several."
    )
    capture_time: Instant | None = Field(None, description="Time of the first sample of an uploaded `file`.")
    rx: Annotated[list[str], Field(max_length=MAX_CHANNELS)] = Field(
        [], description="A receiver as ID=LAT,LON[,ALT]. Repeat it for each channel of an uploaded `file`."
    )
    in_order: bool = Field(
        False,
        description=(
            "Whether each uploaded `file` is in the order of the table's rows. Three files whose names match no "
            "receiver need this. Names that contradict it are refused."
        ),
    )
    start_s: Annotated[float, Field(ge=0, allow_inf_nan=False)] = Field(
        0.0, description="Skip this many seconds at the start of an uploaded `file`."
    )
    duration_s: Annotated[float, Field(gt=0, allow_inf_nan=False)] | None = Field(
        None, description="Use only this many seconds of an uploaded `file`."
    )

    @classmethod
    def of(cls, query: bytes) -> JobQuery:
        """Parse the query of a request's URL.

        Raises:
            GatewayProblem: a parameter is unknown or not valid.
        """
        if not query:
            return _NOTHING
        params = QueryParams(query)
        given = {name: params.getlist(name) if name in _SEVERAL else params[name] for name in params}
        try:
            return cls.model_validate(given)
        except ValidationError as error:
            raise GatewayProblem("malformed_request", f"query/{explain(error)}") from None

    @property
    def transmitter(self) -> Transmitter | None:
        """The transmitter properties given in the query, which override those in the body.

        Raises:
            GatewayProblem, CaptureError: a property is invalid.
        """
        stated = self.model_dump(include=set(Transmitter.model_fields), exclude_none=True)
        if self.band_hz is not None:
            low, colon, high = self.band_hz.partition(":")
            if not colon:
                raise GatewayProblem("malformed_request", "query/band_hz: it must be LOW:HIGH, such as -2k:2k")
            stated["band_hz"] = [parse_quantity(edge, "query/band_hz") for edge in (low, high)]
        try:
            return Transmitter.model_validate(stated) if stated else None
        except ValidationError as error:
            raise GatewayProblem("malformed_request", f"query/{explain(error)}") from None

    def refuse_those_of_files(self) -> None:
        """Raise GatewayProblem if the query has a parameter that only applies to uploaded files."""
        for name in sorted(self.model_fields_set & _OF_FILES):
            raise GatewayProblem(
                "malformed_request",
                f"query/{name}: this parameter applies only to an uploaded `file`, but the request has none",
            )

    def reading(self, receivers: Path | None) -> ReadOptions:
        """Return the options for reading uploaded files.

        Args:
            receivers: a receiver file, instead of `rx`.

        Raises:
            CaptureError: a receiver is not valid.
        """
        return ReadOptions(
            sample_rate=self.sample_rate,
            center_frequency=self.center_frequency,
            datatype=self.datatype,
            capture_time=self.capture_time,
            receivers=given_receivers(self.rx, receivers),
            channels=self.channels,
            bits=self.bits,
            capture=self.capture,
            unpacked_bytes=_UNPACKED_BYTES,
            window=Window(self.start_s, self.duration_s),
            in_order=self.in_order,
        )


_NOTHING: Final = JobQuery()
_SEVERAL: Final = {name for name, field in JobQuery.model_fields.items() if get_origin(field.annotation) is list}
"""Names of the query parameters that may be repeated."""
_OF_FILES: Final = {name for name, field in JobQuery.model_fields.items() if "`file`" in (field.description or "")}
