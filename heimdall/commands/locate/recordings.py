"""The jobs of `heimdall locate FILE…`."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace

from heimdall.amqp.job_message import resampled_id
from heimdall.calibration.clocks import Calibration
from heimdall.capture import as_ci16
from heimdall.commands.common import parameters as p
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.locate.jobs import Job
from heimdall.errors import CaptureError
from heimdall.files.load import load_scenes
from heimdall.files.notes import log_notes
from heimdall.files.reading import Loaded, ReadOptions, Window
from heimdall.quantities import parse_rate

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class PartOptions:
    """The options that choose a part of the recordings, and how it is sent."""

    capture: p.CaptureIndex = None
    start: p.Start = 0.0
    duration: p.Duration = None
    samples: p.Samples = None
    resample: p.Resample = None
    ci16: p.Compact = False

    def reading(self, described: FileOptions) -> ReadOptions:
        """Parse these options, and those that describe the files.

        Raises:
            CaptureError: a value is not valid.
        """
        reading = described.reading()
        resample = None if self.resample is None else parse_rate(self.resample, "--resample")
        if self.duration is not None and self.samples is not None:
            raise CaptureError("--duration and --samples: choose one")
        window = Window(self.start, self.duration, self.samples)
        return replace(reading, capture=self.capture, resample=resample, window=window)


@dataclass(frozen=True, slots=True)
class RecordingFiles:
    """The files of a command, which may have to be read again at the model's rate."""

    files: Sequence[str]
    reading: ReadOptions
    calibration: Calibration
    limit_bytes: int | None
    compact: bool
    job_id: str | None

    def read(self) -> list[Job]:
        """A job for each scene in the files.

        Raises:
            CaptureError: a file cannot be read, or the calibration does not apply to it.
        """
        jobs: list[Job] = []
        notes: list[str] = []
        try:
            for loaded in load_scenes(self.files, self.reading, self.limit_bytes):
                notes += loaded.notes
                jobs.append(self.job(loaded))
        finally:
            log_notes(logger, notes)
        if self.job_id is not None and len(jobs) > 1:
            raise CaptureError("--job-id names one job: give one FILE with it")
        return jobs

    def job(self, loaded: Loaded) -> Job:
        """The job of a scene.

        Raises:
            CaptureError: the calibration does not apply to it.
        """
        try:
            capture = self.calibration.correct(loaded.capture)
        except CaptureError as error:
            raise CaptureError(f"{loaded.name}: {error}") from None
        return Job(
            loaded.name,
            as_ci16(capture) if self.compact else capture,
            self.job_id,
            loaded.ignored,
            start_s=loaded.start_s,
        )

    def at_rate(self, rate: float) -> "RecordingFiles":
        """The same files, resampled as they are read."""
        return replace(self, reading=replace(self.reading, resample=rate), job_id=resampled_id(self.job_id))
