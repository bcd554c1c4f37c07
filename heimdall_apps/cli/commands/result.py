"""`heimdall result JOB…`: look up the outcomes of jobs, or list the latest results.

Results go to standard output, everything else to standard error.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Final

import typer

from heimdall.client.outcomes import Outcome, Outcomes
from heimdall.client.steps.complete import answered
from heimdall.errors import CaptureError
from heimdall.wire.recent import DEFAULT_LIMIT
from heimdall.wire.result import JobResult
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import showing_log, stderr
from heimdall_apps.cli.console.report import Report
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.outputs import OutputOptions

_AT_ONCE: Final = 50
"""Maximum number of concurrent lookups. Each uses one of the Redis client's at most 100 connections."""
_listing: Final = p.panel("Recent results")


@dataclass(frozen=True, slots=True)
class ListingOptions:
    """The options that select recent results."""

    recent: Annotated[bool, _listing("--recent", "List the latest results, newest first.")] = False
    session: Annotated[str | None, _listing("--session ID", "Only the results of this session.")] = None
    since: Annotated[
        str | None, _listing("--since TIME", "Only results stored since this ISO 8601 time, or an age such as 10min.")
    ] = None
    until: Annotated[str | None, _listing("--until TIME", "Only results stored before this time or age.")] = None
    model_version: Annotated[
        str | None, _listing("--model-version VERSION", "Only the results that this version has given.")
    ] = None
    limit: Annotated[int, _listing("--limit N", "Maximum number of results.", ge=1)] = DEFAULT_LIMIT


app = command_app()


@app.command(
    epilog=(
        "Exit codes: 0 all located; 1 a job ended with an error; 2 wrong input; 3 no outcome is stored, or Redis does "
        "not answer. Examples: heimdall result --wait 5 --geojson drive-2d94d5094163-000001; heimdall result --recent "
        "--session van --since 10min"
    ),
)
@grouped
def result(
    jobs: Annotated[list[str] | None, typer.Argument(metavar="JOB", description="Job ids.")] = None,
    *,
    redis: p.RedisUrl = p.DEFAULT_REDIS_URL,
    wait: Annotated[float, p.broker("--wait SECONDS", "Time to wait for outcomes.", ge=0)] = 0.0,
    listing: ListingOptions,
    output: OutputOptions,
) -> None:
    """Look up the outcomes of jobs, or list the latest results."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages):
        if bool(jobs) == listing.recent:
            raise CaptureError("give job ids (JOB…) or --recent, but not both; see --help")
        output.check(jobs or [])
        if jobs:
            outcomes = list(zip(jobs, asyncio.run(_look_up(redis, jobs, wait)), strict=True))
        else:
            outcomes = [(each.job_id, each) for each in asyncio.run(_recent(redis, listing))]
        if found := [answered(job, outcome) for job, outcome in outcomes if outcome]:
            with Report(output.writing(), messages, verbose=True) as report:
                report.add(found[::-1] if listing.recent and output.tracks else found)  # A track grows with time.
    if not outcomes:
        messages.print("no such result is stored", soft_wrap=True)
        raise typer.Exit(ExitCode.UNREACHABLE)
    if missing := [job for job, outcome in outcomes if outcome is None]:
        for job in missing:
            why = (
                "Either the job is unfinished (wait for it with --wait), or its outcome has expired, or the id is wrong"
            )
            messages.print(f"{job}: no outcome is stored. {why}", soft_wrap=True)
        raise typer.Exit(ExitCode.UNREACHABLE)
    raise typer.Exit(report.exit_code)


async def _recent(url: str, listing: ListingOptions) -> list[JobResult]:
    async with Outcomes(url) as outcomes:
        return await outcomes.recent(
            session_id=listing.session,
            since=listing.since,
            until=listing.until,
            model_version=listing.model_version,
            limit=listing.limit,
        )


async def _look_up(url: str, jobs: Sequence[str], wait_s: float) -> list[Outcome | None]:
    slots = asyncio.Semaphore(_AT_ONCE)

    async def get(job: str) -> Outcome | None:
        async with slots:
            return await outcomes.get(job, wait_s=wait_s)

    async with Outcomes(url) as outcomes:
        return await asyncio.gather(*map(get, jobs))
