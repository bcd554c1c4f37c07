"""SigMF datatypes, and the SigMF metadata of a job.

Source of the rules: the SigMF specification 1.2 (https://sigmf.org), sections "Dataset Format", "Global Object",
"Captures Array", and the extension mechanism. The fields `heimdall:*` are documented in heimdall.sigmf-ext.md.
"""

import re
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Annotated, Any, Final, Literal, Self

import orjson
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    JsonValue,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
    model_validator,
)

from heimdall.wire.geo import Receiver, ReceiverId, Receivers
from heimdall.wire.time import DateTime, parse_datetime_ns
from heimdall.wire.transmitter import Transmitter

MAX_KNOWN_BYTES: Final = 16 * 1024
"""Maximum size of a SigMF header or global object for which the result of parsing is cached.

This size is enough to describe over 100 receivers.
"""
_DATATYPE: Final = re.compile(r"^(?P<kind>[cr])(?P<number>f64|f32|i32|i16|u32|u16|i8|u8)(?:_(?P<endian>le|be))?$")


_KINDS: Final[dict[str, Literal["f", "i", "u"]]] = {"f": "f", "i": "i", "u": "u"}


class DatatypeError(ValueError):
    """The datatype is not supported; the message lists those that are."""


@dataclass(frozen=True, slots=True)
class Datatype:
    """A complex SigMF datatype such as `ci16_le`.

    Attributes:
        kind: the number type of I and Q: `f` floating point, `i` signed, `u` unsigned.
        component_bytes: bytes of one component (I or Q).
        endian: `<` little, `>` big, `|` for one-byte components.
    """

    name: str
    kind: Literal["f", "i", "u"]
    component_bytes: int
    endian: Literal["<", ">", "|"]

    @property
    def sample_bytes(self) -> int:
        """Bytes of one complex sample of one channel."""
        return 2 * self.component_bytes

    @property
    def numpy_name(self) -> str:
        """The numpy dtype of one component, for example `<i2`."""
        return f"{self.endian}{self.kind}{self.component_bytes}"

    @classmethod
    @lru_cache(maxsize=64)
    def parse(cls, name: str) -> Datatype:
        """Read a SigMF datatype.

        Args:
            name: such as `cf32_le`; one-byte types carry no endianness.

        Raises:
            DatatypeError: it is real-valued, unknown, or lacks its endianness.
        """
        match = _DATATYPE.fullmatch(name)
        if match is None:
            raise DatatypeError(
                f"unknown datatype {name[:32]!r}; the datatypes are cf32_le, cf64_le, ci32_le, ci16_le, cu32_le, "
                "cu16_le (or _be), ci8 and cu8"
            )
        if match["kind"] == "r":
            raise DatatypeError(
                f"datatype {name!r} is real-valued; localisation needs complex samples, such as cf32_le"
            )
        size = int(match["number"][1:]) // 8
        if (size == 1) != (match["endian"] is None):
            raise DatatypeError(
                f"datatype {name!r}: "
                + (
                    "one-byte datatypes have no byte order: remove _le or _be"
                    if size == 1
                    else f"state the byte order: {name}_le or {name}_be"
                )
            )
        kind = _KINDS[match["number"][0]]
        return cls(name, kind, size, "|" if size == 1 else ("<" if match["endian"] == "le" else ">"))


EXTENSION_NAME: Final = "heimdall"
EXTENSION_VERSION: Final = "1.0.0"
CLOCKS: Final = "heimdall:clocks"
"""The global field that holds a `Clock` for some receivers, by their ids."""
MAX_CHANNELS: Final = 64
MAX_SAMPLES_PER_JOB: Final = 100

# These fields describe files; a message contains only the dataset (SigMF, "Global Object", "Captures").
_REFUSED_GLOBAL: Final = ("core:dataset", "core:metadata_only", "core:trailing_bytes")
_REFUSED_CAPTURE: Final = ("core:header_bytes",)
_SAME_TIME_S: Final = 1e-6


class SampleRange(BaseModel):
    """A window of a recording that a batch job locates separately. Start and length are counted per channel."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    sample_start: int = Field(ge=0, description="Index of the window's first IQ sample in each channel.")
    sample_count: int = Field(ge=1, description="Number of the window's IQ samples in each channel.")


class Clock(BaseModel):
    """What limits the timing of a receiver that has no GNSS time. If that can move a fix, its ellipse is widened."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    last_timestamp: DateTime | None = Field(
        None, description="When the clock was last read. Later times are counted in samples, whose rate may be off."
    )
    step_ns: float | None = Field(
        None, gt=0, le=1e12, description="The step to which that time may be rounded, in nanoseconds."
    )


