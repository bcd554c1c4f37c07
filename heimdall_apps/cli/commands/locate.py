"""`heimdall locate FILE…`: locate the transmitter in recordings, or from a table of times of arrival.

Results go to standard output, everything else to standard error.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.console import Console

from heimdall.client.options import DEFAULT_TIMEOUT_S, JobOptions
from heimdall.client.steps.complete import CompletedTransmission
from heimdall.client.steps.cut import batches_of, count_windows, track_window_s, windows_of
from heimdall.client.steps.locate import Backend, Here, locate_requests, prepare_batch
from heimdall.client.steps.pipeline import Request
from heimdall.client.steps.pool import with_pool
from heimdall.client.steps.prepare import check_within, job_of
from heimdall.client.steps.read import Recordings, Stamps, usable
from heimdall.client.steps.review import Review
from heimdall.client.steps.search import Monitor, Search
from heimdall.client.transport.job_message import check_job_options, check_truth, context_headers, make_job
from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message, for_command
from heimdall.evaluation.datasets import DataSet, is_dataset, open_dataset
from heimdall.inputs.files.load import JOB_BYTES
from heimdall.inputs.files.missing import also_missing, naming_all_missing
from heimdall.inputs.files.notes import UNREADABLE
from heimdall.inputs.files.readers.raw_iq import STDIN
from heimdall.inputs.files.reading import ReadOptions, Window
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.text.quantities import parse_rate
from heimdall.inputs.watching.journal import Journal
from heimdall.inputs.watching.scenes import WAIT_S
from heimdall.wire.problems import ErrorCode
from heimdall_apps.cli.commands.backend import BackendOptions
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.influence import print_influence
from heimdall_apps.cli.console.messages import progress_bar, showing_log, stderr
from heimdall_apps.cli.console.report import Report
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.band_options import BandOptions
from heimdall_apps.cli.options.dataset_options import DATASET_HELP, Labels
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.outputs import OutputOptions
from heimdall_apps.cli.options.timestamp_options import StampOptions, Stationary

_NO_RECEIVERS: Final = Message(
    "heimdall: each file was taken as a job of its own. To combine the files of several receivers into one fix, give ",
    option.RECEIVERS,
    " with a CSV table that has the columns name, latitude and longitude",
)
_ONE_SESSION: Final = (
    "--session gives all these sources the same label, so `heimdall follow` and the live map show them as one "
    "transmitter; omit it to keep them apart"
)
_REMEMBERED: Final = 20_000
"""Number of processed files and file groups that `--watch` remembers.

