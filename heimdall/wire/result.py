"""Results, as in replies, in stored outcomes (`heimdall:result:{job_id}`) and in events."""

import os
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal, get_args

from pydantic import BaseModel, ConfigDict, Field

from heimdall.wire.geo import Latitude, Longitude, Point
from heimdall.wire.job import MAX_CONFIDENCE
from heimdall.wire.presenter import presenter
from heimdall.wire.problems import Problem
from heimdall.wire.time import DateTime
from heimdall.wire.transmitter import Within

RESULT_KEY_PREFIX: Final = "heimdall:result:"

Finite = Annotated[float, Field(allow_inf_nan=False)]
NonNegative = Annotated[float, Field(ge=0, allow_inf_nan=False)]
Flag = Literal["few_receivers", "outside_area", "clipped", "stale", "inconsistent", "poor_geometry", "unfamiliar"]
"""The flags that workers send. Released clients refuse any other, so what is new is a `FixWarning`."""
Covariance = Annotated[
    tuple[tuple[Finite, Finite], tuple[Finite, Finite]],
    Field(description="[[ee, en], [en, nn]], east and north, square metres."),
]
Cell = str | float | None
"""A value of a flat row."""
InputDigest = Annotated[
    str, Field(pattern="^blake3:[0-9a-f]{64}$", description="Digest of publisher, metadata and body of the job.")
]


class _Wire(BaseModel):
    # Clients must accept fields that later releases add.
    model_config = ConfigDict(extra="ignore", frozen=True)


class Coordinates(_Wire):
    """A position on WGS84, degrees."""

    latitude: Latitude
    longitude: Longitude


class LocalPosition(_Wire):
    """A position in the frame in which the receivers were given, metres."""

    x_m: Finite
    y_m: Finite
    z_m: Finite | None = None


class SigmaUncertainty(_Wire):
    """For older clients. Use `ellipses` to draw, not these."""

    sigma_x: NonNegative = Field(description="1 sigma towards east, metres.")
    sigma_y: NonNegative = Field(description="1 sigma towards north, metres.")
    theta: Annotated[float, Field(gt=-90, le=90)] = Field(
        description="Angle of the major axis, degrees counter-clockwise from east."
    )
    confidence_interval: Annotated[float, Field(gt=0, lt=1)]


class Ellipse(_Wire):
    """An error ellipse for one confidence level."""

    semi_major_m: NonNegative
    semi_minor_m: NonNegative
    azimuth_deg: Annotated[float, Field(ge=0, lt=180)] = Field(
        description="Of the major axis, clockwise from true north."
    )
    confidence: Annotated[float, Field(gt=0, le=MAX_CONFIDENCE)]
    area_m2: NonNegative


class ModelReference(_Wire):
    """The model version that computed the fix, and its alias."""

    name: str
    version: str
    digest: str
    alias: str


class UsedReceiver(_Wire):
    """A receiver that was used."""

    id: str
    geolocation: Point | None


class IgnoredReceiver(_Wire):
    """A receiver that was not used, and the reason."""

    id: str
    reason: str


class Timings(_Wire):
    """Durations of the stages, milliseconds."""

    queue: NonNegative = Field(description="From delivery to the start of the micro-batch.")
    decode: NonNegative
    features: NonNegative
    inference: NonNegative
    geometry: NonNegative
    total: NonNegative = Field(description="From delivery to the encoded result.")


class Quality(_Wire):
    """Figures on the quality of a fix, whether flagged or not; null = unknown."""

    dop: NonNegative | None = Field(description="Dilution of precision: sigma of the fix over that of one distance.")
    gap_deg: Annotated[float, Field(ge=0, le=360)] | None = Field(
        description="Largest angle without a receiver, seen from the fix."
    )
    consistency: NonNegative | None = Field(
        description="Probability that correctly working receivers disagree as much."
    )
    unfamiliarity: NonNegative | None = Field(description="Squared Mahalanobis distance from the training data.")
    receivers_heard: int = Field(ge=0, description="Number of receivers that hear the transmission.")
    notes: list[str] = Field(description="Reasons of the flags in words, and what could not be checked.")


class FixWarning(_Wire):
    """A doubt about a fix, or an assumption behind it. The nearest flag is raised beside it."""

    code: str = Field(description="Stable name, such as `sky_wave`. Later releases add codes.")
    detail: str = Field(description="The same in words, with figures.")


class MeasuredArrival(_Wire):
    """What was measured at one receiver; null = not measured."""

    id: str
    geolocation: Point
    heard: bool
    coherence: NonNegative | None = Field(None, description="With the reference receiver, 0 to 1.")
    delay_ns: Finite | None = Field(None, description="Arrival after the mean of those that hear, clocks corrected.")
    offset_hz: Finite | None = Field(None, description="Frequency offset from the mean.")
    residual_ns: Finite | None = Field(None, description="Measured delay minus the delay that the fix predicts.")


class Signal(_Wire):
    """The part of the recording that was located."""

    band_hz: tuple[Finite, Finite] = Field(description="[low, high], hertz from the centre frequency.")
    start_s: NonNegative = Field(description="From the first sample.")
    duration_s: NonNegative
    source: str = Field(description="Of the band: `found` in the recording, `stated` by the job, or the `contract`.")


