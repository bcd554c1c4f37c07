"""The result models used in replies, in events and in stored outcomes (`heimdall:result:{job_id}`)."""

import os
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal, get_args

from pydantic import Field

from heimdall.wire.base import WireModel
from heimdall.wire.batch_items import RepeatedInferenceTime, RepeatedTimestamp, RepeatedVersion
from heimdall.wire.context import ReturnedContext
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
"""The quality flags of a fix. Each stands for a class of doubts, and a `FixWarning` names the particular one."""
Covariance = Annotated[
    tuple[tuple[Finite, Finite], tuple[Finite, Finite]],
    Field(description="Covariance of the position, east and north: `[[ee, en], [en, nn]]`, in square metres."),
]
Cell = str | float | None
"""The value of one cell when a result is flattened to a table row."""
InputDigest = Annotated[
    str, Field(pattern="^blake3:[0-9a-f]{64}$", description="Digest of the job's publisher, metadata and body.")
]


class Coordinates(WireModel):
    """A position on WGS84, degrees."""

    latitude: Latitude = Field(description="Degrees north, WGS84.")
    longitude: Longitude = Field(description="Degrees east, WGS84.")


class LocalPosition(WireModel):
    """A position in the frame in which the receivers were given, metres."""

    x_m: Finite = Field(description="Position along the x axis of the receivers' local coordinates, in metres.")
    y_m: Finite = Field(description="Position along the y axis of the receivers' local coordinates, in metres.")
    z_m: Finite | None = Field(None, description="Height, in metres; null if it was not estimated.")


class SigmaUncertainty(WireModel):
    """East and north standard deviations. To draw the uncertainty, use `ellipses`."""

    sigma_x: NonNegative = Field(description="Standard deviation towards the east, in metres.")
    sigma_y: NonNegative = Field(description="Standard deviation towards the north, in metres.")
    theta: Annotated[float, Field(gt=-90, le=90)] = Field(
        description="Angle of the major axis, in degrees counter-clockwise from east."
    )
    confidence_interval: Annotated[float, Field(gt=0, lt=1)] = Field(
        description="The confidence level of the first ellipse. The sigmas do not depend on it."
    )


class Ellipse(WireModel):
    """An error ellipse for one confidence level."""

    semi_major_m: NonNegative = Field(description="Half the length of the longer axis, in metres.")
    semi_minor_m: NonNegative = Field(description="Half the length of the shorter axis, in metres.")
    azimuth_deg: Annotated[float, Field(ge=0, lt=180)] = Field(
        description="Direction of the major axis, in degrees clockwise from true north."
    )
    confidence: Annotated[float, Field(gt=0, le=MAX_CONFIDENCE)] = Field(
        description="Probability that the ellipse contains the transmitter."
    )
    area_m2: NonNegative = Field(description="Area of the ellipse, in square metres.")


class ModelReference(WireModel):
    """The model version that computed the fix, and its alias."""

    name: str = Field(description="The model's name in the registry, or its file name.")
    version: str = Field(description="The model's version in the registry, or `local` if no worker was used.")
    digest: str = Field(description="SHA-256 digest of the ONNX file.")
    alias: str = Field(description="The role in which the model answered: `production`, `canary` or `local`.")


class UsedReceiver(WireModel):
    """A receiver that contributed to the fix."""

    id: str = Field(description="The receiver's id; `channel 0` and so on if the job names no receivers.")
    geolocation: Point | None = Field(description="The position of its antenna; null if the job names no receivers.")


class IgnoredReceiver(WireModel):
    """A receiver that was not used, and the reason."""

    id: str = Field(description="The receiver's id, as the job gives it.")
    reason: str = Field(description="Why the receiver was not used, in words.")


class ReceiverLevel(WireModel):
    """The level and the SNR of one receiver's recording, as the model's features have measured them."""

    id: str = Field(description="The receiver's id; `channel 0` and so on if the job names no receivers.")
    level_dbfs: Finite = Field(description="Mean power, in decibels relative to a tone at full scale.")
    level_dbm: Finite | None = Field(
        None, description="The same power at the antenna, in dBm; null unless the model uses `full_scale_dbm`."
    )
    snr_db: Finite = Field(
        description=(
            "Mean power over the spectrum's noise floor, in decibels. Noise alone gives more than 0 dB, by an amount "
            "that depends on the model's features."
        )
    )


