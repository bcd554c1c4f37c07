"""Find the recordings in a folder, and watch folders for new ones.

A watched recording is complete when none of its files has changed for a while. A recorder may therefore write slowly,
and a SigMF collection may appear before the recordings that it lists. A Digital RF channel never becomes complete, and
is reported again whenever it has grown.
"""

import hashlib
import logging
import os
import re
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.formats import Source, check, is_known, open_sources
from heimdall.inputs.files.readers.digital_rf import CHANNEL, files_of
from heimdall.inputs.files.readers.gnuradio import header_file
from heimdall.inputs.files.readers.hints import PORTAPACK_SUFFIXES
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.sidecars import is_apple_double, sibling
from heimdall.inputs.files.sigmf.collection import stream_path
from heimdall.inputs.files.sigmf.metadata import COLLECTION_SUFFIX, META_SUFFIX, CollectionOnDisk, MetadataOnDisk
from heimdall.inputs.files.sigmf.recording import dataset_path
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.text.documents import read_as
from heimdall.wire.job import MAX_SESSION_ID
from heimdall.wire.text import abridged, printable

_NOT_IN_NAMES: Final = re.compile(r"[^A-Za-z0-9._-]+")
_LONGEST_NAME: Final = 60
_DIGEST_DIGITS: Final = 12
_NAMED: Final = 5
_FIRST_SWEEP: Final = 100
_OTHER_FILES: Final = "files other than recordings"
_SUBFOLDERS: Final = "subfolders"
logger = logging.getLogger(__name__)

POLL_S: Final = 0.5
SETTLED_S: Final = 2.0
_UNREADABLE: Final = "unreadable"
_PATIENCE_S: Final = 30.0
"""How long to wait before reporting an invalid file, since the recording may still be being written."""

_States = dict[Path, tuple[int, int]]


@dataclass(frozen=True, slots=True)
class FolderListing:
    """A folder's files, sorted by name.

    Attributes:
        recordings: one file per recording.
        others: files that are neither a recording nor a part of one.
        subfolders: the folders in it, unless they are a part of a recording.
    """

    recordings: list[Path]
    others: list[Path]
    subfolders: list[Path]

    def note(self, folder: Path) -> str | None:
        """Return a message that lists the ignored files, or None if there are none."""
        if not self.others:
            return None
        names = abridged((file.name for file in self.others), _NAMED)
        return (
            f"{folder}: {len(self.others)} file(s) ignored, because their names match no known recording format: "
            f"{names}"
        )

    def report_others(self, folder: Path, report: InputReport) -> None:
        """Log and count the subfolders that were skipped, and the files that are not recordings."""
        for subfolder in self.subfolders:
            report.hold(_SUBFOLDERS, subfolder, str(subfolder))
        if self.subfolders:
            names = abridged((subfolder.name for subfolder in self.subfolders), _NAMED)
            text = f"{folder}: {len(self.subfolders)} subfolder(s) not searched: {names}. Name a folder to have it read"
            logger.warning("%s", printable(text))
        for file in self.others:
            report.hold(_OTHER_FILES, file, str(file))
        if note := self.note(folder):
            logger.info("%s", printable(note))


def files_in(folder: Path, *, unreadable: Collection[Path] = ()) -> FolderListing:
    """List a folder's recordings. Files that belong to a recording or a collection are not listed separately.

    Args:
        folder: the folder; its subfolders are not searched.
        unreadable: collections whose streams are ignored if the collection is not valid.

    Raises:
        CaptureError: the folder is unreadable, or a collection in it is not valid.
    """
    try:
        with os.scandir(folder) as scanning:
            entries = list(scanning)
        names = sorted(entry.name for entry in entries if entry.is_file())
        subfolders = [] if CHANNEL in names else sorted(folder / entry.name for entry in entries if entry.is_dir())
    except OSError as error:
        raise CaptureError(f"{folder}: {error.strerror}") from None
    files = [file for file in map(folder.joinpath, names) if not is_apple_double(file)]
    known = [file for file in files if is_known(file)]
    metas = [file for file in known if file.suffix.lower() == META_SUFFIX]
    collections = [file for file in known if metas and file.suffix.lower() == COLLECTION_SUFFIX]
    parts = {part for file in metas for part in _dataset_of(file, files)}
    parts.update(sibling(file, ".txt") for file in known if file.suffix.lower() in PORTAPACK_SUFFIXES)
    parts.update(map(header_file, known))
    parts.update(part for file in collections for part in _streams_of(file, unreadable))
    recordings = [file for file in known if file not in parts]
    return FolderListing(recordings, sorted(set(files) - set(known) - parts), subfolders)


