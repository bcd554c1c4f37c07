"""Labelled recordings: SigMF with the transmitter's position in annotations.

| annotation field  | value                                                                                  |
|-------------------|----------------------------------------------------------------------------------------|
| `heimdall:truth`  | GeoJSON Point: where the transmitter was during the annotated samples                  |
| `heimdall:block`  | optional string or number: scenes of one block are not independent (a place, a drive)  |
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from pydantic import BaseModel, ConfigDict, Field

from heimdall.errors import CaptureError
from heimdall.files.reading import ReadOptions, Window
from heimdall.files.sigmf.collection import stream_path
from heimdall.files.sigmf.metadata import COLLECTION_SUFFIX, META_SUFFIX, CollectionOnDisk, MetadataOnDisk
from heimdall.text.documents import read_as
from heimdall.wire.geo import Point
from heimdall.wire.sigmf import SampleRange
from heimdall.wire.text import printable

TRUTH: Final = "heimdall:truth"
BLOCK: Final = "heimdall:block"
_WANTED: Final = f"a dataset is a directory of SigMF recordings whose annotations carry {TRUTH}"


@dataclass(frozen=True, slots=True)
class Label:
    """The true position for one sample.

    Attributes:
        truth: position of the transmitter.
        block: name shared by scenes that are not independent; None = independent.
    """

    truth: Point
    block: str | None


@dataclass(frozen=True, slots=True)
class Labelled:
    """A labelled recording or collection on disk, or an annotated part of a recording.

    Attributes:
        path: the path for `client.load`.
        name: path within the dataset, without suffix; if several parts are annotated, with the first sample.
        labels: one per sample to locate, in order; a batch recording has several.
        options: select the annotated part.
    """

    path: Path
    name: str
    labels: tuple[Label, ...]
    options: ReadOptions


class _Annotation(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)

    sample_start: int = Field(0, alias="core:sample_start", ge=0)
    sample_count: int | None = Field(None, alias="core:sample_count", ge=0)
    truth: Point | None = Field(None, alias=TRUTH)
    block: str | int | None = Field(None, alias=BLOCK)

    def covers(self, sample: SampleRange | None) -> bool:
        """Whether the annotation overlaps a sample; None = the whole recording."""
        if sample is None:
            return True
        end = float("inf") if self.sample_count is None else self.sample_start + self.sample_count
        return self.sample_start < sample.sample_start + sample.sample_count and sample.sample_start < end


class _Meta(MetadataOnDisk):
    annotations: list[_Annotation] = Field(default_factory=list)


def find_labelled(dataset: Path) -> list[Labelled]:
    """Read the labels of every recording and collection under a directory.

    Raises:
        CaptureError: the directory is missing or empty, or a recording has no valid label; the message names it.
    """
    if not dataset.is_dir():
        raise CaptureError(f"{dataset}: {'a file' if dataset.is_file() else 'no such directory'}; {_WANTED}")
    collections = sorted(dataset.rglob(f"*{COLLECTION_SUFFIX}"))
    streams = {path: _streams(path) for path in collections}
    taken = {meta for metas in streams.values() for meta in metas}
    recordings = [path for path in sorted(dataset.rglob(f"*{META_SUFFIX}")) if path not in taken]
    found = list(chain.from_iterable(_recording(path, _name(path, dataset)) for path in recordings))
    found += [_collection(path, _name(path, dataset), metas) for path, metas in streams.items()]
    if not found:
        raise CaptureError(f"{dataset}: no {META_SUFFIX} or {COLLECTION_SUFFIX} file in it; {_WANTED}")
    return found


def _streams(collection: Path) -> list[Path]:
    names = read_as(CollectionOnDisk, collection).collection.streams
    return [stream_path(collection, stream) for stream in names]


def _name(path: Path, dataset: Path) -> str:
    return printable(path.relative_to(dataset).with_suffix("").as_posix())


def _collection(path: Path, name: str, metas: Sequence[Path]) -> Labelled:
    annotations = [one for meta in metas for one in _with_truth(read_as(_Meta, meta))]
    return Labelled(path, name, (_label(path, annotations, None),), ReadOptions())


def _recording(path: Path, name: str) -> Iterator[Labelled]:
    """Yield a recording with the label of each sample that it lists, or each annotated part of it."""
    document = read_as(_Meta, path)
    annotations = _with_truth(document)
    if samples := document.global_.samples:
        yield Labelled(path, name, tuple(_label(path, annotations, sample) for sample in samples), ReadOptions())
        return
    parts: dict[tuple[int, int | None], list[_Annotation]] = {}
    for one in annotations:
        parts.setdefault((one.sample_start, one.sample_count), []).append(one)
    if not parts:
        raise _unlabelled(str(path))
    for (start, _), part in parts.items():
        named = name if len(parts) == 1 else f"{name}:{start}"
        yield Labelled(path, named, (_label(path, part, None),), _selected(document, part[0]))


def _with_truth(document: _Meta) -> list[_Annotation]:
    return [one for one in document.annotations if one.truth is not None]


def _selected(document: _Meta, annotation: _Annotation) -> ReadOptions:
    """Options that read the annotated samples, of the capture in which they begin."""
    rate = document.global_.sample_rate
    first, *later = [one.sample_start for one in document.captures] or [document.global_.offset]
    start = max(first, annotation.sample_start)
    capture = sum(one <= start for one in later)
    after_s = (start - [first, *later][capture]) / rate if rate else 0.0
    return ReadOptions(capture=capture, window=Window(after_s, at_most=annotation.sample_count or None))


def _label(path: Path, annotations: Sequence[_Annotation], sample: SampleRange | None) -> Label:
    where = f"{path}" if sample is None else f"{path}: the sample from {sample.sample_start} on"
    labels = set(_labels(annotations, sample))
    if not labels:
        raise _unlabelled(where)
    if len(labels) > 1:
        raise CaptureError(f"{where}: {len(labels)} different labels; one sample to locate has one {TRUTH}")
    return labels.pop()


def _unlabelled(where: str) -> CaptureError:
    return CaptureError(
        f"{where}: no annotation with {TRUTH}; give it one such as "
        f'{{"core:sample_start": 0, "{TRUTH}": {{"type": "Point", "coordinates": [7.672, 45.044]}}}}'
    )


def _labels(annotations: Sequence[_Annotation], sample: SampleRange | None) -> Iterator[Label]:
    for annotation in annotations:
        if annotation.truth is not None and annotation.covers(sample):
            yield Label(annotation.truth, None if annotation.block is None else str(annotation.block))