class Timings(WireModel):
    """Durations of the stages, milliseconds."""

    fetch: NonNegative = Field(
        0.0, description="Time that the stores took to deliver the job's claimed files, in milliseconds."
    )
    queue: NonNegative = Field(
        description="Time from delivery to the start of the micro-batch, apart from `fetch`, in milliseconds."
    )
    decode: NonNegative = Field(description="Time to decode this job's samples, in milliseconds.")
    features: NonNegative = Field(description="Time to compute this job's model inputs, in milliseconds.")
    inference: NonNegative = Field(description="Duration of the ONNX runs that the job was part of, in milliseconds.")
    geometry: NonNegative = Field(
        description="Time to compute the fixes, ellipses and GeoJSON of the job's batch, in milliseconds."
    )
    total: NonNegative = Field(description="Time from delivery to the encoded result, in milliseconds.")


class Quality(WireModel):
    """Quality metrics of a fix, reported whether or not it is flagged. Unknown values are null."""

    dop: NonNegative | None = Field(
        description="Dilution of precision: the fix's standard deviation divided by that of a single range measurement."
    )
    gap_deg: Annotated[float, Field(ge=0, le=360)] | None = Field(
        description="Largest angle without a receiver, seen from the fix, in degrees."
    )
    consistency: NonNegative | None = Field(
        description=(
            "P-value of the consistency test: the probability that fault-free receivers would disagree at least this "
            "much."
        )
    )
    unfamiliarity: NonNegative | None = Field(description="Squared Mahalanobis distance from the training data.")
    receivers_heard: int = Field(ge=0, description="Number of receivers that detected the transmission.")
    notes: list[str] = Field(description="Explanations of the flags, and notes on what could not be checked.")


class FixWarning(WireModel):
    """A warning about a fix, or about an assumption behind it. Most warnings also set a flag."""

    code: str = Field(description="The warning's stable code, such as `sky_wave`. Later releases may add codes.")
    detail: str = Field(description="A readable explanation, with the relevant values.")


class MeasuredArrival(WireModel):
    """The measurements at one receiver. Values that were not measured are null."""

    id: str = Field(description="The receiver's id, as the job gives it.")
    geolocation: Point = Field(description="The position of the receiver's antenna.")
    heard: bool = Field(description="Whether the signal was detected at this receiver.")
    coherence: NonNegative | None = Field(None, description="Coherence with the reference receiver, 0 to 1.")
    delay_ns: Finite | None = Field(
        None,
        description=(
            "Time of arrival relative to the mean of all receivers that detected the signal, in nanoseconds, after "
            "clock corrections."
        ),
    )
    sigma_ns: NonNegative | None = Field(
        None, description="Standard deviation of that time, due to noise, multipath and the clock, in nanoseconds."
    )
    offset_hz: Finite | None = Field(None, description="Frequency offset from the receivers' mean, in hertz.")
    residual_ns: Finite | None = Field(
        None, description="Measured delay minus the delay that the fix predicts, in nanoseconds."
    )


class Signal(WireModel):
    """The part of the recording that was located."""

    band_hz: tuple[Finite, Finite] = Field(
        description="Edges of the band as [low, high], in hertz from the centre frequency."
    )
    start_s: NonNegative = Field(description="Start of the part that was used, in seconds from the first sample.")
    duration_s: NonNegative = Field(description="Length of the part that was used, in seconds.")
    source: str = Field(
        description=(
            "Where the band comes from: `found` in the recording, `stated` by the job, or taken from the model's "
            "`contract`."
        )
    )


class SignalPath(WireModel):
    """The propagation path that the fix assumes."""

    propagation: str = Field(description="`ground`, `sky` or `line_of_sight`.")
    height_m: Finite | None = Field(
        None, description="Estimated height of the transmitter, in metres. For a sky wave, the reflection height."
    )
    height_sigma_m: NonNegative | None = Field(None, description="Standard deviation of that height, in metres.")


class SecondPosition(WireModel):
    """Another position that fits the measurements."""

    position: Coordinates = Field(description="The second position that fits the measurements.")
    covariance_m2: Covariance
    ellipses: list[Ellipse] = Field(
        min_length=1, description="The error ellipses of this position, one per requested confidence level."
    )
    local_position: LocalPosition | None = Field(
        None, description="This position in metres, if the receivers were given in local coordinates."
    )


