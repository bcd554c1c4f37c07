"""The options of `heimdall locate`, and the way from its inputs to its outputs."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import typer
from rich.console import Console

from heimdall.amqp.job_message import check_job_options, make_job
from heimdall.calibration.clocks import Calibration
from heimdall.capture import Capture
from heimdall.commands.common import parameters as p
from heimdall.commands.common.backend import Backend
from heimdall.commands.common.band_options import BandOptions
from heimdall.commands.common.exits import ExitCode, command_app, exit_code_of, reporting_errors
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.common.messages import progress_bar, showing_log, stderr
from heimdall.commands.common.option_groups import grouped
from heimdall.commands.common.outputs import OutputOptions
from heimdall.commands.locate.band import locate_transmitters
from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.commands.locate.local_metres import in_frame
from heimdall.commands.locate.recordings import PartOptions, RecordingFiles
from heimdall.commands.locate.report import Report
from heimdall.commands.locate.running import locate_batches
from heimdall.commands.locate.transmissions import StampOptions, Transmissions
from heimdall.commands.locate.watching import WatchedJobs, WatchOptions
from heimdall.commands.locate.windows import WindowOptions
from heimdall.errors import CaptureError, LocalizationError
from heimdall.files.load import JOB_BYTES
from heimdall.files.readers.raw_iq import STDIN
from heimdall.files.receivers import frame_of
from heimdall.geo.local_frame import LocalFrame
from heimdall.journal import Journal
from heimdall.options import DEFAULT_TIMEOUT_S, JobOptions
from heimdall.wire.problems import ErrorCode

_NO_RECEIVERS: Final = (
    "heimdall: each file was a job of its own. For one fix from the files of several receivers, give --receivers: a "
    "table (CSV) with the columns name, latitude and longitude"
)

app = command_app()


@app.command(
    epilog="Exit codes: 0 all located; 1 answered with an error; 2 wrong input, nothing sent; 3 no answer from the "
    "broker or the worker. Example: heimdall locate --local --receivers receivers.csv --map fix.html a.wav b.wav c.wav",
)
@grouped
def locate(  # noqa: PLR0913 - a command's options
    files: p.Files = None,
    *,
    stamps: StampOptions,
    backend: Backend,
    confidence: p.Confidence = None,
    session: p.Session = None,
    timeout: p.Timeout = DEFAULT_TIMEOUT_S,
    job_id: p.JobId = None,
    described: FileOptions,
    part: PartOptions,
    windows: WindowOptions,
    band: BandOptions,
    watching: WatchOptions,
    output: OutputOptions,
) -> None:
    """Locate the transmitter. Files that several receivers recorded at the same time give one fix."""
    messages = stderr()
    options: JobOptions = {"session_id": session, "confidence": confidence or None, "timeout": timeout}
    with reporting_errors(messages), showing_log(messages, verbose=output.verbose):
        _check_inputs(files or [], stamps)
        band.check(has_recordings=bool(files))
        watching.check(has_recordings=bool(files), all_transmitters=band.all_transmitters, job_id=job_id)
        windows.check(applies=bool(files) and not (band.all_transmitters or watching.watch))
        output.check(files or [])
        check_job_options(job_id, session, options["confidence"])
        if backend.is_local:  # A worker's answer is also stored and published, for others who may want to draw it.
            options["compact"] = not output.needs_geojson
        run = _Run(backend, options, output, messages)
        if files:
            in_windows = (windows.window_ms is not None or output.tracks) and not watching.watch
            limit_bytes = None if backend.is_local or band.all_transmitters or in_windows else JOB_BYTES
            reading, calibration = part.reading(described), Calibration.read(described.receivers)
            recordings = RecordingFiles(files, reading, calibration, limit_bytes, part.ci16, job_id)
            run.frame = frame_of(reading.receivers)
            if band.all_transmitters:
                run.transmitters(recordings, band)
            elif watching.watch:
                run.folders(recordings, watching)
            elif in_windows:
                run.windows(recordings, windows)
            else:
                run.recordings(recordings)
        else:
            run.transmissions(Transmissions(stamps, described, job_id))
    raise typer.Exit(run.exit_code)


def _check_inputs(files: Sequence[str], stamps: StampOptions) -> None:
    if bool(files) == (stamps.arrivals is not None):
        raise CaptureError("give recordings (FILE…), or a table of times of arrival (--arrivals); see --help")
    if files.count(STDIN) > 1:
        raise CaptureError("standard input can be read once: give - once")


class _Run:
    """Locates the jobs of one kind of input, reports their outcomes, and keeps the worst as the exit code."""

    def __init__(self, backend: Backend, options: JobOptions, output: OutputOptions, messages: Console) -> None:
        self._backend, self._options, self._output, self._messages = backend, options, output, messages
        self._codes: set[ErrorCode | None] = set()
        self.exit_code = ExitCode.DONE
        self.frame: LocalFrame | None = None
        """Of recordings whose receivers are given in local metres."""

    def recordings(self, recordings: RecordingFiles) -> None:
        jobs = recordings.read()
        if not self._backend.is_local:
            _check_sendable(jobs)
        # Resampled in memory, a recording that fills a message would outgrow it.
        reread = None if self._backend.is_local or STDIN in recordings.files else recordings
        self._locate([jobs], len(jobs), reread, of_table=False)
        single = all(isinstance(job.content, Capture) and job.content.num_channels == 1 for job in jobs)
        if (
            len(jobs) > 1
            and single
            and not recordings.reading.receivers
            and self._codes == {ErrorCode.RECEIVER_MISMATCH}
        ):
            self._messages.print(_NO_RECEIVERS, soft_wrap=True)

    def windows(self, recordings: RecordingFiles, windows: WindowOptions) -> None:
        self._locate(*windows.jobs(recordings.read()), None, of_table=False)

    def transmitters(self, recordings: RecordingFiles, band: BandOptions) -> None:
        outcomes, summaries = locate_transmitters(recordings.read(), band, self._backend, self._options, self._messages)
        with self._reporting(len(outcomes), of_table=False) as add:
            add(in_frame(outcomes, self.frame))
        for line in summaries:
            self._messages.print(line, soft_wrap=True)

    def folders(self, recordings: RecordingFiles, watching: WatchOptions) -> None:
        """Ctrl-C is the normal end, and a scene without a fix is no failure."""
        with Journal(watching.journal) as journal:
            jobs = WatchedJobs(recordings, journal, watching.wait)
            try:
                self._locate(jobs.batches(), None, None, of_table=False, review=jobs.review)
            except KeyboardInterrupt:
                self.exit_code = ExitCode.DONE

    def transmissions(self, table: Transmissions) -> None:
        try:
            self._locate(table.batches(), table.count, None, of_table=True, review=table.review)
        finally:
            for note in table.closing_notes():
                self._messages.print(f"warning: {note}", soft_wrap=True)

    def _locate(
        self,
        batches: Iterable[Sequence[Job]],
        count: int | None,
        reread: RecordingFiles | None,
        *,
        of_table: bool,
        review: Callable[[list[Outcome]], list[Outcome]] = list,
    ) -> None:
        with (
            self._reporting(count, of_table=of_table) as add,
            progress_bar(self._messages, "locating", count or 0) as advance,
        ):

            def deliver(outcomes: list[Outcome]) -> None:
                add(in_frame(review(outcomes), self.frame))

            locate_batches(self._backend, batches, self._options, deliver, advance=advance, reread=reread)

    @contextmanager
    def _reporting(self, count: int | None, *, of_table: bool) -> Iterator[Callable[[list[Outcome]], None]]:
        """Give a function that reports outcomes. What has been located is also written after Ctrl-C or an error."""
        report = Report(self._output, self._messages, of_table=of_table, count=count)

        def add(outcomes: list[Outcome]) -> None:
            for error in {one.error for one in outcomes}:
                self._codes.add(error.problem.code if isinstance(error, LocalizationError) else None)
                if error is not None:
                    self.exit_code = max(self.exit_code, exit_code_of(error))
            report.add(outcomes)  # Last, because it ends with a Ctrl-C that came while it wrote.

        try:
            yield add
        except BaseException:
            if self._codes:
                report.finish()
            raise
        report.finish()


def _check_sendable(jobs: Sequence[Job]) -> None:
    """Check all recordings before sending the first."""
    for job in jobs:
        if isinstance(job.content, Capture):
            try:
                make_job(job.content, user_id=None)
            except CaptureError as error:
                raise CaptureError(f"{job.name}: {error}") from None
