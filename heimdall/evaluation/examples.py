"""Read recordings as training examples, each with the features of one item and its ground truth."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from heimdall.client.in_process.extraction import FeatureExtractor, ItemFeatures
from heimdall.client.steps.prepare import job_of, prepared
from heimdall.errors import CaptureError, LocalizationError
from heimdall.errors.jobs import JobError, SampleRateMismatch
from heimdall.errors.message import without_advice
from heimdall.evaluation.datasets import DataSet
from heimdall.evaluation.labels import Label, Labelled, NoLabel, read_labels, recordings_in
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inputs.files.load import load, load_scenes
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.sigmf.metadata import COLLECTION_SUFFIX, DATA_SUFFIX, META_SUFFIX
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.wire.text import printable

_UNLABELLED: Final = "recordings without ground truth"


class Example(NamedTuple):
    """One item of a recording, as a model sees it.

    Attributes:
        name: the recording's path without suffix. For one of several parts, `:` and its first sample follow.
        label: its ground truth, or None.
        capture: its samples, at the model's rate.
    """

    name: str
    features: ItemFeatures
    label: Label | None
    capture: Capture


def find_recordings(paths: Sequence[Path]) -> list[Path]:
    """Return the metadata file of each given recording or collection, and of all those under each given folder.

    A recording that is named twice, such as by its metadata and its data, is listed once.

    Raises:
        CaptureError: a path does not exist or is not SigMF, or a folder has no recordings.
    """
    found: dict[Path, Path] = {}
    for path in paths:
        for file in _recordings_at(path):
            found.setdefault(file.resolve(), file)
    return list(found.values())


def _recordings_at(path: Path) -> list[Path]:
    if path.is_dir():
        if found := recordings_in(path):
            return found
        raise CaptureError(f"{path}: contains no {META_SUFFIX} or {COLLECTION_SUFFIX} file")
    if not path.exists():
        raise CaptureError(f"{path}: no such file or folder")
    if path.suffix not in {META_SUFFIX, DATA_SUFFIX, COLLECTION_SUFFIX}:
        raise CaptureError(f"{path}: not SigMF; give {META_SUFFIX} or {COLLECTION_SUFFIX} files, or their folders")
    return [path.with_suffix(META_SUFFIX) if path.suffix == DATA_SUFFIX else path]


def has_ground_truth(path: Path) -> bool:
    """Return whether a recording has a valid label, without reading its samples."""
    try:
        return any(part.labels for part in read_labels(path, ""))
    except CaptureError:
        return False


class ExampleReader:
    """Reads recordings one at a time, and counts those that it leaves out or changes.

    Args:
        extractor: computes the model's features.
        needs_truth: whether to leave out recordings without ground truth.
        reading: what the SigMF files do not say.
    """

    def __init__(self, extractor: FeatureExtractor, *, needs_truth: bool, reading: ReadOptions | None = None) -> None:
        self._reading = reading or ReadOptions()
        self._extractor = extractor
        self._needs_truth = needs_truth
        self.report = InputReport()
        self._changed = 0
        self._first_change = ""

    def read(self, path: Path) -> Iterator[Example]:
        """Yield the examples in a recording or collection: one per annotated part, or per window of a batch."""
        try:
            for part in self._parts(path):
                if part.labels or not self._needs_truth:
                    yield from self._examples(part.name, part.labels, partial(self._admitted, part))
                else:
                    self.report.add(_UNLABELLED, part.name)
        except CaptureError as error:
            self.report.add("recordings with invalid metadata", without_advice(error))

    def read_tasks(self, dataset: DataSet) -> Iterator[list[Example]]:
        """Yield the example of each task in a data set, or an empty list for one that is left out."""
        for task in dataset.tasks.read(self.report, [self._extractor.contract]):
            label = dataset.labels.get(task.name)
            if label is None and self._needs_truth:
                self.report.add(_UNLABELLED, task.name)
                yield []
            else:
                yield list(self._examples(task.name, [label] if label else [], partial(self._admitted_task, task)))

    def notes(self) -> list[str]:
        """Return a line for each kind of input that was left out, and one for the recordings that were changed."""
        changed = f"recordings resampled, shortened or read with a note: {self._changed:,}; the first was "
        lines = map(without_advice, self.report.messages())
        return [*lines, *([changed + printable(self._first_change)] if self._changed else [])]

    @staticmethod
    def _parts(path: Path) -> list[Labelled]:
        name = printable(path.with_suffix("").as_posix())
        try:
            return read_labels(path, name)
        except NoLabel:
            return [Labelled(path, name, (), ReadOptions())]

    def _examples(
        self, name: str, labels: Sequence[Label], admit: Callable[[], tuple[Capture, JobDataset]]
    ) -> Iterator[Example]:
        try:
            capture, recording = admit()
        except (CaptureError, LocalizationError) as error:
            self.report.add("unreadable recordings", without_advice(error))
            return
        except JobError as error:
            self.report.add("recordings that the model refuses", f"{name}: {error}")
            return
        for index, (start, count) in enumerate(recording.ranges):
            item = name if len(recording.ranges) == 1 else f"{name}:{start}"
            try:
                features = self._extractor.features(recording, index)
            except JobError as error:
                self.report.add("items with unusable samples", f"{item}: {error}")
                continue
            yield Example(item, features, labels[index] if labels else None, capture.part(start, start + count))

    def _admitted_task(self, task: Transmission) -> tuple[Capture, JobDataset]:
        capture = job_of(prepared(task, self.report))
        assert isinstance(capture, Capture), "tasks are IQ"
        return capture, self._extractor.admitted(capture)

    def _admitted(self, part: Labelled) -> tuple[Capture, JobDataset]:
        """Load the samples that `heimdall evaluate` would send, or all those of a kept job, at the model's rate."""
        if part.is_kept:
            loaded = next(load_scenes([part.path], self._reading.beyond_annotations(), limit_bytes=None))
        else:
            loaded = load(part.path, part.reading_with(self._reading), warn=False)
        capture, notes = loaded.capture, list(loaded.classified_notes)
        try:
            recording = self._extractor.admitted(capture, part.within)
        except SampleRateMismatch:
            if (rate := self._extractor.contract.sample_rate) is None:
                raise
            notes.append(f"{part.name}: resampled from {capture.sample_rate:.12g} to {rate:.12g} S/s")
            capture = capture.resampled(rate)
            recording = self._extractor.admitted(capture, part.within)
        if notes:
            self._changed, self._first_change = self._changed + 1, self._first_change or without_advice(notes[0])
        return capture, recording