class SignalPath(_Wire):
    """How the signal was taken to travel."""

    propagation: str = Field(description="`ground`, `sky` or `line_of_sight`.")
    height_m: Finite | None = Field(None, description="Estimated: the transmitter's, or the reflection's for `sky`.")
    height_sigma_m: NonNegative | None = None


class SecondPosition(_Wire):
    """Another position that fits the measurements."""

    position: Coordinates
    covariance_m2: Covariance
    ellipses: list[Ellipse] = Field(min_length=1)


class Fix(_Wire):
    """Fields of a located sample."""

    position: Coordinates
    covariance_m2: Covariance
    uncertainty: SigmaUncertainty
    ellipse: Ellipse
    ellipses: list[Ellipse] = Field(min_length=1)
    confidence: Annotated[float, Field(ge=0, le=1)] | None
    geojson: dict[str, Any] = Field(description="An RFC 7946 FeatureCollection: ellipses, largest first, then the fix.")
    receivers_used: list[UsedReceiver]
    receivers_ignored: list[IgnoredReceiver]
    flags: list[Annotated[str, Field(examples=list(get_args(Flag)))]] = Field(description="Accept unknown ones.")
    warnings: list[FixWarning] = []
    quality: Quality | None = Field(None, description="Null if the model's contract has no checks.")
    cache_hit: bool
    arrivals: list[MeasuredArrival] = Field([], description="One per receiver, if the model uses times of arrival.")
    signal: Signal | None = None
    path: SignalPath | None = None
    second_position: SecondPosition | None = None
    within: Within | None = Field(
        None,
        description="The job's header `within` with its centre, if the model has used it.",
        exclude_if=lambda within: within is None,
    )
    local_position: LocalPosition | None = Field(
        None,
        description="If the receivers have local coordinates: see the job's header `frame`.",
        exclude_if=lambda position: position is None,
    )

    @property
    def doubts(self) -> list[str]:
        """The flags and warnings in words, and what could not be checked."""
        return presenter().doubts(self)

    def parts(self) -> list[Signal]:
        """The parts of the recording that were located."""
        return [self.signal] if self.signal else []

    def begins_s(self) -> float | None:
        """Seconds after the capture's time at which a kind of fix has a time of its own."""
        return None

    def caption(self) -> str:
        """What a kind of fix says about its transmitter, in a few words."""
        return ""

    def further_columns(self) -> dict[str, Cell]:
        """What a kind of fix adds to its flat row."""
        return {}


class JobFields(_Wire):
    """Fields of a job as a whole."""

    job_id: str
    session_id: str | None
    capture_time: DateTime | None
    timestamp: DateTime
    age_ms: float | None
    model: ModelReference
    model_version: str
    center_frequency_hz: float | None
    input_digest: InputDigest
    publisher: str | None = Field(None, description="User that published the job; null if unknown.")


class Presentable:
    """Lets a result print briefly, show its map in a notebook, and pass for a feature in GeoPandas or Shapely."""

    def __repr__(self) -> str:
        return presenter().summary(self)

    __str__ = __repr__

    def _repr_html_(self) -> str:
        return presenter().html(self)

    @property
    def __geo_interface__(self) -> dict[str, Any]:
        return presenter().geo_interface(self)

    def rows(self, name: str | None = None) -> list[dict[str, Cell]]:
        """The rows that `--csv` writes, one for each sample. `name` is their `transmission`; default: the job's id."""
        return presenter().flat_rows(self, name)

    def write_map(
        self,
        path: str | os.PathLike[str],
        *,
        marks: Mapping[str, tuple[float, float]] | None = None,
        capture: Any = None,
    ) -> None:
        """Write the page of `--map`.

        Args:
            path: of the HTML file.
            marks: latitude and longitude of known sites, by name; x and y if the receivers have local metres.
            capture: the `Capture` that was located; with it, the page shows spectrogram and correlations.
        """
        presenter().write_map(self, path, marks or {}, capture)


class PresentableFix(Presentable):
    """A result with one fix."""

    def row(self, name: str | None = None) -> dict[str, Cell]:
        """The row that `--csv` writes, as a record for a DataFrame."""
        return self.rows(name)[0]


class LocalizationResult(PresentableFix, JobFields, Fix):
    """Result of a job with one sample."""

    source: str | None = Field(
        None, description="Added by the client if its input names the transmitter.", exclude_if=lambda one: one is None
    )
    inference_time_ms: NonNegative
    timings_ms: Timings


class Prediction(Fix):
    """One located sample of a batch job."""

    sample: int = Field(ge=0)


class BatchResult(Presentable, JobFields):
    """Result of a batch job: a prediction or an error per sample, in the order of the job."""

    predictions: list[Prediction | Problem] = Field(min_length=1)
    total_time_ms: NonNegative
    samples_per_second: NonNegative
    inference_time_ms: NonNegative
    timings_ms: Timings


JobResult = LocalizationResult | BatchResult