def identity(files: Iterable[Path]) -> str:
    """Hash the paths, sizes and modification times of some files.

    Raises:
        CaptureError: a file is missing.
    """
    digest = hashlib.sha256()
    for file in files:
        try:
            state = file.stat()
        except OSError as error:
            raise CaptureError(f"{file}: {error.strerror}") from None
        digest.update(f"{file.resolve()}\0{state.st_size}\0{state.st_mtime_ns}\0".encode(errors="surrogateescape"))
    return digest.hexdigest()


def _states(files: Iterable[Path]) -> _States:
    """Return each file's size and modification time. The result is empty if any file is missing."""
    try:
        return {file: ((found := file.stat()).st_size, found.st_mtime_ns) for file in files}
    except OSError:
        return {}


def slug(name: str) -> str:
    """Make a name safe for job ids."""
    return _NOT_IN_NAMES.sub("-", name).strip("-")[:_LONGEST_NAME] or "recording"


def session_of(name: str) -> str:
    """Turn a name into a session id. Different names stay different, so that their fixes share no track."""
    shown = printable(name)
    if len(shown) <= MAX_SESSION_ID:
        return shown
    digest = f"-{hashlib.sha256(shown.encode()).hexdigest()[:_DIGEST_DIGITS]}"
    return shown[: MAX_SESSION_ID - len(digest)] + digest


def _dataset_of(meta: Path, files: Iterable[Path]) -> Iterable[Path]:
    try:
        return [dataset_path(meta, read_as(MetadataOnDisk, meta).global_)]
    except CaptureError:  # Without valid metadata, only the name tells which file is the dataset.
        return [file for file in files if file.stem == meta.stem and file != meta and file.suffix != COLLECTION_SUFFIX]


def _streams_of(collection: Path, unreadable: Collection[Path]) -> Iterable[Path]:
    try:
        return [stream_path(collection, stream) for stream in read_as(CollectionOnDisk, collection).collection.streams]
    except CaptureError:
        if collection in unreadable:
            return []
        raise


