"""`heimdall follow`: print live results, as a table or for pipes.

Fixes are printed to standard output, failures and messages to standard error; with `--json`, failures to both.
Exit codes: 0 ended as requested; 1 `--count` reached, with failures; 2 wrong option; 3 no broker,
or `--timeout` passed before `--count` was reached.
"""

import asyncio
from contextlib import aclosing
from typing import Final

import orjson
import typer
from rich.console import Console

from heimdall.amqp.channel import check_url
from heimdall.amqp.connect import without_password
from heimdall.amqp.subscriber import Event, follow
from heimdall.commands.common import parameters as p
from heimdall.commands.common.exits import ExitCode, command_app, reporting_errors
from heimdall.commands.common.messages import showing_log, stderr, stdout, write_out
from heimdall.commands.common.option_groups import grouped
from heimdall.commands.common.outputs import OutputOptions, Outputs
from heimdall.exports.geojson import track_members
from heimdall.options import DEFAULT_TIMEOUT_S
from heimdall.output.entries import Failed, Found
from heimdall.output.event_data import fix_id, problem_id
from heimdall.output.streams import failure_row, fix_row, header, track_row
from heimdall.output.terminal import describe_entry
from heimdall.tracking.tracks import Tracks
from heimdall.wire.events import CompleteEvent
from heimdall.wire.text import printable

ROWS_PER_HEADER: Final = 40


class _Writer:
    """Writes events as the options say, and counts them."""

    def __init__(self, options: OutputOptions, messages: Console, results: Console) -> None:
        self._options, self.messages, self._results = options, messages, results
        self._tracks = Tracks(shared_error=options.shared_error) if options.tracks else None
        self._untracked = False
        self.outputs = Outputs(options, messages)
        self.fixes = self.failures = 0

    def write(self, event: Event) -> None:
        """Write one event."""
        if self._options.json:
            write_out(f"{event.model_dump_json()}\n".encode())
        if isinstance(event, CompleteEvent):
            self._write_fix(Found(fix_id(event.data), event.data, event.data.session_id))
            self.fixes += 1
        else:
            self.messages.print(failure_row(event), style="red", soft_wrap=True)
            self.outputs.add([Failed(problem_id(event.data), event.data, event.data.session_id)])
            self.failures += 1

    def _write_fix(self, found: Found) -> None:
        if self._tracks is not None:
            found.track = self._tracks.update(found.fix)
            if found.source is None and not self._untracked:
                self.messages.print("fixes without a session have no track: publish them with --session")
                self._untracked = True
        self.outputs.add([found])
        if self._options.json and found.track:
            event = {"event": "track", "timestamp": found.fix.timestamp, "data": track_members(found)}
            write_out(orjson.dumps(event) + b"\n")
        elif self._options.form == "text" and self._options.verbose:
            self._results.print(describe_entry(found, self.outputs.marks, verbose=True), soft_wrap=True)
        elif self._options.form == "text":
            self._print_rows(found)

    def _print_rows(self, found: Found) -> None:
        width = self._results.width if self._results.is_terminal else None
        if self.fixes % ROWS_PER_HEADER == 0:
            self._results.print(header(width), style="bold", soft_wrap=True)
        self._results.print(fix_row(found.fix, width), soft_wrap=True)
        for mark in self.outputs.marks:
            self._results.print(printable(f"    {mark.compared_with(found.fix)}"), soft_wrap=True)
        if found.track:
            self._results.print(track_row(found.fix, found.track, width), style="cyan", soft_wrap=True)


app = command_app()


@app.command(
    epilog="Exit codes: 0 ended as requested; 1 --count reached, with failures; 2 wrong option; 3 no broker, or "
    "--timeout before --count. Example: heimdall follow --session drive --geojson-seq > fixes.geojsons",
)
@grouped
def follow_command(
    *,
    url: p.Url = p.DEFAULT_URL,
    session: p.FollowSession = None,
    count: p.Count = None,
    timeout: p.FollowTimeout = None,
    output: OutputOptions,
) -> None:
    """Print live results."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages, verbose=output.verbose):
        output.check()
        writer = _Writer(output, messages, stdout())
        try:
            asyncio.run(_follow(url, session, count, timeout, writer))
        except KeyboardInterrupt:
            count = None
        finally:
            writer.outputs.finish()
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
