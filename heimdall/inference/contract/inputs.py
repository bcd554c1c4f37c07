"""The `inputs` and `measurement` sections of a model contract, which define how each input is computed."""

import math
from typing import Annotated, Final, Literal, Self, get_args

from pydantic import BaseModel, ConfigDict, Field, model_validator

from heimdall.numerics.signal.receiver_features import MeasurementSpec
from heimdall.numerics.signal.spectrogram.log_mel_spec import LogMelSpec, PeakSpec

Axis = Literal["batch", "receiver", "mel", "frame", "sample", "column", "iq"]
Number = Annotated[float, Field(allow_inf_nan=False)]
Positive = Annotated[float, Field(gt=0, allow_inf_nan=False)]
_WHOLE_CHUNK: Final = 0.99
"""Share of a chunk that a recording must fill. Recorders stop a few samples early; 1 % lowers a peak by 0.04 dB."""


class Document(BaseModel):
    """Base class of the contract's sections. They are immutable and reject unknown keys."""

    # An unknown key is an error: a misspelt option must not silently fall back to its default.
    model_config = ConfigDict(extra="forbid", frozen=True)


class Floor(Document):
    """A small value that keeps a spectrogram's logarithm finite. It is either added or used as a lower limit."""

    kind: Literal["add", "clamp"] = "add"
    value: float = Field(gt=0)


class Peak(Document):
    """Scaling and clipping relative to the spectrogram's peak, as in librosa.power_to_db."""

    of: Literal["receiver", "sample"] = Field(
        description="What the peak is taken over. With `sample`, it is the peak of all receivers together."
    )
    top_db: Positive | None = Field(None, description="Values are clipped at this many dB below the peak.")
    subtract: bool = Field(False, description="Whether to subtract the peak, as with ref=np.max.")


class Normalise(Document):
    """Settings for normalising a spectrogram.

    The received signal level carries information about the transmitter's position. That level is preserved only if the
    normalisation uses fixed statistics.
    """

    kind: Literal["none", "fixed", "per_sample", "per_receiver"] = "none"
    mean: Number = 0.0
    std: float = Field(1.0, gt=0)


class Frames(Document):
    """Settings for cropping or padding a spectrogram to a fixed number of time frames."""

    count: int = Field(ge=1)
    place: Literal["start", "centre"] = "start"
    pad: Literal["zeros", "reflect", "edge"] = "zeros"


class _Input(Document):
    dtype: Literal["float32", "float64", "float16", "int64", "int32", "bool"] = "float32"
    axes: list[Axis]
    fill: Number = Field(0.0, description="Value that fills the rows of absent receivers, after normalisation.")

    @model_validator(mode="after")
    def _axes_once(self) -> Self:
        if len(set(self.axes)) != len(self.axes):
            raise ValueError(f"axes {self.axes} name one axis twice")
        if "batch" not in self.axes:
            raise ValueError(f"axes {self.axes} have no batch axis, which is needed to run several items together")
        return self


class LogMelInput(_Input):
    """A model input with each receiver's log-mel spectrogram. Its axes are batch, receiver, mel and frame."""

    feature: Literal["log_mel"]
    signal: Literal["iq", "envelope", "real"] = "iq"
    n_fft: int = Field(ge=16, le=65_536)
    hop: int = Field(ge=1)
    window: Literal["hann", "hamming", "blackman", "boxcar"] = "hann"
    boundary: Literal["none", "zeros", "centre_zeros", "centre_reflect"] = Field(
        "none",
        description=(
            "How the signal is padded to centre its frames. Use `zeros` to match scipy.signal.stft, and `centre_*` to "
            "match librosa and PyTorch."
        ),
    )
    sides: Literal["one", "two"] = "two"
    n_mels: int = Field(ge=1, le=1024)
    fmin: Number
    fmax: Number | None = Field(None, description="Highest frequency, in hertz. If null, it is half the sample rate.")
    sample_rate: float = Field(gt=0, description="Sample rate for which the mel filters are built, in hertz.")
    mel_scale: Literal["htk", "slaney", "linear"] = "htk"
    filter_norm: Literal["slaney", "none"] = "none"
    power_scale: Literal["none", "1/n_fft", "1/sum(w)²"] = "none"
    floor: Floor
    log: Literal["ln", "db"] = "db"
    peak: Peak | None = None
    normalise: Normalise = Normalise()
    frames: Frames | None = None
    receiver_padding: Literal["fill", "repeat"] = "fill"

    @property
    def spec(self) -> LogMelSpec:
        """This input's settings, as parameters for computing the log-mel spectrogram."""
        return LogMelSpec(
            signal=self.signal,
            n_fft=self.n_fft,
            hop=self.hop,
            window=self.window,
            boundary=self.boundary,
            sides=self.sides,
            n_mels=self.n_mels,
            fmin_hz=self.fmin,
            fmax_hz=self.sample_rate / 2 if self.fmax is None else self.fmax,
            sample_rate_hz=self.sample_rate,
            mel_scale=self.mel_scale,
            filter_norm=self.filter_norm,
            power_scale="1/sum(w)^2" if self.power_scale == "1/sum(w)²" else self.power_scale,
            floor=self.floor.kind,
            floor_value=self.floor.value,
            log=self.log,
            peak=PeakSpec(self.peak.of, self.peak.top_db, self.peak.subtract) if self.peak else None,
            normalise=self.normalise.kind,
            mean=self.normalise.mean,
            std=self.normalise.std,
            n_frames=self.frames.count if self.frames else None,
            place=self.frames.place if self.frames else "start",
            pad_mode=self.frames.pad if self.frames else "zeros",
        )


