"""`heimdall locate FILE…`: send recordings, and print their positions.

Results go to standard output, everything else to standard error. Exit codes: 0 all located; 1 a worker answered with
an error; 2 wrong input or option, nothing was sent; 3 the broker did not answer, or refused a job.
"""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import orjson
import typer
from rich.console import Console

from heimdall.amqp.job_message import make_job
from heimdall.amqp.replies import JobResult
from heimdall.capture import as_ci16, with_time_sigma
from heimdall.client import HeimdallClient
from heimdall.commands.common import parameters as p
from heimdall.commands.common.exits import ExitCode, command_app, exit_code_of, reporting_errors
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.common.messages import showing_log, stderr, stdout
from heimdall.commands.common.option_groups import grouped
from heimdall.errors import BrokerUnreachable, CaptureError, HeimdallError, LocalizationError
from heimdall.files.combine import is_one_scene
from heimdall.files.load import load, load_together
from heimdall.files.readers.raw_iq import STDIN
from heimdall.files.reading import Loaded, ReadOptions, Window
from heimdall.options import DEFAULT_TIMEOUT_S, JobOptions
from heimdall.output.terminal import describe_error, describe_result, merged_geojson
from heimdall.quantities import parse_rate

_CONCURRENCY = 8


@dataclass(frozen=True, slots=True)
class FileResult:
    """The result or error of one file."""

    name: str
    result: JobResult | HeimdallError


app = command_app()


@app.command(
    epilog="Exit codes: 0 all located; 1 answered with an error; 2 wrong input, nothing sent; 3 no answer from the "
    "broker or the worker. Example: heimdall locate --rate 2.4M --freq 433.92M --rx Roof=45.044,7.672 door.cu8",
)
@grouped
def locate(  # noqa: PLR0913 - a command's options
    files: p.Files,
    *,
    url: p.Url = p.DEFAULT_URL,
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
) -> None:
    """Locate the transmitter in each recording."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages):
        _check_together(files, job_id=job_id, geojson=geojson, json=json)
        reading = replace(
            described.reading(),
            capture=capture,
            resample=None if resample is None else parse_rate(resample, "--resample"),
            window=_window(start, duration, samples),
        )
        sigma_ns = described.time_sigma_ns()
        loaded = [_prepared(one, sigma_ns, messages, compact=ci16) for one in _loaded(files, reading)]
        job_options = _job_options(job_id, session, confidence, timeout)
        _check_sendable(loaded, job_options)
        results = _run(url, loaded, job_options, messages)
    _print(results, messages, geojson=geojson, json=json)
    raise typer.Exit(max(_exit_code(one) for one in results))


def _check_together(files: Sequence[str], *, job_id: str | None, geojson: bool, json: bool) -> None:
    if job_id is not None and len(files) > 1:
        raise CaptureError("--job-id names one job: give one FILE with it")
    if files.count(STDIN) > 1:
        raise CaptureError("standard input can be read once: give - once")
    if geojson and json:
        raise CaptureError("--geojson and --json: choose one")


def _window(start_s: float, duration_s: float | None, samples: int | None) -> Window:
    if duration_s is not None and samples is not None:
        raise CaptureError("--duration and --samples: choose one")
    return Window(start_s, duration_s, samples)


def _loaded(files: Sequence[str], reading: ReadOptions) -> Iterator[Loaded]:
    paths = [Path(file) for file in files]
    if STDIN not in files and is_one_scene(paths, reading):
        yield load_together(paths, reading)
        return
    for file in files:
        yield load(file, reading)


def _prepared(loaded: Loaded, sigma_ns: float | None, messages: Console, *, compact: bool) -> Loaded:
    for note in loaded.notes:
        messages.print(note, style="dim", soft_wrap=True)
    capture = with_time_sigma(loaded.capture, sigma_ns)
    return replace(loaded, capture=as_ci16(capture) if compact else capture)


def _job_options(
    job_id: str | None, session: str | None, confidence: Sequence[float] | None, timeout: float
) -> JobOptions:
    return {
        "job_id": job_id,
        "session_id": session,
        "confidence": confidence or None,
        "timeout": timeout,
        "resample": True,
    }


def _check_sendable(loaded: Sequence[Loaded], options: JobOptions) -> None:
    """Check all files before sending the first."""
    make_job(loaded[0].capture, user_id=None, job_id=options["job_id"], session_id=options["session_id"])
    for one in loaded:
        try:
            make_job(one.capture, user_id=None, confidence=options["confidence"])
        except CaptureError as error:
            raise CaptureError(f"{one.name}: {error}") from None


def _run(url: str, loaded: Sequence[Loaded], options: JobOptions, messages: Console) -> list[FileResult]:
    with messages.status("locating …"):
        return asyncio.run(_ask_all(url, loaded, options))


async def _ask_all(url: str, loaded: Sequence[Loaded], options: JobOptions) -> list[FileResult]:
    try:
        async with HeimdallClient(url, connect_timeout=options["timeout"]) as client:
            places = asyncio.Semaphore(_CONCURRENCY)
            return await asyncio.gather(*(_ask(client, one, options, places) for one in loaded))
    except BrokerUnreachable as error:
        return [FileResult("", error)]


async def _ask(client: HeimdallClient, loaded: Loaded, options: JobOptions, places: asyncio.Semaphore) -> FileResult:
    async with places:
        try:
            return FileResult(loaded.name, await client.request(loaded.capture, **options))
        except HeimdallError as error:
            return FileResult(loaded.name, error)


def _print(results: Sequence[FileResult], messages: Console, *, geojson: bool, json: bool) -> None:
    output = stdout()
    located = [one.result for one in results if not isinstance(one.result, HeimdallError)]
    if geojson and located:
        typer.echo(orjson.dumps(merged_geojson(located)))
    for one in results:
        if isinstance(one.result, HeimdallError):
            messages.print(describe_error(one.name, one.result), soft_wrap=True)
        if json:
            _print_line(one.result)
        elif not geojson and not isinstance(one.result, HeimdallError):
            output.print(describe_result(one.name, one.result), soft_wrap=True)


def _print_line(result: JobResult | HeimdallError) -> None:
    document = result.problem if isinstance(result, LocalizationError) else result
    if not isinstance(document, HeimdallError):
        typer.echo(document.model_dump_json())


def _exit_code(one: FileResult) -> ExitCode:
    if not isinstance(one.result, HeimdallError):
        return ExitCode.DONE
    return exit_code_of(one.result)
