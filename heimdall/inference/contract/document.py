"""The model contract: a JSON document that describes how to feed a model and how to read its outputs.

It is read and validated once, when a version is loaded.
"""

from typing import Any, Final, Literal, Self

import orjson
from pydantic import Field, ValidationInfo, field_validator, model_validator

from heimdall.errors import CaptureError
from heimdall.inference.contract.checks import Check
from heimdall.inference.contract.inputs import (
    ARRIVAL_COLUMNS,
    FEATURE_AXES,
    IQ_COLUMNS,
    PATH_COLUMNS,
    RELATIVE_COLUMNS,
    SIGNAL_COLUMNS,
    WITHIN_COLUMNS,
    Document,
    Input,
    LogMelInput,
    Measurement,
    Number,
    Positive,
    ReceiverMaskInput,
)
from heimdall.inference.contract.receivers import ReceiverSet, Slots
from heimdall.inference.contract.timing import Timing
from heimdall.infra.decoding import decode_text
from heimdall.numerics.signal.signal_statistics import SEGMENT
from heimdall.wire.geo import Latitude, Longitude
from heimdall.wire.transmitter import Transmitter

METADATA_KEY: Final = "heimdall.contract"
"""Key of the contract in the `metadata_props` of an ONNX file."""
QUANTISED_FROM: Final = "quantized_from"
"""The model card field that marks a quantised model. It holds the digest of the original."""


def parse_contract(text: bytes) -> Any:
    """Parse a contract's JSON, in any encoding that an editor or a shell may have saved it in.

    Raises:
        orjson.JSONDecodeError: it is not JSON.
    """
    try:
        return orjson.loads(decode_text(text, "its text"))
    except CaptureError as error:
        raise orjson.JSONDecodeError(str(error), "", 0) from None


PositionAxis = Literal["latitude", "longitude", "north", "east"]
EASTWARDS: Final = ("longitude", "east")
CORRELATED_KINDS: Final = ("cholesky", "sigma_rho", "sigma_angle")
"""The kinds of uncertainty output whose three numbers describe a full 2-D covariance."""
OUTPUT_FIELDS: Final = ("output", "unit", "axes", "angle_unit", "of")
"""The fields of `Uncertainty` that describe a graph output, and so do not apply to a constant."""


class Origin(Document):
    """A fixed geographic point relative to which a model expresses positions."""

    latitude: Latitude
    longitude: Longitude


class Position(Document):
    """The contract section that describes how to interpret the model's position output.

    Each coordinate is `raw * scale + offset`, in the coordinate system named by `frame`.
    """

    output: str
    frame: Literal["wgs84_deg", "delta_deg", "enu_m"]
    origin: Origin | Literal["centroid", "signal_centroid"] | None = None
    axes: tuple[PositionAxis, PositionAxis]
    scale: tuple[Number, Number] = (1.0, 1.0)
    offset: tuple[Number, Number] = (0.0, 0.0)
    metres_per_degree: tuple[Positive, Positive] | None = Field(
        None,
        description=(
            "Metres per degree of latitude and of longitude, if training used a flat-Earth approximation. If absent, "
            "WGS84 is used."
        ),
    )

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        expected = {"north", "east"} if self.frame == "enu_m" else {"latitude", "longitude"}
        if set(self.axes) != expected:
            raise ValueError(f"the frame {self.frame} needs the axes {sorted(expected)}, not {list(self.axes)}")
        if (self.frame == "wgs84_deg") != (self.origin is None):
            raise ValueError(
                f"the frame is {self.frame}: delta_deg and enu_m need an origin (a centroid or a fixed position), and "
                "wgs84_deg must not have one"
            )
        if 0.0 in self.scale:
            raise ValueError("scale must not be 0, which would put every fix at the same position")
        return self

    @property
    def unit(self) -> Literal["m", "deg"]:
        """The unit of the position output after its scale and offset have been applied."""
        return "m" if self.frame == "enu_m" else "deg"


