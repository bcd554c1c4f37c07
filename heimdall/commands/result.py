"""`heimdall result JOB…`: look up the outcomes of jobs.

Results go to standard output, everything else to standard error.
"""

import asyncio
from collections.abc import Sequence
from typing import Annotated, Final

import typer

from heimdall.commands.common import parameters as p
from heimdall.commands.common.exits import ExitCode, command_app, reporting_errors
from heimdall.commands.common.messages import showing_log, stderr
from heimdall.commands.common.option_groups import grouped
from heimdall.commands.common.outputs import OutputOptions
from heimdall.commands.common.report import Report
from heimdall.outcomes import Outcome, Outcomes
from heimdall.steps.complete import answered

_AT_ONCE: Final = 50
"""Maximum number of concurrent lookups. Each uses one of the Redis client's at most 100 connections."""


app = command_app()


@app.command(
    epilog=(
        "Exit codes: 0 all located; 1 a job ended with an error; 2 wrong input; 3 no outcome is stored, or Redis does "
        "not answer. Example: heimdall result --wait 5 --geojson drive-2d94d5094163-000001"
    ),
)
@grouped
def result(
    jobs: Annotated[list[str], typer.Argument(metavar="JOB", help="Job ids.")],
    *,
    redis: p.RedisUrl = p.DEFAULT_REDIS_URL,
    wait: Annotated[float, p.broker("--wait SECONDS", "Time to wait for outcomes.", min=0)] = 0.0,
    output: OutputOptions,
) -> None:
    """Look up the outcomes of jobs."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages):
        output.check(jobs)
        found = dict(enumerate(asyncio.run(_look_up(redis, jobs, wait))))
        if any(found.values()):
            with Report(output.writing(), messages, verbose=True) as report:
                report.add([answered(jobs[index], outcome) for index, outcome in found.items() if outcome])
    if missing := [jobs[index] for index, outcome in found.items() if outcome is None]:
        for job in missing:
            why = (
                "Either the job is unfinished (wait for it with --wait), or its outcome has expired, or the id is wrong"
            )
            messages.print(f"{job}: no outcome is stored. {why}", soft_wrap=True)
        raise typer.Exit(ExitCode.UNREACHABLE)
    raise typer.Exit(report.exit_code)


async def _look_up(url: str, jobs: Sequence[str], wait_s: float) -> list[Outcome | None]:
    slots = asyncio.Semaphore(_AT_ONCE)

    async def get(job: str) -> Outcome | None:
        async with slots:
            return await outcomes.get(job, wait_s=wait_s)

    async with Outcomes(url) as outcomes:
        return await asyncio.gather(*map(get, jobs))