class Candidate(WireModel):
    """One of the positions that a widened ellipse covers, with the uncertainty that it would have by itself."""

    position: Coordinates = Field(description="The position that fits the measurements under one hypothesis.")
    covariance_m2: Covariance
    ellipse: Ellipse = Field(description="Its own error ellipse, at the first requested confidence level.")
    local_position: LocalPosition | None = Field(
        None, description="This position in metres, if the receivers were given in local coordinates."
    )


class Fix(WireModel):
    """An estimated position, with its uncertainty, quality and measurements."""

    position: Coordinates = Field(description="The estimated position of the transmitter.")
    covariance_m2: Covariance
    uncertainty: SigmaUncertainty = Field(
        description="Standard deviations east and north. To draw the uncertainty, use `ellipses`."
    )
    ellipse: Ellipse = Field(description="The first of `ellipses`.")
    ellipses: list[Ellipse] = Field(
        min_length=1, description="The error ellipses, one per requested confidence level, in that order."
    )
    confidence: Annotated[float, Field(ge=0, le=1)] | None = Field(
        description=(
            "The model's own confidence, 0 to 1. If the model gives none, this is the probability that the "
            "transmitter is within 1 km of the fix."
        )
    )
    geojson: dict[str, Any] = Field(
        description="A GeoJSON FeatureCollection (RFC 7946): the ellipses, largest first, any candidates, and the fix."
    )
    receivers_used: list[UsedReceiver] = Field(
        description="The receivers that the model was given, in the order of its inputs."
    )
    receivers_ignored: list[IgnoredReceiver] = Field(
        description="The receivers that were left out, each with the reason."
    )
    receiver_levels: list[ReceiverLevel] = Field(
        [],
        description=(
            "Each receiver's level and SNR, in the job's order, if the model's features or its out-of-distribution "
            "check measure them."
        ),
    )
    flags: list[Annotated[str, Field(examples=list(get_args(Flag)))]] = Field(
        description="Quality flags, such as `poor_geometry`. Be prepared for unknown flags."
    )
    warnings: list[FixWarning] = Field(
        [], description="Warnings about possible problems with the fix, and about assumptions that were made."
    )
    quality: Quality | None = Field(
        None, description="Figures on geometry and consistency; null if the model's contract has no checks."
    )
    cache_hit: bool = Field(description="Whether the model's output came from the cache.")
    arrivals: list[MeasuredArrival] = Field(
        [], description="What was measured at each receiver, if the model uses times of arrival."
    )
    signal: Signal | None = Field(
        None,
        description=(
            "The band and time span that were used for the fix, if the times of arrival were measured from IQ samples."
        ),
    )
    path: SignalPath | None = Field(
        None, description="The assumed propagation and the estimated height, if the model uses them."
    )
    second_position: SecondPosition | None = Field(
        None, description="Another position that fits the measurements, if there is one."
    )
    candidates: list[Candidate] = Field(
        [],
        description=(
            "If the ellipses were widened to cover a doubt: the fix itself, then up to three other likely positions."
        ),
    )
    within: Within | None = Field(
        None,
        description=(
            "The search area that the model used, including its centre. It comes from the job's header `within`."
        ),
        exclude_if=lambda within: within is None,
    )
    local_position: LocalPosition | None = Field(
        None,
        exclude_if=lambda position: position is None,
        description="The position in local coordinates, in metres. Present if the job has the header `frame`.",
    )

    @property
    def doubts(self) -> list[str]:
        """Readable messages for the fix's flags and warnings, and for any checks that could not be made."""
        return presenter().doubts(self)

    def parts(self) -> list[Signal]:
        """Return the bands and time spans of the recording that the fix is based on."""
        return [self.signal] if self.signal else []

    def begins_s(self) -> float | None:
        """Return the fix's offset from the capture time in seconds. It is None unless a subclass overrides this."""
        return None

    def caption(self) -> str:
        """Return a short description of the transmitter. It is empty unless a subclass overrides it."""
        return ""

    def further_columns(self) -> dict[str, Cell]:
        """Return extra columns for the fix's CSV row. There are none unless a subclass overrides this."""
        return {}


