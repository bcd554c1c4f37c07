"""What the commands of `heimdall dead` ask of the user: options, and the confirmation."""

import asyncio
import select
import sys
from collections.abc import Sequence
from typing import Annotated, Final

import typer

from heimdall.commands.common.parameters import DEFAULT_URL, Url
from worker.commands.ctl.options import (
    DEFAULT_NAME,
    DEFAULT_TRACKING_URI,
    AsJson,
    Name,
    TrackingUri,
    check_version,
)
from worker.commands.dead.letter import Selection, since

DEFAULT_REDIS_URL: Final = "redis://127.0.0.1:6379/0"
DEFAULT_LIMIT: Final = 10_000

_WHICH = "Which letters"
_LOOK_AGAIN_S: Final = 0.05


Job = Annotated[str, typer.Argument(metavar="JOB", help="Job id.")]
Jobs = Annotated[list[str] | None, typer.Argument(metavar="JOB", help="Job ids.")]
Codes = Annotated[
    list[str] | None,
    typer.Option("--code", metavar="CODE", help="Error code; repeatable.", rich_help_panel=_WHICH),
]
Since = Annotated[
    str | None,
    typer.Option(
        "--since", metavar="WHEN", help="Failed since: an age (90s, 30m, 2h, 7d) or RFC 3339.", rich_help_panel=_WHICH
    ),
]
All = Annotated[bool, typer.Option("--all", help="Every letter.", rich_help_panel=_WHICH)]
Limit = Annotated[int, typer.Option("--limit", min=1, help="Maximum number, oldest first.", rich_help_panel=_WHICH)]
RedisUrl = Annotated[
    str, typer.Option("--redis-url", envvar="HEIMDALL_REDIS_URL", help="Redis with the stored outcomes.")
]
NewId = Annotated[
    bool,
    typer.Option("--new-id", help="Publish under a new id and as your own; the outcome stored under the old id stays."),
]
RoutingKey = Annotated[
    str | None, typer.Option("--routing-key", help="Routing key; default: the job's own, or localize.")
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")]
Body = Annotated[str | None, typer.Option("--body", metavar="FILE", help="Write the job's body to FILE; - = stdout.")]
TimeLimit = Annotated[float, typer.Option("--timeout", min=1.0, help="CPU time limit for the job, seconds.")]
TryVersion = Annotated[
    str | None,
    typer.Option(
        "--version",
        metavar="VERSION",
        callback=check_version,
        help="Use this model version instead of the one the job failed on.",
    ),
]


def selection(jobs: Sequence[str] | None, codes: Sequence[str] | None, when: str | None) -> Selection:
    """Build the filter from the options."""
    try:
        return Selection(frozenset(jobs or ()), frozenset(codes or ()), since(when) if when else None)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--since") from None


def deliberate(selected: Selection, *, everything: bool) -> Selection:
    """Return the selection; refuse one that matches every letter without --all."""
    if selected.everything != everything:
        raise typer.BadParameter(
            "give JOBs, --code or --since to choose letters, or --all for every letter, but not both"
        )
    return selected


__all__ = ["DEFAULT_NAME", "DEFAULT_TRACKING_URI", "DEFAULT_URL", "AsJson", "Name", "TrackingUri", "Url"]


async def confirmed(question: str, *, err: bool) -> bool:
    """Ask whether to do something. Only `y` and `yes` mean that; no input means no.

    A thread that reads standard input cannot be cancelled, and Python waits for it at exit. So the input is only read
    once there is some: until then, heartbeats continue and Ctrl-C works.

    Args:
        err: ask on standard error.
    """
    typer.echo(f"{question} [y/N]: ", nl=False, err=err)
    while not _has_input():  # noqa: ASYNC110 - not every file can be awaited
        await asyncio.sleep(_LOOK_AGAIN_S)
    answer = sys.stdin.readline() if sys.stdin else ""
    if not answer.endswith("\n"):
        typer.echo(err=err)
    return answer.strip().lower() in {"y", "yes"}


def _has_input() -> bool:
    """Whether standard input has a line, or has ended."""
    try:
        return bool(select.select([sys.stdin], [], [], 0)[0])
    except (OSError, TypeError, ValueError):  # It is closed, or not a file.
        return True