class Uncertainty(Document):
    """How to read the uncertainty output, or a constant uncertainty for a graph that has no such output."""

    kind: Literal["sigma", "variance", "log_variance", "cholesky", "sigma_rho", "sigma_angle", "constant"]
    output: str | None = Field(
        None, validate_default=True, description="The graph output to read. Every kind but `constant` needs one."
    )
    sigma_m: Positive | None = Field(
        None,
        validate_default=True,
        description="For the kind `constant`: the standard deviation of every fix along each axis, in metres.",
    )
    unit: Literal["m", "deg"] | None = Field(
        None, description="Unit of the uncertainty. If null, it has the same unit and scaling as the raw position."
    )
    axes: tuple[PositionAxis, PositionAxis] | None = Field(
        None, description="Order of the uncertainty's axes. If null, it is the same as the position's."
    )
    angle_unit: Literal["deg", "rad"] | None = Field(
        None, description="Unit of sigma_angle's angle, measured from the first axis towards the second."
    )
    of: Literal["axis", "total"] = "axis"
    scale: float = Field(
        1.0, gt=0, description="Factor by which the standard deviations are multiplied, to recalibrate them."
    )

    # One validator for each field, because pydantic 2.12 does not name the field whose default it validates.
    @field_validator("output")
    @classmethod
    def _output_if_needed(cls, output: str | None, info: ValidationInfo) -> str | None:
        kind = info.data.get("kind")  # Absent if it is not valid itself.
        if output is None and kind not in {None, "constant"}:
            raise ValueError(f"the kind {kind} needs this field")
        return output

    @field_validator("sigma_m")
    @classmethod
    def _sigma_if_needed(cls, sigma_m: float | None, info: ValidationInfo) -> float | None:
        if sigma_m is None and info.data.get("kind") == "constant":
            raise ValueError("the kind constant needs this field")
        return sigma_m

    @model_validator(mode="after")
    def _fields_fit_kind(self) -> Self:
        unused = OUTPUT_FIELDS if self.kind == "constant" else ("sigma_m",)
        if given := [name for name in unused if getattr(self, name) != type(self).model_fields[name].default]:
            raise ValueError(f"the kind {self.kind} does not use {' or '.join(given)}: remove it, or change the kind")
        return self

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.of == "total" and self.kind in CORRELATED_KINDS:
            raise ValueError(
                f"`of: total` cannot be used with the kind {self.kind}, which describes each axis separately"
            )
        if (self.kind == "sigma_angle") != (self.angle_unit is not None):
            raise ValueError("sigma_angle needs angle_unit, deg or rad; the other kinds must not have it")
        if self.unit is not None and self.axes is None:  # Sigmas x and y beside latitude and longitude are reversed.
            raise ValueError("if unit is set, axes must be set too, such as [east, north] for sigma_x and sigma_y")
        if self.axes is not None and (self.axes[0] in EASTWARDS) == (self.axes[1] in EASTWARDS):
            raise ValueError(f"axes {list(self.axes)} name one direction twice")
        return self


class Confidence(Document):
    """The contract section that describes the output in which a model reports its confidence, from 0 to 1."""

    output: str


class Details(Document):
    """Optional extra outputs of a time-of-arrival model, which are reported in the result."""

    height: str | None = Field(
        None,
        description="Graph output with the height and its standard deviation, in metres. It fills the result's `path`.",
    )
    second_position: str | None = Field(
        None,
        description=(
            "Graph output with a second position and its uncertainty, in the same form as the fix. All zeros mean "
            "that there is none."
        ),
    )
    residuals: str | None = Field(
        None, description="Graph output with each receiver's measured minus predicted time of arrival, in nanoseconds."
    )
    left_out: str | None = Field(
        None, description="Graph output that is 1 for each receiver that was excluded from the fix."
    )

    @property
    def outputs(self) -> dict[str, str]:
        """Maps each field that is set to the name of its graph output."""
        return {field: name for field, name in self if name is not None}


class Tolerance(Document):
    """The tolerance for comparing a model output with a golden test vector.

    The output passes if |actual - expected| ≤ atol + rtol · |expected|.
    """

    rtol: float = Field(ge=0)
    atol: float = Field(ge=0)


class Golden(Document):
    """A golden test vector: an input (IQ, arrivals or tensors) and the outputs that the model must give for it."""

    sigmf: dict[str, Any] | None = Field(None, description="Metadata of the recording, as in a job.")
    body: str | None = Field(None, description="The recording's samples, encoded as base64.")
    arrivals: dict[str, Any] | None = Field(None, description="The JSON body of a job of arrival times.")
    tensors: dict[str, list[Any]] | None = Field(
        None, description="The graph's input tensors. Use these only if you cannot give a recording."
    )
    expected: dict[str, list[Any]] = Field(
        description=(
            "The expected raw outputs, by name. They have a batch axis only if the inputs are given as `tensors`."
        )
    )
    rtol: float = Field(1e-3, ge=0)
    atol: float = Field(1e-4, ge=0)
    tolerances: dict[str, Tolerance] = Field(
        default_factory=dict, description="Tolerances that override rtol and atol, by output."
    )

    def tolerance(self, output: str) -> Tolerance:
        """Return the tolerance for the named output, falling back to the vector's default."""
        return self.tolerances.get(output) or Tolerance(rtol=self.rtol, atol=self.atol)

    @model_validator(mode="after")
    def _one_source(self) -> Self:
        sources = sum(source is not None for source in (self.body, self.arrivals, self.tensors))
        if sources != 1 or (self.body is None) != (self.sigmf is None):
            raise ValueError("a golden vector must have either sigmf and body, or arrivals, or tensors")
        return self


