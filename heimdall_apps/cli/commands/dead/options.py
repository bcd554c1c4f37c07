"""Command-line options and the confirmation prompt of `heimdall dead`."""

import asyncio
import select
import sys
from collections.abc import Sequence
from typing import Annotated, Final

import typer

from heimdall_apps.cli.commands.ctl.options import (
    DEFAULT_NAME,
    DEFAULT_TRACKING_URI,
    AsJson,
    Name,
    TrackingUri,
    check_version,
)
from heimdall_apps.cli.commands.dead.letter import Selection, since
from heimdall_apps.cli.options.parameters import DEFAULT_URL, Url, option, panel

DEFAULT_REDIS_URL: Final = "redis://127.0.0.1:6379/0"
DEFAULT_LIMIT: Final = 10_000

_which = panel("Which dead letters")
_LOOK_AGAIN_S: Final = 0.05


Job = Annotated[str, typer.Argument(metavar="JOB", description="Job id.")]
Jobs = Annotated[list[str] | None, typer.Argument(metavar="JOB", description="Job ids.")]
Codes = Annotated[
    list[str] | None,
    _which("--code CODE", "Select the dead letters with this error code. Repeatable."),
]
Reasons = Annotated[
    list[str] | None,
    _which(
        "--reason REASON",
        "Select the dead letters with this reason, such as quota_exceeded, which `list` shows after the code. "
        "Repeatable.",
    ),
]
Since = Annotated[
    str | None,
    _which(
        "--since WHEN",
        "Only jobs that failed since this time: an age (90s, 30m, 2h, 7d), or a time such as 2026-01-01T12:00:00Z.",
    ),
]
All = Annotated[bool, _which("--all", "All dead letters.")]
Limit = Annotated[int, _which("--limit N", "Use at most this many dead letters, starting with the oldest.", ge=1)]
RedisUrl = Annotated[
    str, option("--redis-url URL", "URL of the Redis that holds the stored outcomes.", envvar="HEIMDALL_REDIS_URL")
]
NewId = Annotated[
    bool,
    option(
        "--new-id", "Publish each job with a new id, as your own user. The outcome stored under the old id is kept."
    ),
]
RoutingKey = Annotated[
    str | None,
    option("--routing-key KEY", "Routing key to publish with. Default: the job's original key, or `localize`."),
]
Yes = Annotated[bool, option("--yes -y", "Do not ask for confirmation.")]
Body = Annotated[str | None, option("--body FILE", "Write the job's body to a new FILE. Use - for standard output.")]
TimeLimit = Annotated[float, option("--timeout SECONDS", "CPU time limit for the job, in seconds.", ge=1.0)]
TryVersion = Annotated[
    str | None,
    option("--version VERSION", "Use this model version instead of the one the job failed on.", callback=check_version),
]


def selection(
    jobs: Sequence[str] | None, codes: Sequence[str] | None, reasons: Sequence[str] | None, when: str | None
) -> Selection:
    """Build the filter from the options."""
    try:
        return Selection(
            frozenset(jobs or ()), frozenset(codes or ()), since(when) if when else None, frozenset(reasons or ())
        )
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--since") from None


def deliberate(selected: Selection, *, everything: bool) -> Selection:
    """Return the selection after checking that the user gave either a filter or --all, but not both."""
    if selected.everything != everything:
        raise typer.BadParameter(
            "say which dead letters you mean: either select some with job ids, --code, --reason or --since, or give "
            "--all by itself"
        )
    return selected


__all__ = ["DEFAULT_NAME", "DEFAULT_TRACKING_URI", "DEFAULT_URL", "AsJson", "Name", "TrackingUri", "Url"]


async def confirmed(question: str, *, err: bool) -> bool:
    """Ask a yes/no question, and return True only for `y` or `yes`.

    Standard input is polled, so that heartbeats continue and Ctrl-C works during the wait. A blocking read in a thread
    could not be cancelled, and would keep Python from exiting.

    Args:
        err: whether to print the question to standard error.
    """
    typer.echo(f"{question} [y/N]: ", nl=False, err=err)
    while not _has_input():  # noqa: ASYNC110 - not every file can be awaited
        await asyncio.sleep(_LOOK_AGAIN_S)
    answer = sys.stdin.readline() if sys.stdin else ""
    if not answer.endswith("\n"):
        typer.echo(err=err)
    return answer.strip().lower() in {"y", "yes"}


def _has_input() -> bool:
    """Return whether standard input can be read without blocking."""
    try:
        return bool(select.select([sys.stdin], [], [], 0)[0])
    except OSError, TypeError, ValueError:  # It is closed, or not a file.
        return True
