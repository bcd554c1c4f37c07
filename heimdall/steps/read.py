"""Read transmissions: recordings from files or from watched folders, and stamps from a table or a pipe."""

import logging
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import count
from os import PathLike
from pathlib import Path
from typing import Any, TypeVar

from heimdall.amqp.job_message import new_job_id, resampled_id
from heimdall.errors import CaptureError
from heimdall.files.folders import POLL_S, identity, slug
from heimdall.files.load import load_scenes, load_sources
from heimdall.files.notes import NotChosen, Routine, log_notes
from heimdall.files.readers.raw_iq import STDIN
from heimdall.files.reading import ReadOptions
from heimdall.files.sidecars import expanded
from heimdall.journal import Journal
from heimdall.omissions import log_skipped
from heimdall.stamps.lines import pieces_of
from heimdall.stamps.rows import Given
from heimdall.stamps.stream import ArrivalsStream, open_arrivals
from heimdall.steps.prepare import transmission_of
from heimdall.steps.review import as_faulty_row
from heimdall.transmission import Receipt, Transmission
from heimdall.watching.pace import Pace
from heimdall.watching.scenes import SceneWatcher, check_folders
from heimdall.wire.geo import Receiver

logger = logging.getLogger(__name__)

Value = TypeVar("Value")
FilePath = str | PathLike[str]
Files = FilePath | Iterable[FilePath]
"""One file, a pattern such as `*.wav`, or several of these."""
GivenReceivers = FilePath | Sequence[Receiver]
"""The receivers, or the path of their table."""


@dataclass(frozen=True, slots=True)
class Recordings:
    """Files or folders of recordings. `limit_bytes` and `each_capture` are those of `load_scenes`."""

    files: Sequence[str]
    reading: ReadOptions
    limit_bytes: int | None = None
    job_id: str | None = None
    each_capture: bool = False

    def read(self) -> list[Transmission]:
        """A transmission for each scene in the files.

        Raises:
            CaptureError: a file cannot be read.
        """
        found: list[Transmission] = []
        notes: list[str] = []
        at_rate = cache(self._at_rate)
        try:
            scenes = load_scenes(
                self.files,
                self.reading,
                self.limit_bytes,
                as_one=self.job_id is not None,
                each_capture=self.each_capture,
            )
            for index, loaded in enumerate(scenes):
                notes += loaded.notes
                reread = None if STDIN in self.files else partial(lambda at, rate: at_rate(rate)[at], index)
                found.append(replace(transmission_of(loaded), job_id=self.job_id, reread=reread))
            if self.job_id is None and any(isinstance(note, NotChosen) for note in notes):
                notes.append("for a fix from every capture, give --each-capture")
        finally:
            log_notes(logger, notes)
        if self.job_id is not None and len(found) > 1:
            raise CaptureError("--job-id names one job: give one FILE with it")
        return found

    def watch(self, journal: Journal, wait_s: float) -> Iterator[Transmission]:
        """Each scene of the folders that the journal lacks, as it becomes complete, for ever.

        Raises:
            CaptureError: a path is not a folder. A scene that cannot be read is only reported.
        """
        folders = [Path(name) for name in expanded(self.files)]
        check_folders(folders)
        return self._watched(SceneWatcher(folders, self.reading, journal, wait_s=wait_s), journal, Pace(wait_s))

    def _watched(self, watcher: SceneWatcher, journal: Journal, pace: Pace) -> Iterator[Transmission]:
        logger.info("watching %s; Ctrl-C ends", ", ".join(self.files))
        while True:
            for scene in watcher.look():
                try:
                    files = [file for source in scene for file in source.files]
                    key = f"located-{identity(files)}"
                    if not journal.holds(key, 0):
                        loaded = load_sources(scene, self.reading, self.limit_bytes)
                        log_notes(logger, loaded.notes)
                        pace.begin(files, loaded.capture.duration_s)
                        yield replace(transmission_of(loaded), receipt=Receipt(partial(journal.add, key, 0)))
                except CaptureError as error:
                    log_skipped(logger, "recordings", error)
            time.sleep(POLL_S)

    def _at_rate(self, rate: float) -> list[Transmission]:
        return replace(self, reading=replace(self.reading, resample=rate), job_id=resampled_id(self.job_id)).read()