With five receivers that each write a file every 30 s, this covers more than a day.
"""
_watching: Final = p.panel("Watch a folder")

Files = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="FILE",
        description=(
            "Recordings: WAV (KiwiSDR, SDR#, …), SigMF, .npy, raw IQ, or any format that `heimdall formats` lists. "
            f"Use - for raw IQ from standard input. To locate many, give {DATASET_HELP}."
        ),
    ),
]


@dataclass(frozen=True, slots=True)
class PartOptions:
    """The options that select which parts of the recordings to locate, and how to send them as jobs."""

    capture: Annotated[
        int | None, p.part("--capture N", "Which capture to locate, by its index, if the recording has several.", ge=0)
    ] = None
    each_capture: Annotated[bool, p.part("--each-capture", "Locate every capture, not only the longest.")] = False
    start: Annotated[
        float, p.part("--start SECONDS", "Skip this many seconds at the start of the recording.", ge=0)
    ] = 0.0
    duration: Annotated[float | None, p.part("--duration SECONDS", "Use only this many seconds of the recording.")] = (
        None
    )
    samples: Annotated[
        int | None,
        p.part("--samples N", "Use only this many samples per channel. An alternative to --duration.", ge=1),
    ] = None
    resample: p.Resample = None
    ci16: p.Compact = False
    window_ms: p.WindowMs = None

    def reading(self, described: FileOptions) -> ReadOptions:
        """Parse these options, and those that describe the files. Raises CaptureError if a value is not valid."""
        reading = described.reading()
        resample = None if self.resample is None else parse_rate(self.resample, "--resample")
        window = Window(self.start, self.duration, self.samples)
        return replace(reading, capture=self.capture, resample=resample, window=window)


@dataclass(frozen=True, slots=True)
class WatchOptions:
    """The options for watching folders into which receivers write their recordings."""

    watch: Annotated[
        bool,
        _watching(
            "--watch",
            "Treat each FILE as a folder, and watch it until Ctrl-C. Existing and new files with the same time and "
            "frequency are located together.",
        ),
    ] = False
    wait: Annotated[
        float, _watching("--wait SECONDS", "With --watch: seconds to wait for the files of missing receivers.", ge=0)
    ] = WAIT_S
    journal: Annotated[
        Path | None,
        _watching(
            "--journal FILE",
            "With --watch: note in this file which recordings have been located, so that a restart skips them.",
        ),
    ] = None


app = command_app()


@app.command(
    epilog=(
        "Exit codes: 0 all located; 1 a job was answered with an error; 2 wrong input, or an unusable recording was "
        "skipped; 3 no answer from the broker or the worker. With --watch, Ctrl-C gives 0, even if some jobs failed."
    ),
)
@grouped
def locate(  # noqa: PLR0913 - a command's options
    files: Files = None,
    *,
    described: FileOptions,
    labels: Labels = None,
    within: p.Within = None,
    output: OutputOptions,
    part: PartOptions,
    stamps: StampOptions,
    stationary: Stationary = False,
    band: BandOptions,
    watching: WatchOptions,
    backend: BackendOptions,
    confidence: p.Confidence = None,
    session: p.Session = None,
    job_context: p.JobContext = None,
    truth: p.Truth = None,
    timeout: p.Timeout = DEFAULT_TIMEOUT_S,
    priority: p.JobPriority = None,
    job_id: p.JobId = None,
) -> None:
    """Locate a transmitter from simultaneous recordings of three or more receivers.

    To try it without any server, give each receiver's file and a table of their positions:

    heimdall locate --local --receivers receivers.csv --map fix.html --in-order a.wav b.wav c.wav

    Without --local, the job is sent to workers through RabbitMQ. For timestamps instead of IQ, see --arrivals.
    """
    messages = stderr()
    options: JobOptions = {"session_id": session, "confidence": confidence or None, "timeout": timeout}
    options |= {"truth": truth, "within": within, "priority": priority, "stationary": stationary}
    options = with_pool(options | {"context": job_context})
    with reporting_errors(messages), showing_log(messages, verbose=output.verbose) as input_report:
        if bool(files) == (stamps.arrivals is not None):
            raise CaptureError(
                "give recordings (FILE…) or a table of times of arrival (--arrivals), but not both; see --help"
            )
        if files and files.count(STDIN) > 1:
            raise CaptureError("- is given more than once, but standard input can be read only once")
        check_job_options(job_id, session, options["confidence"])
        context_headers(job_context)
        check_truth(truth)
        check_within(within)
        if backend.is_local:  # A worker's answer is also stored and published, for others who may want to draw it.
            options["compact"] = not output.needs_geojson
        run = _Run(backend, options | {"resample": True, "report": input_report}, output, part, messages, input_report)
        if stamps.arrivals is not None:
            given = replace(stamps.given(described), report=input_report)
            output.check(receivers=given.receivers, arrivals=stamps.arrivals)
            review = Review(input_report, by_option=all(receiver.time_sigma_ns is None for receiver in given.receivers))
            raise typer.Exit(run.stamps(Stamps(stamps.arrivals, given, job_id), review))
        reading = part.reading(described)
        output.check(files or [], None if watching.watch and not reading.receivers else reading.receivers)
        is_cut = part.window_ms is not None or band.all_transmitters or (output.tracks and not watching.watch)
        limit_bytes = None if backend.is_local or is_cut else JOB_BYTES
        if is_cut:
            reading = reading.beyond_annotations()
        if not watching.watch and any(map(is_dataset, files or [])):
            _check_for_dataset(files or [], part, band, job_id)
            raise typer.Exit(run.dataset(open_dataset(files or [], reading, labels, input_report)))
        if labels is not None:
            raise CaptureError("--labels applies only to a folder of task folders, not to files")
        if not (watching.watch or backend.may_be_builtin):  # Its contract says whether the files need a start time.
            (model,) = backend.load_all([(backend.model, backend.contract)])
            run, reading = replace(run, model=model), replace(reading, timing_matters=model.contract.needs_arrivals)
        recordings = Recordings(files or [], reading, limit_bytes, job_id, part.each_capture, input_report)
        if watching.watch:
            raise typer.Exit(run.folders(recordings, watching, band))
        with naming_all_missing(recordings.files, reading, needs_sigma=backend.may_be_builtin):
            code = run.transmitters(recordings, band) if band.all_transmitters else run.files(recordings)
        raise typer.Exit(max(code, ExitCode.USAGE) if UNREADABLE in input_report.left_out else code)


def _check_for_dataset(sources: Sequence[str], part: PartOptions, band: BandOptions, job_id: str | None) -> None:
    """Refuse files beside a data set, and the options that need files."""
    if file := next((source for source in sources if not is_dataset(source)), None):
        folder = next(filter(is_dataset, sources))
        raise CaptureError(f"{folder} is a folder, but {file} is not: give either folders or files")
    given = {
        "--all": band.all_transmitters,
        "--window-ms": part.window_ms is not None,
        "--each-capture": part.each_capture,
        "--job-id": job_id is not None,
    }
    if refused := [name for name, is_given in given.items() if is_given]:
        raise CaptureError(f"{refused[0]} cannot be used with a folder: give the files of one recording")


@dataclass(frozen=True, slots=True)
class _Run:
    """Runs `locate` for each kind of input. Each public method returns the exit code.

    Attributes:
        model: the model that `backend` names, if it is loaded already.
    """

    backend: BackendOptions
    options: JobOptions
    output: OutputOptions
    part: PartOptions
    messages: Console
    input_report: InputReport
    model: Here | None = None

    def files(self, recordings: Recordings) -> ExitCode:
        found = recordings.read()
        window_s = track_window_s(found) if self._window_s is None and self.output.tracks else self._window_s
        if window_s is not None:
            kept, counts = usable(found, partial(count_windows, window_s=window_s), self.input_report)
            cut = partial(windows_of, window_s=window_s, named=len(found) > 1, report=self.input_report)
            windows = (window for recording in kept for window in cut(recording))
            report = self._locate(self._prepared(batches_of(windows)), sum(counts))
            return _exit_code(report, unusable=len(found) - len(kept))
        (requests,) = self._prepared([found])
        found = [request.transmission for request in requests]
        if not self.backend.is_local:
            _check_sendable(found)
        if not any(isinstance(recording.job, Capture) for recording in found):
            job_of(found[0])  # Raises its error. Beside others, a recording outside the calibration fails alone.
        report = self._locate([requests], len(found))
        single = all(isinstance(recording.job, Capture) and recording.job.num_channels == 1 for recording in found)
        if (
            len(found) > 1
            and single
            and not recordings.reading.receivers
            and report.causes == {ErrorCode.RECEIVER_MISMATCH}
        ):
            more = also_missing(
                recordings.files, recordings.reading, _NO_RECEIVERS, needs_sigma=self.backend.may_be_builtin
            )
            hint = Message(_NO_RECEIVERS, ". ", more) if more else _NO_RECEIVERS
            self.messages.print(for_command(hint), soft_wrap=True)
        return report.exit_code

    def dataset(self, dataset: DataSet) -> ExitCode:
        """Locate the recordings of a data set, and hold only one batch of them in memory."""

        def batches(backend: Backend) -> Iterator[Sequence[Transmission]]:
            if isinstance(backend, Here):
                return batches_of(dataset.transmissions(self.input_report, [backend.contract]))
            return batches_of(dataset.transmissions(self.input_report, limit_bytes=JOB_BYTES))

        with self._opened() as backend:
            count = len(dataset.sigmf_files()) + len(dataset.tasks)
            return self._locate_with(backend, self._prepared(batches(backend)), count, is_table=True).exit_code

    def folders(self, recordings: Recordings, watching: WatchOptions, band: BandOptions) -> ExitCode:
        """Locate new recordings in watched folders until Ctrl-C. Recordings without a fix do not fail the command."""
        with Journal(watching.journal, remembered=_REMEMBERED) as journal, suppress(KeyboardInterrupt):
            if band.all_transmitters:
                monitor = Monitor(self.options, band.min_snr_db, journal)
                self._monitor(monitor, recordings.watch(journal, watching.wait))
            else:
                self._locate(self._prepared(self._batches(recordings.watch(journal, watching.wait))), None)
        return ExitCode.DONE

    def stamps(self, stamps: Stamps, review: Review) -> ExitCode:
        try:
            report = self._locate(self._prepared(stamps.batches(), review), stamps.count, review)
        finally:
            if len(stamps.sources) > 1 and self.options["session_id"] and not self.backend.is_local:
                self.input_report.warn("one_session", _ONE_SESSION)
        if not report.causes:
            self.input_report.warn_of_no_fix()
        return report.exit_code

    def transmitters(self, recordings: Recordings, band: BandOptions) -> ExitCode:
        found = recordings.read()
        kept, searches = usable(
            found, lambda recording: Search(recording, self.options, band.min_snr_db), self.input_report
        )
        outcomes, lines = [], []
        with self._opened() as backend:
            for recording, search in zip(kept, searches, strict=True):
                prefix = f"{recording.name}: " if len(found) > 1 else ""
                with progress_bar(self.messages, "searching", 1) as advance:
                    searched = search.run(backend, advance, prefix)
                outcomes += searched.outcomes
                if searched.error:
                    outcomes.append(CompletedTransmission(recording, searched.error))
                else:
                    lines += [prefix + line for line in searched.summary()]
        with self._report(len(outcomes)) as report:
            report.add(outcomes)
        for line in lines:
            self.messages.print(line, soft_wrap=True)
        return _exit_code(report, unusable=len(found) - len(kept))

    @property
    def _window_s(self) -> float | None:
        return None if self.part.window_ms is None else self.part.window_ms / 1000

    def _opened(self) -> AbstractContextManager[Backend]:
        return nullcontext(self.model) if self.model else self.backend.opened(self.options["timeout"])

    def _monitor(self, monitor: Monitor, watched: Iterable[Transmission]) -> None:
        writing = replace(replace(self.output, tracks=True).writing(), is_live=True, is_monitor=True)
        with (
            self._opened() as backend,
            Report(writing, self.messages, verbose=self.output.verbose) as report,
        ):
            for recording in watched:
                report.add(monitor.search(recording, backend))

    def _batches(self, watched: Iterable[Transmission]) -> Iterator[Sequence[Transmission]]:
        for recording in watched:
            try:
                yield from batches_of(
                    [recording]
                    if self._window_s is None
                    else windows_of(recording, self._window_s, named=True, report=self.input_report)
                )
            except CaptureError as error:
                self.input_report.skip("recordings", error)

    def _prepared(
        self, batches: Iterable[Sequence[Transmission]], review: Review | None = None
    ) -> Iterator[list[Request]]:
        return (prepare_batch(batch, self.options, review, ci16=self.part.ci16) for batch in batches)

    def _report(self, count: int | None, *, is_table: bool = False) -> Report:
        writing = replace(self.output.writing(), is_live=count is None, is_table=is_table)
        return Report(writing, self.messages, verbose=self.output.verbose, count=count)

    def _locate(self, batches: Iterable[Sequence[Request]], count: int | None, review: Review | None = None) -> Report:
        with self._opened() as backend:
            return self._locate_with(backend, batches, count, review, is_table=review is not None)

    def _locate_with(
        self,
        backend: Backend,
        batches: Iterable[Sequence[Request]],
        count: int | None,
        review: Review | None = None,
        *,
        is_table: bool,
    ) -> Report:
        done = 0
        outcomes: list[CompletedTransmission] = []
        with (
            self._report(count, is_table=is_table) as report,
            progress_bar(self.messages, "locating", count or 0) as advance,
        ):

            def show_progress(before: int, size: int, share: float) -> None:
                advance(before + share * size)

            for batch in batches:
                progress = partial(show_progress, done, len(batch))
                outcomes = locate_requests(backend, batch, self.options, progress, review)
                report.add(outcomes)
                done += len(batch)
        if self.output.verbose and count == len(outcomes) == 1:
            print_influence(backend, outcomes[0], self.messages, is_text=self.output.form == "text")
        return report


def _check_sendable(recordings: Sequence[Transmission]) -> None:
    """Raise CaptureError if any recording cannot become a job's message, so that none is sent."""
    for recording in recordings:
        try:
            if isinstance(recording.job, Capture):
                make_job(recording.job, user_id=None)
        except CaptureError as error:
            raise CaptureError(Message(f"{recording.name}: ", error)) from None


def _exit_code(report: Report, *, unusable: int) -> ExitCode:
    """Return the report's exit code, raised to at least `ExitCode.USAGE` if any recording was unusable."""
    return max(report.exit_code, ExitCode.USAGE) if unusable else report.exit_code