_WithinColumn = Literal["within_delta_lat", "within_delta_lon", "within_radius_m"]
_RelativeColumn = Literal["north_m", "east_m", "delta_lat", "delta_lon", _WithinColumn]
_ArrivalColumn = Literal[
    "arrival_ns",
    "arrival_sigma_ns",
    "arrival_tilt_ns",
    "arrival_coherence",
    "arrival_offset_hz",
    "arrival_heard",
    "time_sigma_ns",
]
_PathColumn = Literal["path_line_of_sight", "path_sky", "path_height_m", "path_height_sigma_m"]
ColumnName = Literal[
    "snr_db",
    "psd_dbm_hz",
    "freq_offset_hz",
    "rssi_dbm",
    "signal_present",
    "lat",
    "lon",
    "alt",
    _RelativeColumn,
    "center_frequency",
    _ArrivalColumn,
    _PathColumn,
]
RELATIVE_COLUMNS: Final = frozenset(get_args(_RelativeColumn))
"""Names of the feature columns that are relative to the position origin."""
ARRIVAL_COLUMNS: Final = frozenset(get_args(_ArrivalColumn))
"""Names of the time-of-arrival feature columns, which require a `timing` section in the contract."""
PATH_COLUMNS: Final = frozenset(get_args(_PathColumn))
"""Names of the feature columns that describe the propagation path."""
WITHIN_COLUMNS: Final = frozenset(get_args(_WithinColumn))
"""Names of the feature columns that describe the circle in which the transmitter is expected."""
SIGNAL_COLUMNS: Final = frozenset({"snr_db", "psd_dbm_hz", "freq_offset_hz", "rssi_dbm", "signal_present"})
"""Names of the feature columns that are measured in each receiver's own samples."""
IQ_COLUMNS: Final = SIGNAL_COLUMNS | {"arrival_coherence", "arrival_offset_hz"}
"""Names of the feature columns that can only be computed from IQ, not from times of arrival."""


class Column(Document):
    """One per-receiver feature of a model input. It is normalised as (value - offset) / scale, and then clipped."""

    name: ColumnName
    offset: Number = 0.0
    scale: Number = 1.0
    clip: tuple[Number, Number] | None = None
    threshold_db: Number = Field(0.0, description="SNR above which the column signal_present is 1, in decibels.")
    bandwidth_hz: Positive | None = Field(
        None, description="If set, rssi_dbm is converted to a power density over this bandwidth, in hertz."
    )

    @model_validator(mode="after")
    def _scale_not_zero(self) -> Self:
        if self.scale == 0:
            raise ValueError(f"column {self.name}: a scale of 0 divides by zero")
        return self

    @model_validator(mode="after")
    def _clip_ascends(self) -> Self:
        if self.clip is not None and self.clip[0] > self.clip[1]:
            raise ValueError(f"column {self.name}: clip {list(self.clip)} must be in the order [low, high]")
        return self

    @model_validator(mode="after")
    def _bandwidth_has_a_meaning(self) -> Self:
        if self.bandwidth_hz is not None and self.name != "rssi_dbm":
            raise ValueError(f"column {self.name} must not have bandwidth_hz, which applies only to rssi_dbm")
        return self


