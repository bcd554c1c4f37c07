"""`heimdall result JOB…`: look up the outcomes of jobs.

Results go to standard output, everything else to standard error. Exit codes: 0 all located; 1 a job ended with an
error; 2 wrong input; 3 no outcome is stored, or Redis does not answer.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

import typer
from rich.console import Console

from heimdall.commands.common import parameters as p
from heimdall.commands.common.exits import ExitCode, command_app, reporting_errors
from heimdall.commands.common.messages import showing_log, stderr, stdout, write_out
from heimdall.errors import CaptureError, LocalizationError
from heimdall.exports.export import ExportOptions
from heimdall.exports.geojson import GeojsonCollection
from heimdall.outcomes import Outcome, Outcomes
from heimdall.output.entries import entries_of
from heimdall.output.problems import describe_error
from heimdall.output.terminal import describe_result
from heimdall.wire.problems import Problem

_AT_ONCE: Final = 50
"""Number of concurrent lookups. Each needs a connection, and the library opens at most a hundred."""


app = command_app()


@app.command(
    epilog="Exit codes: 0 all located; 1 one ended with an error; 2 wrong input; 3 no outcome is stored, or Redis does "
    "not answer. Example: heimdall result --wait 5 --geojson drive-2d94d5094163-000001",
)
def result(
    jobs: p.Jobs,
    *,
    redis: p.RedisUrl = p.DEFAULT_REDIS_URL,
    wait: p.Wait = 0.0,
    geojson: p.AsGeojson = False,
    json: p.AsJson = False,
) -> None:
    """Look up the outcomes of jobs."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages):
        if geojson and json:
            raise CaptureError("--geojson and --json: choose one")
        found = asyncio.run(_look_up(redis, jobs, wait))
    _print(jobs, found, messages, geojson=geojson, json=json)
    raise typer.Exit(max(map(_exit_code, found)))


async def _look_up(url: str, jobs: Sequence[str], wait_s: float) -> list[Outcome | None]:
    places = asyncio.Semaphore(_AT_ONCE)

    async def get(job: str) -> Outcome | None:
        async with places:
            return await outcomes.get(job, wait_s=wait_s)

    async with Outcomes(url) as outcomes:
        return await asyncio.gather(*map(get, jobs))


def _print(
    jobs: Sequence[str], found: Sequence[Outcome | None], messages: Console, *, geojson: bool, json: bool
) -> None:
    results = stdout()
    entries = [entry for job, one in zip(jobs, found, strict=True) if one for entry in entries_of(job, one)]
    if geojson and entries:
        collection = GeojsonCollection(write_out, ExportOptions())
        collection.add(entries)
        collection.end()
    for job, outcome in zip(jobs, found, strict=True):
        if outcome is None:
            messages.print(
                f"{job}: no outcome is stored: the job is unfinished (see --wait), its outcome expired, "
                "or the id is wrong",
                soft_wrap=True,
            )
            continue
        if isinstance(outcome, Problem):
            messages.print(describe_error(job, LocalizationError(outcome)), soft_wrap=True)
        if json:
            typer.echo(outcome.model_dump_json())
        elif not geojson and not isinstance(outcome, Problem):
            results.print(describe_result(job, outcome, verbose=True), soft_wrap=True)


def _exit_code(outcome: Outcome | None) -> ExitCode:
    if outcome is None:
        return ExitCode.UNREACHABLE
    return ExitCode.FAILED if isinstance(outcome, Problem) else ExitCode.DONE
