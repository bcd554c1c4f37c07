"""`heimdall locate FILE…`: locate the transmitter in recordings, or from a table of times of arrival.

Results go to standard output, everything else to standard error. Exit codes: 0 all located; 1 a job was answered with
an error; 2 wrong input or option, nothing was sent; 3 the broker did not answer, or refused a job.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final

import orjson
import typer
from rich.console import Console

from heimdall.amqp.job_message import check_job_options, make_job, new_job_id, resampled_id
from heimdall.calibration.clocks import Calibration
from heimdall.capture import Capture, as_ci16
from heimdall.commands.common import parameters as p
from heimdall.commands.common.backend import Backend
from heimdall.commands.common.exits import ExitCode, command_app, exit_code_of, reporting_errors
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.common.messages import logging_notes, progress_bar, showing_log, stderr, stdout
from heimdall.commands.common.option_groups import grouped
from heimdall.errors import BrokerUnreachable, CaptureError, HeimdallError, LocalizationError
from heimdall.files.arrivals import read_arrivals
from heimdall.files.folders import slug
from heimdall.files.load import JOB_BYTES, load_scenes
from heimdall.files.readers.raw_iq import STDIN
from heimdall.files.reading import ReadOptions, Window
from heimdall.job_errors import Expired, MalformedMetadata
from heimdall.options import DEFAULT_TIMEOUT_S, JobOptions, Requester
from heimdall.output.static_map import write_map
from heimdall.output.terminal import describe_error, describe_result, merged_geojson
from heimdall.quantities import given_receivers, parse_rate
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import ErrorCode, Problem, model_rate
from heimdall.wire.result import IgnoredReceiver, JobResult, LocalizationResult

logger = logging.getLogger(__name__)

_CONCURRENT_RECORDINGS: Final = 8
_CONCURRENT_ARRIVALS: Final = 64
_NO_RECEIVERS: Final = (
    "heimdall: each file was a job of its own. For one fix from the files of several receivers, give --receivers: a "
    "table (CSV) with the columns name, latitude and longitude"
)

MapFile = Annotated[
    Path | None,
    typer.Option(
        "--map", metavar="FILE", help="Write a map: one HTML page that opens offline.", rich_help_panel="Output"
    ),
]


@dataclass(frozen=True, slots=True)
class _Job:
    """A recording or a transmission to locate, or what is wrong with it."""

    name: str
    content: Capture | Arrivals | HeimdallError
    job_id: str | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()


@dataclass(frozen=True, slots=True)
class FileResult:
    """The result or error of one recording or transmission."""

    name: str
    result: JobResult | HeimdallError


@dataclass(frozen=True, slots=True)
class _Recordings:
    """The files of a command, which may have to be read again at the model's rate."""

    files: Sequence[str]
    reading: ReadOptions
    calibration: Calibration
    limit_bytes: int | None
    compact: bool
    job_id: str | None

    def read(self) -> list[_Job]:
        jobs = []
        with logging_notes(logger) as add_notes:
            for loaded in load_scenes(self.files, self.reading, self.limit_bytes):
                add_notes(loaded.notes)
                try:
                    capture = self.calibration.correct(loaded.capture)
                except CaptureError as error:
                    raise CaptureError(f"{loaded.name}: {error}") from None
                content = as_ci16(capture) if self.compact else capture
                jobs.append(_Job(loaded.name, content, self.job_id, loaded.ignored))
        if self.job_id is not None and len(jobs) > 1:
            raise CaptureError("--job-id names one job: give one FILE with it")
        return jobs

    def at_rate(self, rate: float) -> "_Recordings":
        return replace(self, reading=replace(self.reading, resample=rate), job_id=resampled_id(self.job_id))


app = command_app()


