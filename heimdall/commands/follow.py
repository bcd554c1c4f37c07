"""`heimdall follow`: print live results, as a table or for pipes.

Fixes are printed to standard output, failures and messages to standard error; with `--json`, failures to both.
Exit codes: 0 ended as requested; 1 `--count` reached, with failures; 2 wrong option; 3 no broker,
or `--timeout` passed before `--count` was reached.
"""

import asyncio
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Annotated, Final

import typer
from rich.console import Console

from heimdall.amqp.channel import check_url
from heimdall.amqp.connect import without_password
from heimdall.amqp.subscriber import Event, follow
from heimdall.commands.common import parameters as p
from heimdall.commands.common.exits import ExitCode, command_app, reporting_errors
from heimdall.commands.common.messages import showing_log, stderr, stdout
from heimdall.errors import CaptureError
from heimdall.options import DEFAULT_TIMEOUT_S
from heimdall.output.cot import DEFAULT_STALE_S, cot_event, cot_track
from heimdall.output.event_data import Located
from heimdall.output.streams import failure_row, fix_row, geojson_seq, header, track_geojson_seq, track_json, track_row
from heimdall.tracking.tracks import Tracks
from heimdall.wire.events import CompleteEvent

ROWS_PER_HEADER: Final = 40

WithTracks = Annotated[
    bool,
    typer.Option(
        "--tracks",
        help="After each fix of a session, print its track: a steady position, speed and course.",
        rich_help_panel="Output",
    ),
]
SharedError = Annotated[
    float,
    typer.Option(
        "--shared-error",
        min=0,
        max=1,
        metavar="SHARE",
        help="For --tracks: the share of a fix's variance that averaging cannot remove.",
        rich_help_panel="Output",
    ),
]


@dataclass(slots=True)
class _Writer:
    """Writes events in one format."""

    messages: Console
    form: str
    stale_s: float
    tracks: Tracks | None = None
    fixes: int = 0
    untracked: int = 0
    failures: int = 0
    results: Console = field(default_factory=stdout)

    @property
    def _width(self) -> int | None:
        return self.results.width if self.results.is_terminal else None

    def write(self, event: Event) -> None:
        """Write one event."""
        if self.form == "json":
            typer.echo(event.model_dump_json())
        if isinstance(event, CompleteEvent):
            self._write_fix(event)
            self._write_track(event.data)
            self.fixes += 1
        else:
            self.messages.print(failure_row(event), style="red", soft_wrap=True)
            self.failures += 1

    def _write_fix(self, event: CompleteEvent) -> None:
        if self.form == "geojson-seq":
            typer.echo(geojson_seq(event), nl=False)
        elif self.form == "cot":
            typer.echo(cot_event(event.data, stale_s=self.stale_s))
        elif self.form == "rows":
            if self.fixes % ROWS_PER_HEADER == 0:
                self.results.print(header(self._width), style="bold", soft_wrap=True)
            self.results.print(fix_row(event.data, self._width), soft_wrap=True)

    def _write_track(self, fix: Located) -> None:
        if self.tracks is None:
            return
        point = self.tracks.update(fix)
        if point is None:
            if not self.untracked and fix.session_id is None:
                self.messages.print("fixes without a session have no track: publish them with --session")
            self.untracked += 1
        elif self.form == "geojson-seq":
            typer.echo(track_geojson_seq(fix, point), nl=False)
        elif self.form == "cot":
            typer.echo(cot_track(fix, point, stale_s=self.stale_s))
        elif self.form == "json":
            typer.echo(track_json(fix, point))
        else:
            self.results.print(track_row(fix, point, self._width), style="cyan", soft_wrap=True)


app = command_app()


@app.command(
    epilog="Exit codes: 0 ended as requested; 1 --count reached, with failures; 2 wrong option; 3 no broker, or "
    "--timeout before --count. Example: heimdall follow --session drive --geojson-seq > fixes.geojsons",
)
def follow_command(  # noqa: PLR0913 - a command's options
    *,
    url: p.Url = p.DEFAULT_URL,
    session: p.FollowSession = None,
    count: p.Count = None,
    timeout: p.FollowTimeout = None,
    geojson_seq: p.AsGeojsonSeq = False,
    cot: p.AsCot = False,
    stale: p.Stale = DEFAULT_STALE_S,
    json: p.AsJson = False,
    tracks: WithTracks = False,
    shared_error: SharedError = 0.5,
) -> None:
    """Print live results."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages):
        forms = [name for name, chosen in (("geojson-seq", geojson_seq), ("cot", cot), ("json", json)) if chosen]
        if len(forms) > 1:
            raise CaptureError(f"--{' and --'.join(forms)}: choose one")
        writer = _Writer(
            messages, forms[0] if forms else "rows", stale, Tracks(shared_error=shared_error) if tracks else None
        )
        try:
            asyncio.run(_follow(url, session, count, timeout, writer))
        except KeyboardInterrupt:
            messages.print(f"followed: fixes={writer.fixes} failures={writer.failures}")
            raise typer.Exit(ExitCode.DONE) from None
    results = writer.fixes + writer.failures
    messages.print(f"followed: fixes={writer.fixes} failures={writer.failures}")
    if count is not None and results < count:
        messages.print(f"{results} of {count} results within {timeout:g} s")
        raise typer.Exit(ExitCode.UNREACHABLE)
    raise typer.Exit(ExitCode.FAILED if count is not None and writer.failures else ExitCode.DONE)


async def _follow(url: str, session: str | None, count: int | None, timeout: float | None, writer: _Writer) -> None:
    where = without_password(check_url(url))
    ends = None if timeout is None else asyncio.get_running_loop().time() + timeout
    limit = asyncio.timeout(None)

    def ready() -> None:
        limit.reschedule(ends)
        of = f" of session {session}" if session else ""
        writer.messages.print(f"following results{of} at {where}; Ctrl-C ends", style="dim", soft_wrap=True)

    # Before the connection is open, its own timeout applies, with a better error.
    connect_timeout = DEFAULT_TIMEOUT_S if timeout is None else min(timeout, DEFAULT_TIMEOUT_S)
    events = follow(url, session_id=session, connect_timeout=connect_timeout, on_ready=ready)
    try:
        async with limit, aclosing(events):
            async for event in events:
                writer.write(event)
                if count is not None and writer.fixes + writer.failures >= count:
                    return
    except TimeoutError:
        return
