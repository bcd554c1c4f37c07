"""Read the input: recordings from files or watched folders, and times of arrival from a table or a pipe."""

import logging
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import count
from os import PathLike
from pathlib import Path
from typing import Any

from heimdall.client.steps.prepare import transmission_of
from heimdall.client.steps.review import as_faulty_row
from heimdall.client.transport.job_message import new_job_id, resampled_id
from heimdall.errors import CaptureError
from heimdall.inputs.files.folders import POLL_S, identity, slug
from heimdall.inputs.files.load import load_scenes, load_sources
from heimdall.inputs.files.missing import naming_all_missing
from heimdall.inputs.files.notes import AboutTiming, LeftOut, NotChosen, Routine, count_notes, log_notes
from heimdall.inputs.files.readers.raw_iq import STDIN
from heimdall.inputs.files.reading import ReadOptions, options_or_default
from heimdall.inputs.files.sidecars import expanded
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Receipt, Transmission
from heimdall.inputs.timestamps.lines import pieces_of
from heimdall.inputs.timestamps.rows import Given
from heimdall.inputs.timestamps.stream import ArrivalsStream, open_arrivals
from heimdall.inputs.watching.journal import Journal
from heimdall.inputs.watching.pace import Pace
from heimdall.inputs.watching.scenes import SceneWatcher, check_folders
from heimdall.wire.geo import Receiver

logger = logging.getLogger(__name__)

FilePath = str | PathLike[str]
Files = FilePath | Iterable[FilePath]
"""One file, a pattern such as `*.wav`, or several of these."""
GivenReceivers = FilePath | Sequence[Receiver]
"""The receivers, or the path of their table."""


@dataclass(frozen=True, slots=True)
class Recordings:
    """Reads recordings from files or folders. See `load_scenes` for `limit_bytes` and `each_capture`."""

    files: Sequence[str]
    reading: ReadOptions
    limit_bytes: int | None = None
    job_id: str | None = None
    each_capture: bool = False
    report: InputReport = field(default_factory=InputReport)

    def read(self, *, is_repeat: bool = False) -> list[Transmission]:
        """Return one transmission for each set of simultaneous recordings in the files.

        Args:
            is_repeat: whether the files were read before. If so, skipped input is not reported and counted again.

        Raises:
            CaptureError: a file cannot be read.
        """
        transmissions: list[Transmission] = []
        notes: list[str] = []
        at_rate = cache(self._at_rate)

        def read_again(index: int, rate: float) -> Transmission:
            return at_rate(rate)[index]

        try:
            scenes = load_scenes(
                self.files,
                self.reading,
                self.limit_bytes,
                as_one=self.job_id is not None,
                each_capture=self.each_capture,
            )
            for index, loaded in enumerate(scenes):
                notes += [note for note in loaded.classified_notes if not (is_repeat and isinstance(note, LeftOut))]
                reread = None if STDIN in self.files else partial(read_again, index)
                transmissions.append(replace(transmission_of(loaded), job_id=self.job_id, reread=reread))
            if self.job_id is None and any(isinstance(note, NotChosen) for note in notes):
                notes.append("to get a fix from every capture, give --each-capture")
        finally:
            relevant = (note for note in notes if self.reading.timing_matters or not isinstance(note, AboutTiming))
            log_notes(logger, relevant, self.report)
        if self.job_id is not None and len(transmissions) > 1:
            raise CaptureError(
                "--job-id names a single job, but there are several recordings: give only one FILE, or omit --job-id"
            )
        return transmissions

    def watch(self, journal: Journal, wait_s: float) -> Iterator[Transmission]:
        """Watch the folders forever, and yield each complete set of recordings that is not yet in the journal.

        Recordings that cannot be read are logged and skipped.

        Raises:
            CaptureError: a path is not a folder.
        """
        folders = [Path(name) for name in expanded(self.files)]
        check_folders(folders)
        watcher = SceneWatcher(folders, self.reading, journal, wait_s=wait_s, report=self.report)
        return self._watched(watcher, journal, Pace(wait_s))

    def _watched(self, watcher: SceneWatcher, journal: Journal, pace: Pace) -> Iterator[Transmission]:
        logger.info("watching %s; press Ctrl-C to stop", ", ".join(self.files))
        while True:
            for scene in watcher.look():
                try:
                    files = [file for source in scene for file in source.files]
                    key = f"located-{identity(files)}"
                    if not journal.holds(key, 0):
                        loaded = load_sources(scene, self.reading, self.limit_bytes)
                        log_notes(logger, loaded.classified_notes, self.report)
                        pace.begin(files, loaded.capture.duration_s)
                        yield replace(transmission_of(loaded), receipt=Receipt(partial(journal.add, key, 0)))
                except CaptureError as error:
                    self.report.skip("recordings", error)
            time.sleep(POLL_S)

    def _at_rate(self, rate: float) -> list[Transmission]:
        resampling = replace(self, reading=replace(self.reading, resample=rate), job_id=resampled_id(self.job_id))
        return resampling.read(is_repeat=True)