class JobFields(WireModel):
    """The result fields that describe the job, rather than an individual fix."""

    job_id: str = Field(description="The job's id, under which its outcome is stored.")
    session_id: str | None = Field(
        description="The label that groups the fixes of one transmitter; null if the job has none."
    )
    capture_time: DateTime | None = Field(
        description=(
            "When the signal was recorded, as ISO 8601. If the job does not say, it comes from times of arrival that "
            "look like Unix time, or is null."
        )
    )
    timestamp: DateTime = Field(description="When the result was computed, as ISO 8601 in UTC.")
    age_ms: float | None = Field(
        description="`timestamp` minus `capture_time`, in milliseconds; null unless the job states that time."
    )
    model: ModelReference = Field(description="The model that computed the result.")
    model_version: str = Field(description="The same as `model.version`.")
    center_frequency_hz: float | None = Field(
        description="The job's centre frequency, in hertz; null if it states none."
    )
    input_digest: InputDigest
    publisher: str | None = Field(None, description="User that published the job; null if unknown.")
    context: ReturnedContext = None


class Presentable:
    """A mixin that gives results a short repr, a map in notebooks, and `__geo_interface__` for GeoPandas."""

    def __repr__(self) -> str:
        return presenter().summary(self)

    __str__ = __repr__

    def _repr_html_(self) -> str:
        return presenter().html(self)

    @property
    def __geo_interface__(self) -> dict[str, Any]:
        return presenter().geo_interface(self)

    def rows(self, name: str | None = None) -> list[dict[str, Cell]]:
        """Return the rows that `--csv` writes, one per item of the job.

        Args:
            name: the value of the `transmission` column. The default is the job id.
        """
        return presenter().flat_rows(self, name)

    def write_map(
        self,
        path: str | os.PathLike[str],
        *,
        marks: Mapping[str, tuple[float, float]] | None = None,
        capture: Any = None,
    ) -> None:
        """Write an HTML report with a map of the result, as `--map` does.

        Args:
            path: the HTML file to write.
            marks: known sites to show, as {name: (latitude, longitude)}. Use (x, y) with local coordinates.
            capture: the `Capture` that was located. If given, the report also shows its spectrogram and correlations.
        """
        presenter().write_map(self, path, marks or {}, capture)


class PresentableFix(Presentable):
    """A result with one fix."""

    def row(self, name: str | None = None) -> dict[str, Cell]:
        """Return the fix as a flat dict with the columns of `--csv`, suitable as a DataFrame record."""
        return self.rows(name)[0]


class LocalizationResult(PresentableFix, JobFields, Fix):
    """The position of one transmitter, with its uncertainty and how it was found.

    Examples:
        >>> result = heimdall.locate("examples/scene.sigmf-meta")
        >>> [ellipse.confidence for ellipse in result.ellipses]
        [0.68, 0.95]
        >>> round(result.row()["latitude"], 2), result.flags
        (45.11, ['stale'])
    """

    source: str | None = Field(
        None,
        exclude_if=lambda source: source is None,
        description="The transmitter's name. The client adds it if its input states one.",
    )
    pooled: int | None = Field(
        None,
        exclude_if=lambda pooled: pooled is None,
        description=(
            "Number of transmissions that were pooled for this fix. The client adds it for a stationary transmitter."
        ),
    )
    inference_time_ms: NonNegative = Field(
        description="Duration of the ONNX runs that the job was part of, in milliseconds."
    )
    timings_ms: Timings = Field(description="Where the job's time went, stage by stage.")

    def further_columns(self) -> dict[str, Cell]:
        """Return the column `pooled` if the source is stationary."""
        return {} if self.pooled is None else {"pooled": self.pooled}


class Prediction(Fix):
    """The fix for one item ("sample") of a batch job."""

    sample: int = Field(ge=0, description="Index of the sample within its batch job, from 0.")
    model_version: RepeatedVersion = None
    inference_time_ms: RepeatedInferenceTime = None
    timestamp: RepeatedTimestamp = None


class BatchResult(Presentable, JobFields):
    """The result of a batch job, with a fix or an error for each of its items, in order."""

    predictions: list[Prediction | Problem] = Field(
        min_length=1, description="A fix or a problem for each sample, in the order of the job."
    )
    total_time_ms: NonNegative = Field(description="Time from delivery to the encoded result, in milliseconds.")
    samples_per_second: NonNegative = Field(
        description="Throughput: the number of predictions per second of `total_time_ms`."
    )
    inference_time_ms: NonNegative = Field(
        description="Duration of the ONNX runs that the job was part of, in milliseconds."
    )
    timings_ms: Timings = Field(description="Where the job's time went, stage by stage.")


JobResult = LocalizationResult | BatchResult
"""The result of any job: a `BatchResult` if its capture has `windows`."""