class ReceiverFeaturesInput(_Input):
    """An input with a vector of features per receiver. Its axes are batch, receiver and column."""

    feature: Literal["receiver_features"]
    columns: list[Column] = Field(min_length=1)


class ReceiverPositionsInput(_Input):
    """A model input with the receivers' coordinates. Its axes are batch, receiver and column."""

    feature: Literal["receiver_positions"]
    columns: list[Column] = Field(min_length=1)


class ReceiverIdsInput(_Input):
    """A model input that identifies each receiver by an integer. Its axes are batch and receiver."""

    feature: Literal["receiver_ids"]
    table: dict[str, int] | Literal["row"] = Field(
        description=(
            "Maps each receiver id to the integer that the model expects. With `row`, the receiver's row number is "
            "used."
        )
    )
    unknown: int | None = Field(
        None, description="Integer for unknown receiver ids. If absent, jobs with such ids are rejected."
    )

    @property
    def known(self) -> dict[str, int] | None:
        """The table of receiver ids that a job may use, or None if any id is accepted."""
        return None if self.table == "row" or self.unknown is not None else self.table


class ReceiverMaskInput(_Input):
    """A model input that marks which tensor rows hold a receiver. Its axes are batch and receiver.

    Optionally, only the receivers that detect a signal are marked.
    """

    feature: Literal["receiver_mask"]
    true_means: Literal["present", "absent"]
    of: Literal["receivers", "signals"] = Field(
        "receivers",
        description=(
            "Which receivers count as present. With `signals`, only those that detect a signal do (see `measurement`)."
        ),
    )


class IqInput(_Input):
    """An input of raw IQ samples. Its axes are batch, receiver, iq (the pair [i, q]) and sample."""

    feature: Literal["iq"]
    length: int = Field(ge=1)
    place: Literal["start", "centre"] = "start"
    pad: Literal["zeros", "reflect", "edge"] = "zeros"
    scale: Number = 1.0


Input = Annotated[
    LogMelInput | ReceiverFeaturesInput | ReceiverPositionsInput | ReceiverIdsInput | ReceiverMaskInput | IqInput,
    Field(discriminator="feature"),
]

FEATURE_AXES: Final[dict[str, frozenset[str]]] = {
    "log_mel": frozenset({"batch", "receiver", "mel", "frame"}),
    "receiver_features": frozenset({"batch", "receiver", "column"}),
    "receiver_positions": frozenset({"batch", "receiver", "column"}),
    "receiver_ids": frozenset({"batch", "receiver"}),
    "receiver_mask": frozenset({"batch", "receiver"}),
    "iq": frozenset({"batch", "receiver", "iq", "sample"}),
}


class Measurement(Document):
    """How SNR, power density, power and frequency of each receiver are measured."""

    epsilon: float = Field(
        0.0,
        ge=0,
        allow_inf_nan=False,
        description="Small constant ε that is added to powers to avoid dividing by zero, in units of |x|².",
    )
    snr_epsilon: Literal["both", "noise"] = Field(
        "both", description="Formula of the SNR: (S + ε)/(N + ε) with `both`, or S/(N + ε) with `noise`."
    )
    chunk_s: float | None = Field(
        None,
        gt=0,
        le=60,
        description=(
            "Length of a chunk, in seconds. Measurements are averaged over the chunks. If null, one DFT covers all "
            "samples. A recording that is up to 1 % short of a chunk counts as one."
        ),
    )
    max_chunks: int | None = Field(
        None, ge=1, le=1024, description="Maximum number of chunks to use. If null, all are used."
    )
    signal_above_db: Number | None = Field(
        None, description="SNR above which a receiver counts as detecting a signal, in decibels."
    )

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.max_chunks is not None and self.chunk_s is None:
            raise ValueError("max_chunks needs chunk_s: set chunk_s too, or remove max_chunks")
        return self

    @property
    def spec(self) -> MeasurementSpec:
        """These settings, as parameters for measuring each receiver's signal."""
        return MeasurementSpec(
            epsilon=self.epsilon,
            epsilon_in_signal=self.snr_epsilon == "both",
            chunk_s=self.chunk_s,
            max_chunks=self.max_chunks,
        )

    def required_samples(self, sample_rate_hz: float) -> int:
        """Return the number of samples that count as one chunk, or 0 if the measurement is not chunked."""
        return math.ceil(_WHOLE_CHUNK * (self.spec.chunk_samples(sample_rate_hz) or 0))