class ModelContract(Document):
    """The model contract, which describes a model's inputs, outputs and checks."""

    version: Literal["1"] = "1"
    sample_rate: float | None = Field(
        None, gt=0, description="Sample rate that the model needs, in hertz. If null, any rate is accepted."
    )
    min_samples: int = Field(512, ge=1)
    max_batch: int | None = Field(
        None, ge=1, description="Largest batch that the graph can run. If null, there is no limit."
    )
    area: tuple[Longitude, Latitude, Longitude, Latitude] | dict[str, Any] | None = Field(
        None, description="Where the model is valid: a bbox [west, south, east, north] or a GeoJSON Polygon."
    )
    frequency_range_hz: tuple[Positive, Positive] | None = Field(
        None, description="Lowest and highest centre frequency for which the model is valid. If null, any is."
    )
    level: Literal["dbfs", "dbm"] = "dbfs"
    receivers: Slots | ReceiverSet
    measurement: Measurement = Field(Measurement(), description="How each receiver's SNR and power are measured.")
    timing: Timing | None = Field(
        None, description="How times of arrival are measured. Required if an input column uses them."
    )
    transmitter: Transmitter | None = Field(
        None, description="Default propagation and height, for jobs that state neither."
    )
    inputs: dict[str, Input] = Field(min_length=1)
    position: Position
    uncertainty: Uncertainty
    confidence: Confidence | None = None
    details: Details = Details()
    checks: list[Check] = Field(default_factory=list, description="Rules that decide when a fix gets a quality flag.")
    golden: list[Golden] = Field(default_factory=list)
    card: dict[str, Any] = Field(default_factory=dict)

    @model_validator(mode="after")
    def _axes_fit(self) -> Self:
        for name, bound in self.inputs.items():
            allowed = FEATURE_AXES[bound.feature]
            missing = allowed - set(bound.axes)
            if not set(bound.axes) <= allowed or (missing - {"receiver"}) or (missing and self.capacity > 1):
                raise ValueError(f"input {name}: {bound.feature} needs the axes {sorted(allowed)}, not {bound.axes}")
        return self

    @model_validator(mode="after")
    def _relative_columns_have_an_origin(self) -> Self:
        if self.position.origin is None:
            for name, bound in self.inputs.items():
                relative = [c.name for c in getattr(bound, "columns", ()) if c.name in RELATIVE_COLUMNS]
                if relative:
                    raise ValueError(
                        f"input {name}: the columns {relative} are relative to an origin, so set position/origin"
                    )
        return self

    @model_validator(mode="after")
    def _timing_fits(self) -> Self:
        if self.timing is None and self.needs_arrivals:
            raise ValueError(
                "input columns with times of arrival need the section `timing`, with at least bands and max_lag_s"
            )
        if self.timing is not None and self.sample_rate is not None:
            refused = self.timing.refuse_rate(self.sample_rate)
            if refused:
                raise ValueError(f"timing: {refused}")
        return self

    @model_validator(mode="after")
    def _path_is_used(self) -> Self:
        if self.transmitter is not None and self.transmitter.band_hz is not None:
            raise ValueError("state the band in timing/bands, not in transmitter")
        if (self.transmitter is not None or self.details.height) and not self.needs_path:
            raise ValueError(
                "transmitter and details/height need an input column path_*, which gives the model the propagation "
                "and the expected height"
            )
        if self.details.outputs and not self.needs_arrivals:
            raise ValueError("details can be used only if an input column holds times of arrival")
        return self

    @model_validator(mode="after")
    def _signals_have_a_threshold(self) -> Self:
        if self.needs_signals and self.measurement.signal_above_db is None:
            raise ValueError(
                "measurement/signal_above_db must be set, because the contract uses a mask of `signals` or the origin "
                "`signal_centroid`"
            )
        return self

    @model_validator(mode="after")
    def _flags_once(self) -> Self:
        flags = [check.flag for check in self.checks]
        if len(set(flags)) < len(flags):
            raise ValueError(f"the checks {flags} use the same flag twice")
        return self

    @model_validator(mode="after")
    def _area_is_polygon(self) -> Self:
        if isinstance(self.area, dict) and not (self.area.get("type") == "Polygon" and self.area.get("coordinates")):
            raise ValueError("area must be a bbox [west, south, east, north] or a GeoJSON Polygon with coordinates")
        return self

    @model_validator(mode="after")
    def _frequencies_ascend(self) -> Self:
        if self.frequency_range_hz is not None and self.frequency_range_hz[0] > self.frequency_range_hz[1]:
            raise ValueError("frequency_range_hz must give the lowest frequency first")
        return self

    @property
    def capacity(self) -> int:
        """The maximum number of receivers, which is the length of the tensors' receiver axis."""
        return self.receivers.capacity

    @property
    def required_samples(self) -> int:
        """Minimum number of samples per receiver: enough for `min_samples`, each FFT and the signal statistics."""
        segments = [SEGMENT for check in self.checks if check.statistics]
        spectra = [bound.n_fft for bound in self.inputs.values() if isinstance(bound, LogMelInput)]
        return max([self.min_samples, *spectra, *segments])

    def samples_at(self, sample_rate_hz: float) -> int:
        """Return the minimum number of samples per receiver, including the needs that depend on the sample rate."""
        timed = self.timing.min_samples(sample_rate_hz) if self.timing and self.needs_arrivals else 0
        return max(self.required_samples, timed, self.measurement.required_samples(sample_rate_hz))

    def limited(self, batch_size: int) -> int:
        """Limit a batch size to `max_batch`."""
        return batch_size if self.max_batch is None else min(batch_size, self.max_batch)

    @property
    def outputs(self) -> tuple[str, ...]:
        """Names of the graph outputs that the contract reads, each once."""
        names = [self.position.output, self.uncertainty.output]
        names += [self.confidence.output] if self.confidence else []
        names += self.details.outputs.values()
        names += [check.output for check in self.checks if check.output]
        return tuple(dict.fromkeys(name for name in names if name is not None))

    @property
    def needs_center_frequency(self) -> bool:
        """Whether a job must state its centre frequency."""
        return "center_frequency" in self.column_names

    @property
    def needs_arrivals(self) -> bool:
        """Whether the model takes times of arrival as input."""
        return bool(ARRIVAL_COLUMNS & self.column_names)

    @property
    def needs_path(self) -> bool:
        """Whether the model takes the propagation mode or height as input."""
        return bool(PATH_COLUMNS & self.column_names)

    @property
    def needs_within(self) -> bool:
        """Whether the model takes the circle in which the transmitter is expected as input."""
        return bool(WITHIN_COLUMNS & self.column_names)

    @property
    def needs_iq_for(self) -> list[str]:
        """Descriptions of the inputs and checks that require IQ. Empty if times of arrival are enough."""
        features = {bound.feature for bound in self.inputs.values()} & {"log_mel", "iq"}
        return [
            *(f"its feature `{feature}`" for feature in sorted(features)),
            *(f"its column `{name}`" for name in sorted(IQ_COLUMNS & self.column_names)),
            *(f"its check `{check.flag}`" for check in self.checks if check.statistics),
            *(["telling which receivers have a signal"] if self.needs_signals else []),
        ]

    @property
    def needs_signals(self) -> bool:
        """Whether a model input or the origin of relative positions depends on which receivers detect a signal."""
        masks = (bound for bound in self.inputs.values() if isinstance(bound, ReceiverMaskInput))
        return self.position.origin == "signal_centroid" or any(mask.of == "signals" for mask in masks)

    @property
    def measures_signals(self) -> bool:
        """Whether the features need each receiver's power and SNR, as the section `measurement` defines them."""
        return self.needs_signals or bool(SIGNAL_COLUMNS & self.column_names)

    @property
    def column_names(self) -> set[str]:
        """Names of the columns of all inputs."""
        return {column.name for bound in self.inputs.values() for column in getattr(bound, "columns", ())}

    @property
    def needs_positions(self) -> bool:
        """Whether a job must state its receivers' positions."""
        features = {i.feature for i in self.inputs.values()}
        return (
            isinstance(self.receivers, Slots)
            or self.position.origin in {"centroid", "signal_centroid"}
            or bool(features & {"receiver_features", "receiver_positions", "receiver_ids"})
        )