def usable[Value](
    recordings: Sequence[Transmission], begin: Callable[[Transmission], Value], report: InputReport
) -> tuple[list[Transmission], list[Value]]:
    """Call the function `begin` on each recording, and return (accepted recordings, their return values).

    If `begin` raises CaptureError for a recording, that recording is reported and skipped.

    Raises:
        CaptureError: `begin` failed for every recording.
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
        report.skip("recordings", reason)
    return accepted, values


def read_recording(
    files: Files,
    receivers: GivenReceivers | None,
    time_sigma_ns: float | None,
    reading: ReadOptions | None,
    report: InputReport | None = None,
) -> Transmission:
    """Read the files of one recording in full. Any assumptions made while reading are logged as warnings.

    Raises:
        CaptureError: a file cannot be read, or the files are not one recording.
        TypeError: `files` contains something other than paths.
    """
    paths = [files] if isinstance(files, str | PathLike) or not isinstance(files, Iterable) else list(files)
    for path in paths:
        if not isinstance(path, str | PathLike):
            raise TypeError(
                f"give a Capture, Arrivals or the paths of recordings, not {type(path).__name__}. To locate an array "
                "of samples, wrap it in heimdall.Capture"
            )
    if not paths:
        raise CaptureError("no files are given")
    overrides: dict[str, Any] = {"receivers": receivers, "time_sigma_ns": time_sigma_ns}
    options = replace(
        options_or_default(reading), **{name: value for name, value in overrides.items() if value is not None}
    )
    scenes = load_scenes([Path(path) for path in paths], options, limit_bytes=None, as_one=True)
    with naming_all_missing(list(map(Path, paths)), options, needs_sigma=True):
        loaded = next(scenes)
    if (other := next(scenes, None)) is not None:
        remedy = (
            "locate them one at a time" if options.receivers else "to combine one file per receiver, give `receivers`"
        )
        raise CaptureError(f"{loaded.name} and {other.name} are separate recordings: {remedy}")
    for note in loaded.classified_notes:
        logger.log(logging.DEBUG if isinstance(note, Routine) else logging.WARNING, "%s", note)
    if report:
        count_notes(report, loaded.classified_notes)
    return transmission_of(loaded)


class Stamps:
    """Reads times of arrival from a file, or from standard input for `-`, and gives each transmission a job id.

    Attributes:
        count: the number of transmissions, or None for a stream.
        sources: the first two distinct transmitter names that have been read.

    Raises:
        CaptureError: the input as a whole, or an option, is not valid.
    """

    def __init__(self, path: Path, given: Given, job_id: str | None) -> None:
        if str(path) != STDIN:
            self._source = open_arrivals(path, given)
        elif sys.stdin is None:
            raise CaptureError("--arrivals -: standard input is closed")
        else:
            # An unbuffered read returns whatever has arrived, and holds no lock that could block Python's exit.
            stdin = getattr(sys.stdin.buffer, "raw", sys.stdin.buffer)
            self._source = ArrivalsStream(pieces_of(stdin.read, "standard input"), given)
        self.count = None if isinstance(self._source, ArrivalsStream) else len(self._source)
        if job_id is not None and self.count != 1:
            has = "is a stream" if self.count is None else f"has {self.count} transmissions"
            raise CaptureError(f"--job-id names a single job, but --arrivals {path} {has}: omit --job-id")
        self._job_id, self._run, self._numbers = job_id, new_job_id()[:12], count()
        self.sources: set[str] = set()

    def batches(self) -> Iterator[list[Transmission]]:
        """Iterate over batches of transmissions in order. For a stream, this blocks until more are available."""
        return (list(map(self._numbered, batch)) for batch in self._source.batches())

    def _numbered(self, transmission: Transmission) -> Transmission:
        transmission.job_id = self._job_id or f"{slug(transmission.name)}-{self._run}-{next(self._numbers)}"
        if transmission.source and len(self.sources) <= 1:
            self.sources.add(transmission.source)
        if isinstance(transmission.job, CaptureError):
            return as_faulty_row(transmission, transmission.job)
        return transmission