class WatchedFolder:
    """Watches one folder for newly completed recordings.

    Args:
        options: how to read the folder's files.
        settled_s: how long a file must be unchanged to count as complete.
        is_expected: returns True for subfolders, and files other than recordings, that need not be reported.
        by_file: whether to treat each file of a Digital RF channel as a separate recording.
        open_file: opens a file. One that it refuses is skipped.
        report: counts the files that are skipped.
    """

    def __init__(  # noqa: PLR0913
        self,
        folder: Path,
        options: ReadOptions,
        settled_s: float,
        is_expected: Callable[[Path], bool] = lambda _: False,
        *,
        by_file: bool = False,
        open_file: Callable[[Path, ReadOptions], list[Source]] = open_sources,
        report: InputReport | None = None,
    ) -> None:
        self._report = report or InputReport()
        self._is_expected, self._by_file = is_expected, by_file
        self._reported_notes: set[str] = set()
        self._folder = folder
        self._options, self._open = options, open_file
        self._settled_s = settled_s
        self._changed: dict[Path, tuple[str, float]] = {}
        self._finished: dict[Path, str] = {}
        self._done: dict[Path, _States] = {}
        self._others: set[Path] = set()
        self._sweep_at = _FIRST_SWEEP
        self.subfolders: list[Path] = []
        """The subfolders at the last look."""
        self.is_pending = True
        """Whether a file was not yet complete, or not yet given up, at the last look."""

    def look(self) -> dict[Path, list[Source]]:
        """Return the files whose recordings became complete since the last call."""
        given_up = {file for file, state in self._finished.items() if state.startswith(_UNREADABLE)}
        try:
            files = self._recordings(given_up)
        except CaptureError as error:  # The collection is still being written; its streams must not be sent without it.
            logger.debug("%s", error)
            files = sorted(self._folder.glob(f"*{COLLECTION_SUFFIX}"))
        if self._by_file and self._folder / CHANNEL in files:
            files = [*(file for file in files if file.name != CHANNEL), *files_of(self._folder)]
        self._forget_gone()
        looked = [(file, self._grown(file) if file.name == CHANNEL else self._look_at(file)) for file in files]
        self.is_pending = any(self._finished.get(file) != self._changed.get(file, ("", 0))[0] for file in files)
        return {file: sources for file, sources in looked if sources}

    def _forget_gone(self) -> None:
        """Forget files that have been deleted. The check runs whenever the number of tracked files has doubled."""
        if len(self._changed) < self._sweep_at:
            return
        for file in [path for path in self._changed if not path.exists()]:
            for known in (self._changed, self._finished, self._done):
                known.pop(file, None)
        self._sweep_at = max(_FIRST_SWEEP, 2 * len(self._changed))

    def _recordings(self, given_up: Collection[Path]) -> list[Path]:
        """List the folder's recordings, and log anything else the first time it is seen."""
        found = files_in(self._folder, unreadable=given_up)
        self.subfolders, present = found.subfolders, {*found.others, *found.subfolders}
        new = {path for path in present - self._others if not self._is_expected(path)}
        for path in self._others - present:  # Renamed when complete, or joined by their metadata.
            self._report.release(_OTHER_FILES, path)
            self._report.release(_SUBFOLDERS, path)
        self._others = present
        news = FolderListing([], sorted(new.intersection(found.others)), sorted(new.intersection(found.subfolders)))
        news.report_others(self._folder, self._report)
        return found.recordings

    def _grown(self, channel: Path) -> list[Source]:
        """Return all contiguous recordings of a watched Digital RF channel, if the channel has changed.

        Messages that the user has already seen are removed from the recordings' notes.
        """
        files = files_of(self._folder)
        try:
            state = f"{len(files)} {identity(files[-1:])}"
            if not files or self._finished.get(channel) == state:
                return []
            captures = [source for source in self._open(channel, self._options) if isinstance(source, StoredCapture)]
            check(captures[0])
        except (CaptureError, OSError) as error:
            self._unreadable(channel, error, time.monotonic())
            return []
        self._finished[channel] = state
        reported, self._reported_notes = (
            self._reported_notes,
            self._reported_notes.union(*(capture.notes for capture in captures)),
        )
        return [
            replace(
                capture,
                name=capture.title,
                growing=True,
                notes=tuple(note for note in capture.notes if note not in reported),
            )
            for capture in captures
        ]

    def _look_at(self, file: Path) -> list[Source]:
        now = time.monotonic()
        # Opening may mean unpacking, and a folder may hold the files of weeks: a finished one costs only a stat.
        if (done := self._done.get(file)) and done == _states(done):
            return []
        try:
            sources = self._open(file, self._options)
            for source in sources:
                check(source)
            files = [path for source in sources for path in source.files]
            states, state = _states(files), identity(files)
        except (CaptureError, OSError) as error:
            self._unreadable(file, error, now)
            return []
        before, since = self._changed.get(file, ("", now))
        if state != before:
            self._changed[file] = (state, now)
            since = now
        if now - since < self._settled_s or self._finished.get(file) == state:
            return []
        self._finished[file], self._done[file] = state, states
        return sources

    def _unreadable(self, file: Path, error: Exception, now: float) -> None:
        try:
            state = f"{_UNREADABLE} {identity([file])}"
        except CaptureError:
            state = "gone"
        before, since = self._changed.get(file, ("", now))
        if state != before:
            self._changed[file] = (state, now)
        elif now - since >= _PATIENCE_S and self._finished.get(file) != state:
            self._finished[file] = state
            self._report.skip("files", error)