class Extension(BaseModel):
    """An extension of SigMF that the metadata uses."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    name: str
    version: str
    optional: bool = True


class SigmfGlobal(BaseModel):
    """The global object, which applies to the whole dataset. Fields of other namespaces are allowed."""

    model_config = ConfigDict(extra="allow", frozen=True, populate_by_name=True)

    datatype: str = Field(alias="core:datatype", max_length=32)
    sample_rate: float = Field(alias="core:sample_rate", gt=0, le=1e12, allow_inf_nan=False)
    version: str = Field("1.2.0", alias="core:version", max_length=32)
    num_channels: int = Field(1, alias="core:num_channels", ge=1, le=MAX_CHANNELS)
    offset: int = Field(0, alias="core:offset")
    extensions: list[Extension] = Field([], alias="core:extensions", max_length=32)
    receivers: list[Receiver] | None = Field(None, alias="heimdall:receivers", max_length=MAX_CHANNELS)
    samples: Annotated[list[SampleRange], Field(min_length=1)] | None = Field(None, alias="heimdall:samples")
    transmitter: Transmitter | None = Field(None, alias="heimdall:transmitter")
    clocks: dict[ReceiverId, Clock] | None = Field(None, alias=CLOCKS, max_length=MAX_CHANNELS)

    @model_validator(mode="after")
    def _is_transport_form(self) -> Self:
        for name in _REFUSED_GLOBAL:
            if (self.model_extra or {}).get(name):
                raise ValueError(f"{name} applies only to files, not to messages: omit it")
        if self.offset:
            raise ValueError("core:offset must be 0, because a message contains the whole dataset")
        return self

    @model_validator(mode="after")
    def _extensions_known(self) -> Self:
        declared = {extension.name for extension in self.extensions}
        uses = any(field is not None for field in (self.receivers, self.samples, self.transmitter, self.clocks))
        if uses and EXTENSION_NAME not in declared:
            fault = (
                'the metadata uses heimdall:* fields without declaring the extension: add core:extensions = [{"name": '
                f'"{EXTENSION_NAME}", "version": "{EXTENSION_VERSION}", "optional": false}}]'
            )
            raise ValidationError.from_exception_data(  # Unlike a ValueError, it points to the field.
                "global", [{"type": "value_error", "loc": ("core:extensions",), "input": None, "ctx": {"error": fault}}]
            )
        for extension in self.extensions:
            if not extension.optional and extension.name != EXTENSION_NAME:
                raise ValueError(
                    f"the metadata requires the extension {extension.name!r}, which this worker does not support: "
                    "remove it, or mark it as optional"
                )
            if extension.name == EXTENSION_NAME and extension.version.split(".")[0] != EXTENSION_VERSION.split(".")[0]:
                raise ValueError(
                    f"the extension heimdall must have the same major version as {EXTENSION_VERSION}, but its version "
                    f"is {extension.version!r}"
                )
        return self

    @model_validator(mode="after")
    def _receivers_fit(self) -> Self:
        if self.receivers is None:
            return self
        if len(self.receivers) != self.num_channels:
            raise ValueError(
                f"heimdall:receivers has {len(self.receivers)} entries for {self.num_channels} channels: give one per "
                "channel"
            )
        ids = [receiver.id for receiver in self.receivers]
        if len(set(ids)) != len(ids):
            raise ValueError("two entries of heimdall:receivers have the same id")
        return self

    @cached_property
    def named(self) -> Receivers:
        """The receivers, one per channel; empty where none are named."""
        return Receivers(self.receivers or ())


class SigmfCapture(BaseModel):
    """A capture segment, with its time and frequency."""

    model_config = ConfigDict(extra="allow", frozen=True, populate_by_name=True)

    sample_start: int = Field(0, alias="core:sample_start", ge=0)
    frequency: float | None = Field(None, alias="core:frequency", allow_inf_nan=False)
    datetime: DateTime | None = Field(None, alias="core:datetime")

    @model_validator(mode="after")
    def _is_transport_form(self) -> Self:
        for name in _REFUSED_CAPTURE:
            if (self.model_extra or {}).get(name):
                raise ValueError(f"{name} applies only to files, not to messages: omit it")
        return self


def _continues(first: SigmfCapture, later: SigmfCapture, sample_rate: float) -> bool:
    """Return whether a later capture segment simply continues the first, with no gap, retune or new metadata."""
    samples = later.sample_start - first.sample_start
    if samples <= 0 or later.frequency not in {None, first.frequency}:
        return False
    if later.datetime is not None:
        if first.datetime is None:
            return False
        gap_s = (parse_datetime_ns(later.datetime) - parse_datetime_ns(first.datetime)) / 1e9 - samples / sample_rate
        if abs(gap_s) > min(_SAME_TIME_S, 0.5 / sample_rate):
            return False
    known = dict(first.model_extra or {})
    index = known.get("core:global_index", first.sample_start)
    known["core:global_index"] = index + samples if isinstance(index, int) else None
    return all(known.get(name) == value for name, value in (later.model_extra or {}).items())


def with_known_global(document: Any) -> Any:
    """Replace the SigMF global object with a cached, validated one. Jobs from one source usually share it.

    An invalid object is left in place, so that validating the whole document reports the full path of the error.
    """
    try:
        text = orjson.dumps(document["global"])
        return document | {"global": _known_global(text)} if len(text) <= MAX_KNOWN_BYTES else document
    except TypeError, KeyError, ValidationError:
        return document


@lru_cache(maxsize=64)
def _known_global(text: bytes) -> SigmfGlobal:
    return SigmfGlobal.model_validate(orjson.loads(text))


def _validate_once(value: Any, validate: ValidatorFunctionWrapHandler) -> Any:
    """Skip validation for a `SigmfGlobal` instance, whose validators would otherwise run again."""
    return value if isinstance(value, SigmfGlobal) else validate(value)


class SigmfMetadata(BaseModel):
    """SigMF metadata of a job: the header `sigmf` of an `application/octet-stream` message."""

    model_config = ConfigDict(extra="allow", frozen=True, populate_by_name=True)

    global_: Annotated[SigmfGlobal, WrapValidator(_validate_once)] = Field(alias="global")
    captures: list[SigmfCapture] = Field([], max_length=1000)
    annotations: list[dict[str, JsonValue]] = Field([], max_length=10_000)

    @model_validator(mode="after")
    def _one_capture_is_one_sample(self) -> Self:
        if all(_continues(self.captures[0], later, self.global_.sample_rate) for later in self.captures[1:]):
            return self
        if self.global_.samples is None:
            raise ValueError(
                f"the recording has {len(self.captures)} captures, which means that it was retuned or interrupted: "
                "publish one job per capture, or list the windows to locate in heimdall:samples"
            )
        if len({capture.frequency for capture in self.captures}) > 1:
            raise ValueError("the captures differ in core:frequency: publish one job per frequency")
        return self

    @cached_property
    def transmitter(self) -> Transmitter | None:
        """The `heimdall:transmitter` field. If it has no band, the band is taken from the annotations."""
        stated = self.global_.transmitter
        if (stated and stated.band_hz) or (band := self._annotated_band()) is None:
            return stated
        return (stated or Transmitter()).model_copy(update={"band_hz": band})

    def _annotated_band(self) -> tuple[float, float] | None:
        """Return the frequency band given by the SigMF annotations, relative to the centre frequency.

        Return None if no annotation gives a band, or if the annotated bands do not all overlap.
        """
        half, bands = self.global_.sample_rate / 2, []
        for annotation in self.annotations:
            low, high = annotation.get("core:freq_lower_edge"), annotation.get("core:freq_upper_edge")
            if isinstance(low, int | float) and isinstance(high, int | float):
                # The edges are radio frequencies if the centre is known, but some programs write baseband all the same.
                centres = (self.center_frequency_hz or 0.0, 0.0)
                shifted = [(max(low - centre, -half), min(high - centre, half)) for centre in centres]
                bands += [band for band in shifted if band[0] < band[1]][:1]
        if not bands:
            return None
        lows, highs = zip(*bands, strict=True)
        return (min(lows), max(highs)) if max(lows) < min(highs) else None

    @property
    def center_frequency_hz(self) -> float | None:
        """Centre frequency of the first capture."""
        return self.captures[0].frequency if self.captures else None

    @property
    def capture_time(self) -> str | None:
        """`core:datetime` of the first capture, as written."""
        return self.captures[0].datetime if self.captures else None
