"""The jobs of `heimdall locate --watch FOLDER`."""

import logging
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer

from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.commands.locate.recordings import RecordingFiles
from heimdall.errors import CaptureError, LocalizationError
from heimdall.files.folders import POLL_S, identity
from heimdall.files.load import load_sources
from heimdall.files.notes import log_notes
from heimdall.files.sidecars import expanded
from heimdall.journal import Journal
from heimdall.watching.scenes import WAIT_S, Scene, SceneWatcher, check_folders

logger = logging.getLogger(__name__)

_PANEL: Final = "Receivers that are running"


@dataclass(frozen=True, slots=True)
class WatchOptions:
    """The options for folders into which receivers write."""

    watch: Annotated[
        bool,
        typer.Option(
            "--watch",
            help="Each FILE is a folder: locate each group of files of one time and frequency, until Ctrl-C.",
            rich_help_panel=_PANEL,
        ),
    ] = False
    together: Annotated[bool, typer.Option("--together", hidden=True)] = False
    """As for `publish`. Here the files are always combined."""
    wait: Annotated[
        float,
        typer.Option(
            "--wait", min=0, metavar="SECONDS", help="Time to wait for missing receivers.", rich_help_panel=_PANEL
        ),
    ] = WAIT_S
    journal: Annotated[
        Path | None,
        typer.Option(
            "--journal",
            metavar="FILE",
            help="Record the located groups in this file; a restart skips them.",
            rich_help_panel=_PANEL,
        ),
    ] = None

    def check(self, *, has_recordings: bool, all_transmitters: bool, job_id: str | None) -> None:
        """Raise CaptureError if the options contradict the command's others."""
        if self.watch and not has_recordings:
            raise CaptureError("--watch needs a folder of recordings; for a stream of time stamps, give --arrivals -")
        if self.watch and all_transmitters:
            raise CaptureError("--watch and --all: choose one")
        if self.watch and job_id is not None:
            raise CaptureError("--job-id names one job: omit it with --watch")
        if self.journal is not None and not self.watch:
            raise CaptureError("--journal needs --watch")


class WatchedJobs:
    """A job for each scene in some folders, as it becomes complete.

    Args:
        recordings: its files are the folders.
        journal: open.
        wait_s: for missing receivers.

    Raises:
        CaptureError: a path is not a folder.
    """

    def __init__(self, recordings: RecordingFiles, journal: Journal, wait_s: float) -> None:
        folders = [Path(name) for name in expanded(recordings.files)]
        check_folders(folders)
        self._recordings, self._journal = recordings, journal
        self._watcher = SceneWatcher(folders, recordings.reading, journal, wait_s=wait_s)
        self._key = ""
        """Of the job that is being located."""

    def batches(self) -> Iterator[list[Job]]:
        """One job after the other, for ever. A scene that cannot be read is reported and skipped."""
        logger.info("watching %s; Ctrl-C ends", ", ".join(self._recordings.files))
        while True:
            for scene in self._watcher.look():
                try:
                    yield from self._batch(scene)
                except CaptureError as error:
                    logger.warning("skipped: %s", error)
            time.sleep(POLL_S)

    def review(self, outcomes: list[Outcome]) -> list[Outcome]:
        """Record in the journal that the last job has its answer, unless no worker gave one."""
        if all(isinstance(one.error, LocalizationError | None) for one in outcomes):
            self._journal.add(self._key, 0)
        return outcomes

    def _batch(self, scene: Scene) -> Iterator[list[Job]]:
        self._key = f"located-{identity(file for source in scene for file in source.files)}"
        if not self._journal.holds(self._key, 0):
            loaded = load_sources(scene, self._recordings.reading, self._recordings.limit_bytes)
            log_notes(logger, loaded.notes)
            yield [self._recordings.job(loaded)]