def usable(
    recordings: Sequence[Transmission], begin: Callable[[Transmission], Value]
) -> tuple[list[Transmission], list[Value]]:
    """The recordings that `begin` accepts, and what it gives for each. The others are reported as left out.

    Raises:
        CaptureError: it accepts none.
    """
    accepted, values, errors = [], [], []
    for recording in recordings:
        try:
            values.append(begin(recording))
            accepted.append(recording)
        except CaptureError as error:
            errors.append(error)
    if errors and not accepted:
        raise errors[0]
    for reason in errors:
        log_skipped(logger, "recordings", reason)
    return accepted, values


def read_recording(
    files: Files, receivers: GivenReceivers | None, time_sigma_ns: float | None, reading: ReadOptions | None
) -> Transmission:
    """Read all of the one recording that a program names by its files. Assumptions are logged as warnings.

    Raises:
        CaptureError: a file cannot be read, or the files are not one recording.
        TypeError: `files` are no paths.
    """
    named = [files] if isinstance(files, str | PathLike) else list(files) if isinstance(files, Iterable) else [files]
    for one in named:
        if not isinstance(one, str | PathLike):
            raise TypeError(f"give a Capture, Arrivals or the paths of recordings, not {type(one).__name__}")
    if not named:
        raise CaptureError("no files are given")
    given: dict[str, Any] = {"receivers": receivers, "time_sigma_ns": time_sigma_ns}
    options = replace(reading or ReadOptions(), **{name: value for name, value in given.items() if value is not None})
    scenes = load_scenes([Path(one) for one in named], options, limit_bytes=None, as_one=True)
    loaded = next(scenes)
    if (other := next(scenes, None)) is not None:
        remedy = "locate each by itself" if options.receivers else "for one file per receiver, give `receivers`"
        raise CaptureError(f"{loaded.name} and {other.name} are separate recordings: {remedy}")
    for note in loaded.notes:
        logger.log(logging.DEBUG if isinstance(note, Routine) else logging.WARNING, "%s", note)
    return transmission_of(loaded)


class Stamps:
    """The transmissions of a file, or of standard input for `-`, each with a job id.

    Attributes:
        count: their number; None if it is known only at the end.
        sources: the first two that have been read.

    Raises:
        CaptureError: the input as a whole, or an option, is not valid.
    """

    def __init__(self, path: Path, given: Given, job_id: str | None) -> None:
        if str(path) != STDIN:
            self._source = open_arrivals(path, given)
        elif sys.stdin is None:
            raise CaptureError("--arrivals -: standard input is closed")
        else:
            # Unbuffered, it returns what has come, and holds no lock that would keep Python from ending.
            stdin = getattr(sys.stdin.buffer, "raw", sys.stdin.buffer)
            self._source = ArrivalsStream(pieces_of(stdin.read, "standard input"), given)
        self.count = None if isinstance(self._source, ArrivalsStream) else len(self._source)
        if job_id is not None and self.count != 1:
            has = "is a stream" if self.count is None else f"has {self.count} transmissions"
            raise CaptureError(f"--job-id names one job, and {path} {has}")
        self._job_id, self._run, self._numbers = job_id, new_job_id()[:12], count()
        self.sources: set[str] = set()

    def batches(self) -> Iterator[list[Transmission]]:
        """In order, in lists that are located together. A stream yields what it has, and blocks for more."""
        return (list(map(self._numbered, batch)) for batch in self._source.batches())

    def notes(self) -> list[str]:
        """What has been skipped so far, and why."""
        return self._source.notes()

    def _numbered(self, one: Transmission) -> Transmission:
        one.job_id = self._job_id or f"{slug(one.name)}-{self._run}-{next(self._numbers)}"
        if one.source and len(self.sources) <= 1:
            self.sources.add(one.source)
        return as_faulty_row(one, one.job) if isinstance(one.job, CaptureError) else one
