"""Open the data sets that commands are given: folders of SigMF recordings, and task folders on a disk or in S3."""

import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heimdall.client.steps.prepare import transmission_of
from heimdall.errors import CaptureError
from heimdall.evaluation.label_table import match_labels
from heimdall.evaluation.labels import Label, recordings_in
from heimdall.infra.s3.client import S3
from heimdall.inputs.files.combine import is_one_scene
from heimdall.inputs.files.load import load_scenes
from heimdall.inputs.files.notes import log_notes
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.sigmf.metadata import COLLECTION_SUFFIX, META_SUFFIX
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.tasks.reading import NO_TASKS, TaskFolders, Tasks
from heimdall.numerics.geo.sites import centroid
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.wire.geo import Receiver
from heimdall.wire.text import abridged, printable

if TYPE_CHECKING:  # Contracts need SciPy, without which `heimdall locate` starts sooner.
    from heimdall.inference.contract.document import ModelContract

logger = logging.getLogger(__name__)

_NAMED: Final = 20
"""Number of tasks or labels that a warning names. More would push the results off the screen."""
_FAR_CLOSER: Final = 10.0
"""Factor by which a swap must bring a label closer. By chance, that would hardly befall a distant transmitter."""
_POLE_DEG: Final = 90.0


def is_dataset(source: str) -> bool:
    """Return whether an argument is a folder or an address in S3, and not a file."""
    return source.startswith(S3) or os.path.isdir(source)  # noqa: PTH112 - an empty name is not the current folder


@dataclass(frozen=True, slots=True)
class DataSet:
    """The recordings of one or more sources. No samples have been read.

    Attributes:
        paths: the folders with SigMF recordings, and the sources that are no folders.
        tasks: the task folders.
        labels: the ground truths of the tasks, by their names. SigMF recordings hold their own.
        reading: what the files do not say.
    """

    paths: list[Path]
    tasks: Tasks
    labels: Mapping[str, Label]
    reading: ReadOptions

    def sigmf_files(self) -> list[Path]:
        """Return the recordings and collections in the folders, and the files that were given by themselves."""
        return [file for path in self.paths for file in (recordings_in(path) if path.is_dir() else [path])]

    def transmissions(
        self, report: InputReport, contracts: Sequence[ModelContract] = (), limit_bytes: int | None = None
    ) -> Iterator[Transmission]:
        """Yield the SigMF recordings and then the tasks. One that cannot be read holds its error. See `Tasks.read`.

        Args:
            limit_bytes: the size to which a larger SigMF recording is reduced, or None to use all of it.
        """
        for _, files in groupby(self.sigmf_files(), lambda file: file.parent):
            for together in self._scenes(list(files)):
                yield from self._read(together, report, limit_bytes)
        yield from self.tasks.read(report, contracts)

    def _scenes(self, files: list[Path]) -> list[list[Path]]:
        """Keep a folder's files together if each is one receiver's recording of the same time."""
        with suppress(CaptureError):  # Each file then reports its own fault.
            if is_one_scene(files, self.reading, may_skip=True):
                return [files]
        return [[file] for file in files]

    def _read(self, files: Sequence[Path], report: InputReport, limit_bytes: int | None) -> Iterator[Transmission]:
        try:
            for loaded in load_scenes(files, self.reading, limit_bytes):
                log_notes(logger, loaded.classified_notes, report)
                yield replace(transmission_of(loaded), name=printable((files[0].parent / loaded.name).as_posix()))
        except CaptureError as error:
            yield Transmission(printable(files[0].as_posix()), error.with_traceback(None))


def open_dataset(
    sources: Sequence[str], reading: ReadOptions, table: Path | None, report: InputReport, *, keeps_all: bool = False
) -> DataSet:
    """Find the recordings of the sources, and the labels of their tasks.

    In a folder with SigMF recordings, tasks are looked for only if receivers are given, which they need. Otherwise, any
    saved array beside the recordings would count as one.

    Args:
        sources: folders, S3 prefixes or files.
        table: the table of labels. With it, the tasks that it lacks are left out, unless `keeps_all` is set.
        report: names the tasks without a label, and the labels without a task.

    Raises:
        CaptureError: a folder has no recordings, or the options or the table do not suit the tasks.
    """
    paths, folders = [], TaskFolders(reading, report)
    for source in sources:
        if not is_dataset(source):
            paths.append(_file(source))
            continue
        if has_sigmf := not source.startswith(S3) and bool(recordings_in(Path(source))):
            paths.append(Path(source))
        has_tasks = (not has_sigmf or bool(reading.receivers)) and folders.add(source)
        if not (has_sigmf or has_tasks):
            raise _no_recordings(source)
    tasks = folders.matched()
    if table is None:
        return DataSet(paths, tasks, {}, reading)
    labels = _labels(table, tasks, report)
    return DataSet(paths, tasks if keeps_all else tasks.only(labels), labels, reading)


def _no_recordings(source: str) -> CaptureError:
    if source.startswith(S3):
        return CaptureError(f"{source}: contains {NO_TASKS}. Other formats, such as SigMF, are read only from a disk")
    return CaptureError(
        f"{source}: contains no {META_SUFFIX} or {COLLECTION_SUFFIX} file, and {NO_TASKS}. Other formats are not read "
        "from folders"
    )


def _file(source: str) -> Path:
    scheme, is_url, _ = source.partition("://")
    if is_url and not Path(source).exists():
        raise CaptureError(f"recordings cannot be read from {scheme}:// addresses: give a folder, or {S3}BUCKET/PREFIX")
    return Path(source)


def _labels(table: Path, tasks: Tasks, report: InputReport) -> dict[str, Label]:
    if not tasks:
        raise CaptureError("--labels applies only to task folders, and there are none. SigMF has labels in annotations")
    labels, unused = match_labels(table, tasks.listed)
    _refuse_swapped(table, labels, tasks.options.receivers)
    unlabelled = [task.name for task in tasks.listed if task.name not in labels]
    for kind, names in (("tasks without a label", unlabelled), ("labels without a task", unused)):
        if names:
            report.warn(kind, f"{kind} ({len(names):,}): {abridged(names, _NAMED)}")
    return labels


def _refuse_swapped(table: Path, labels: Mapping[str, Label], receivers: Sequence[Receiver]) -> None:
    """Raise CaptureError if labels lie far from the receivers, and near them with their coordinates swapped."""
    middle = centroid([receiver.geolocation for receiver in receivers])
    radius_m = max(distance_m(*middle, *receiver.geolocation.coordinates[1::-1]) for receiver in receivers)

    def is_swapped(longitude: float, latitude: float) -> bool:
        if abs(longitude) > _POLE_DEG:
            return False
        swapped_m = max(distance_m(*middle, longitude, latitude), radius_m)
        return distance_m(*middle, latitude, longitude) > _FAR_CLOSER * swapped_m

    if swapped := [name for name, label in labels.items() if is_swapped(*label.truth.coordinates[:2])]:
        raise CaptureError(
            f"table of labels {table}: latitude and longitude seem swapped for {abridged(swapped)}, which would "
            "otherwise be far from the receivers"
        )