@app.command(
    epilog="Exit codes: 0 all located; 1 answered with an error; 2 wrong input, nothing sent; 3 no answer from the "
    "broker or the worker. Example: heimdall locate --local --receivers receivers.csv --map fix.html a.wav b.wav c.wav",
)
@grouped
def locate(  # noqa: PLR0913 - a command's options
    files: p.Files = None,
    *,
    arrivals: p.ArrivalsFile = None,
    backend: Backend,
    confidence: p.Confidence = None,
    session: p.Session = None,
    timeout: p.Timeout = DEFAULT_TIMEOUT_S,
    job_id: p.JobId = None,
    described: FileOptions,
    capture: p.CaptureIndex = None,
    start: p.Start = 0.0,
    duration: p.Duration = None,
    samples: p.Samples = None,
    resample: p.Resample = None,
    ci16: p.Compact = False,
    geojson: p.AsGeojson = False,
    json: p.AsJson = False,
    map_file: MapFile = None,
) -> None:
    """Locate the transmitter. Files that several receivers recorded at the same time give one fix."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages):
        _check_together(files or [], arrivals, map_file, geojson=geojson, json=json)
        recordings = None
        if arrivals is not None:
            jobs = _transmissions(arrivals, described, job_id)
        else:
            reading = replace(
                described.reading(),
                capture=capture,
                resample=None if resample is None else parse_rate(resample, "--resample"),
                window=_window(start, duration, samples),
            )
            limit_bytes = None if backend.is_local else JOB_BYTES
            calibration = Calibration.read(described.receivers)
            recordings = _Recordings(files or [], reading, calibration, limit_bytes, ci16, job_id)
            jobs = recordings.read()
        options: JobOptions = {"session_id": session, "confidence": confidence or None, "timeout": timeout}
        _check_sendable(jobs, options, local=backend.is_local)
        with progress_bar(messages, "locating", len(jobs)) as advance:
            results = asyncio.run(_locate_all(backend, jobs, recordings, options, advance))
        _print(results, messages, geojson=geojson, json=json, of_table=arrivals is not None)
        if recordings is not None and not recordings.reading.receivers and _refused_singly(jobs, results):
            messages.print(_NO_RECEIVERS, soft_wrap=True)
        if map_file is not None:
            _write_map(map_file, results, messages)
    errors = [one.result for one in results if isinstance(one.result, HeimdallError)]
    raise typer.Exit(max(map(exit_code_of, errors), default=ExitCode.DONE))


def _check_together(
    files: Sequence[str], arrivals: Path | None, map_file: Path | None, *, geojson: bool, json: bool
) -> None:
    if bool(files) == (arrivals is not None):
        raise CaptureError("give recordings (FILE…), or a table of times of arrival (--arrivals); see --help")
    if files.count(STDIN) > 1:
        raise CaptureError("standard input can be read once: give - once")
    if geojson and json:
        raise CaptureError("--geojson and --json: choose one")
    if map_file is not None and map_file.suffix.lower() not in {".html", ".htm"}:  # It may be the first recording.
        raise CaptureError(f"--map {map_file}: the name of the page must end in .html")
    if map_file is not None and not map_file.parent.is_dir():
        raise CaptureError(f"--map {map_file}: there is no folder {map_file.parent}")


def _window(start_s: float, duration_s: float | None, samples: int | None) -> Window:
    if duration_s is not None and samples is not None:
        raise CaptureError("--duration and --samples: choose one")
    return Window(start_s, duration_s, samples)


def _transmissions(path: Path, described: FileOptions, job_id: str | None) -> list[_Job]:
    """A job for each transmission of a table. A faulty one gets its error, as if from a worker."""
    receivers = given_receivers(described.rx or [], described.receivers)
    table = read_arrivals(
        path, receivers, described.time_sigma_ns(), described.transmitter(), described.height_sigma_m()
    )
    if job_id is not None and len(table) > 1:
        raise CaptureError(f"--job-id names one job, and {path} has {len(table)} transmissions")
    calibration, run = Calibration.read(described.receivers), new_job_id()[:12]
    jobs = []
    for index, one in enumerate(table):
        own_id = job_id or f"{slug(one.name)}-{run}-{index}"
        try:
            content = one.job if isinstance(one.job, CaptureError) else calibration.correct(one.job)
        except CaptureError as error:
            content = error
        if isinstance(content, CaptureError):
            problem = Problem.model_validate(MalformedMetadata(str(content)).problem(own_id))
            jobs.append(_Job(one.name, LocalizationError(problem)))
        else:
            jobs.append(_Job(one.name, content, own_id))
    return jobs


def _check_sendable(jobs: Sequence[_Job], options: JobOptions, *, local: bool) -> None:
    """Check the options, and all recordings before sending the first."""
    check_job_options(jobs[0].job_id, options["session_id"], options["confidence"])
    for job in jobs:
        if isinstance(job.content, Capture) and not local:
            try:
                make_job(job.content, user_id=None)
            except CaptureError as error:
                raise CaptureError(f"{job.name}: {error}") from None


async def _locate_all(
    backend: Backend,
    jobs: Sequence[_Job],
    recordings: _Recordings | None,
    options: JobOptions,
    advance: Callable[[float], None],
) -> list[FileResult]:
    # Resampled in memory, a recording that fills a message would outgrow it.
    reread = None if recordings is None or backend.is_local or STDIN in recordings.files else recordings
    places = asyncio.Semaphore(_CONCURRENT_ARRIVALS if recordings is None else _CONCURRENT_RECORDINGS)
    options, done = options | {"resample": reread is None}, 0
    at_rate: dict[float, list[_Job]] = {}

    async def one(requester: Requester, index: int, job: _Job) -> FileResult:
        nonlocal done
        async with places:
            result = await _locate(requester, job, options)
            if reread and isinstance(result, LocalizationError) and (rate := model_rate(result.problem)):
                own = getattr(job.content, "sample_rate", 0)
                logger.info("%s: the model takes %.12g S/s, not %.12g: sent again", job.name, rate, own)
                if rate not in at_rate:
                    at_rate[rate] = reread.at_rate(rate).read()
                result = await _locate(requester, at_rate[rate][index], options)
        done += 1
        advance(done)
        return FileResult(job.name, result)

    try:
        async with backend.open(options["timeout"], lambda part: advance(done + part)) as requester:
            return await asyncio.gather(*(one(requester, index, job) for index, job in enumerate(jobs)))
    except BrokerUnreachable as error:
        return [FileResult("", error)]


async def _locate(requester: Requester, job: _Job, options: JobOptions) -> JobResult | HeimdallError:
    if isinstance(job.content, HeimdallError):
        return job.content
    try:
        result = await requester.request(job.content, **options | {"job_id": job.job_id})
    except HeimdallError as error:
        return error
    if job.ignored and isinstance(result, LocalizationResult):
        return result.model_copy(update={"receivers_ignored": [*result.receivers_ignored, *job.ignored]})
    return result


def _print(results: Sequence[FileResult], messages: Console, *, geojson: bool, json: bool, of_table: bool) -> None:
    output = stdout()
    located = [one.result for one in results if not isinstance(one.result, HeimdallError)]
    if geojson and located:
        typer.echo(orjson.dumps(merged_geojson(located)))
    for one in results:
        if isinstance(one.result, HeimdallError):
            messages.print(describe_error(one.name, one.result), soft_wrap=True)
        if json:
            _print_line(one, of_table=of_table)
        elif not geojson and not isinstance(one.result, HeimdallError):
            output.print(describe_result(one.name, one.result), soft_wrap=True)


def _refused_singly(jobs: Sequence[_Job], results: Sequence[FileResult]) -> bool:
    """Whether there are several recordings of one channel each, and the model refused all for their receivers."""
    single = all(isinstance(job.content, Capture) and job.content.num_channels == 1 for job in jobs)
    codes = {one.result.problem.code if isinstance(one.result, LocalizationError) else None for one in results}
    return len(jobs) > 1 and single and codes == {ErrorCode.RECEIVER_MISMATCH}


def _print_line(one: FileResult, *, of_table: bool) -> None:
    """A table gets a line for each transmission, with its name, even if no worker has answered."""
    document = one.result.problem if isinstance(one.result, LocalizationError) else one.result
    if not isinstance(document, HeimdallError):
        named = {"transmission": one.name} if of_table else {}
        typer.echo(orjson.dumps(document.model_dump(mode="json") | named))
    elif of_table and one.name:
        typer.echo(orjson.dumps(Expired(str(document)).problem(None) | {"transmission": one.name}))


def _write_map(path: Path, results: Sequence[FileResult], messages: Console) -> None:
    outcomes = [(one.name, getattr(one.result, "problem", one.result)) for one in results]
    answers = [(name, outcome) for name, outcome in outcomes if not isinstance(outcome, HeimdallError)]
    if not answers:
        return
    try:
        write_map(path, answers)
    except OSError as error:
        raise CaptureError(f"--map {path}: {error.strerror}") from None
    messages.print(f"map: {path}", soft_wrap=True)
