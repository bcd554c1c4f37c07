"""Models of SigMF metadata files, which are validated less strictly than the metadata in job messages.

Source: the SigMF specification 1.2, "Global Object", "Captures Array" and "SigMF Collection Format". Also accepts
SigMF 0.0.x and 1.0, where extensions are an object and streams are pairs.
"""

import math
from typing import Annotated, Any, Final

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, JsonValue

from heimdall.inputs.files.recording import SHORTEST_MARK
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import SampleRange
from heimdall.wire.transmitter import Transmitter

META_SUFFIX: Final = ".sigmf-meta"
DATA_SUFFIX: Final = ".sigmf-data"
COLLECTION_SUFFIX: Final = ".sigmf-collection"
ARCHIVE_SUFFIX: Final = ".sigmf"
COMPRESSED_SUFFIXES: Final = (".sigmf.gz", ".sigmf.xz", ".sigmf.zip")
Rate = Annotated[float, Field(ge=1e-3, le=1e12, allow_inf_nan=False)]
_LARGEST_FILE: Final = 2**62
Count = Annotated[int, Field(ge=0, le=_LARGEST_FILE)]
_UNKNOWN_VERSION: Final = "0"


def _none_is_empty(value: Any) -> Any:
    return [] if value is None else value


def _extensions(value: Any) -> Any:
    """Convert extensions from an object `{name: version}` or a list of names to SigMF 1.x's list of objects."""
    if isinstance(value, dict):
        return [_extension(name, version) for name, version in value.items()]
    if isinstance(value, list):
        return [_extension(item, _UNKNOWN_VERSION) if isinstance(item, str) else item for item in value]
    return value


def _extension(name: str, version: Any) -> dict[str, Any]:
    return {"name": name, "version": version if isinstance(version, str) else _UNKNOWN_VERSION, "optional": True}


def _stream(value: Any) -> Any:
    """Convert a stream from a pair `[name, hash]` or a bare name to the form of SigMF 1.2."""
    if isinstance(value, str):
        return {"name": value}
    if isinstance(value, list) and value:
        return {"name": value[0], "hash": value[1] if len(value) > 1 else None}
    return value


class _OnDisk(BaseModel):
    model_config = ConfigDict(extra="allow", frozen=True)


class GlobalOnDisk(_OnDisk):
    """The global object of a recording. Unknown fields are kept in `model_extra` and published with the samples."""

    datatype: str = Field(alias="core:datatype")
    sample_rate: Rate | None = Field(None, alias="core:sample_rate")
    num_channels: int = Field(1, alias="core:num_channels", ge=1, le=_LARGEST_FILE)
    offset: Count = Field(0, alias="core:offset")
    trailing_bytes: Count = Field(0, alias="core:trailing_bytes")
    dataset: str | None = Field(None, alias="core:dataset")
    metadata_only: bool = Field(False, alias="core:metadata_only")
    geolocation: JsonValue = Field(None, alias="core:geolocation")
    extensions: Annotated[list[JsonValue] | None, BeforeValidator(_extensions)] = Field(None, alias="core:extensions")
    receivers: list[Receiver] | None = Field(None, alias="heimdall:receivers")
    samples: list[SampleRange] | None = Field(None, alias="heimdall:samples")
    transmitter: Transmitter | None = Field(None, alias="heimdall:transmitter")
    # These describe the file, not the signal. They are declared so that `model_extra` does not contain them.
    sha512: JsonValue = Field(None, alias="core:sha512")
    collection: JsonValue = Field(None, alias="core:collection")

    @property
    def description(self) -> dict[str, JsonValue]:
        """The global metadata fields that are sent to the worker together with the IQ samples."""
        declared: dict[str, JsonValue] = {} if self.extensions is None else {"core:extensions": self.extensions}
        return {**(self.model_extra or {}), **declared}


class CaptureOnDisk(_OnDisk):
    """A capture segment. `header_bytes` precede its samples and are skipped."""

    sample_start: Count = Field(0, alias="core:sample_start")
    header_bytes: Count = Field(0, alias="core:header_bytes")
    frequency: float | None = Field(None, alias="core:frequency", allow_inf_nan=False)
    global_index: Count | None = Field(None, alias="core:global_index")
    datetime: str | None = Field(None, alias="core:datetime")
    geolocation: JsonValue = Field(None, alias="core:geolocation")


class MetadataOnDisk(_OnDisk):
    """A `.sigmf-meta` file."""

    global_: GlobalOnDisk = Field(alias="global")
    captures: Annotated[list[CaptureOnDisk], BeforeValidator(_none_is_empty)] = Field(default_factory=list)

    @property
    def offset(self) -> int:
        """The index that the metadata give to the dataset's first sample.

        That is `core:offset`, unless the first capture begins at 0, and so counts from the start of its own file.
        """
        return self.global_.offset if self.segments[0].sample_start else 0

    @property
    def segments(self) -> list[CaptureOnDisk]:
        """The captures. An empty list stands for one that begins with the dataset."""
        if self.captures:
            return self.captures
        offset, starts = self.global_.offset, (each.get("core:sample_start") for each in self._annotations())
        is_relative = any(isinstance(start, int) and start < offset for start in starts)
        return [CaptureOnDisk.model_validate({"core:sample_start": 0 if is_relative else offset})]

    def bands_hz(self) -> list[tuple[float, float, float, float]]:
        """Return (first sample, end sample, lower edge, upper edge) for each annotation that has frequency edges."""
        bands = []
        for fields in self._annotations():
            start, count = fields.get("core:sample_start", 0), fields.get("core:sample_count") or math.inf
            low, high = fields.get("core:freq_lower_edge"), fields.get("core:freq_upper_edge")
            numbers = [float(number) for number in (start, count, low, high) if isinstance(number, int | float)]
            match numbers:
                case [start, count, low, high] if low < high:
                    later = (each.sample_start for each in self.captures if each.sample_start > start)
                    # Without a count, an annotation ends with its capture.
                    end = start + count if math.isfinite(count) else min(later, default=math.inf)
                    bands.append((start, end, low, high))
        return bands

    def signal_spans(self) -> list[tuple[float, float]]:
        """Return (first sample, end sample) for each annotation that can mark a signal."""
        spans = [(start, end) for start, end, _, _ in self.bands_hz()]
        for fields in self._annotations():
            match fields.get("core:label"), fields.get("core:sample_start", 0), fields.get("core:sample_count"):
                case str(), int(start), int(count) if count > 1:  # Recorders label single samples as events.
                    spans.append((start, start + count))
                case _, int(start), int(count) if count >= SHORTEST_MARK:
                    spans.append((start, start + count))
        return sorted(set(spans))

    def _annotations(self) -> list[dict[str, Any]]:
        annotations = (self.model_extra or {}).get("annotations")
        return [entry for entry in annotations if isinstance(entry, dict)] if isinstance(annotations, list) else []


class Stream(_OnDisk):
    """A collection's reference to a recording: its base name and the SHA-512 of its metadata file."""

    name: str = Field(min_length=1)
    hash: JsonValue = None


class StreamsOnDisk(_OnDisk):
    """The `collection` object of a `.sigmf-collection` file, which lists its recordings."""

    streams: list[Annotated[Stream, BeforeValidator(_stream)]] = Field(alias="core:streams", min_length=1)


class CollectionOnDisk(_OnDisk):
    """A `.sigmf-collection` file."""

    collection: StreamsOnDisk
