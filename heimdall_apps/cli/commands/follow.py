"""`heimdall follow`: print live results, as a table or for pipes.

Fixes are printed to standard output, failures and messages to standard error; with `--json`, failures to both.
"""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Annotated, Final

import orjson
import typer
from rich.console import Console

from heimdall.client.options import DEFAULT_TIMEOUT_S
from heimdall.client.steps.complete import answered
from heimdall.client.transport.channel import nodes_of
from heimdall.client.transport.subscriber import Event, follow
from heimdall.errors import HeimdallError
from heimdall.output.entries import Entry, Found
from heimdall.output.event_data import fix_id, problem_id
from heimdall.output.exports.geojson import track_members
from heimdall.output.terminal.streams import failure_row, fix_row, header, track_row
from heimdall.wire.events import FailedEvent
from heimdall.wire.problems import Problem
from heimdall.wire.text import printable
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.interrupts import uninterrupted
from heimdall_apps.cli.console.messages import showing_log, stderr, write_out
from heimdall_apps.cli.console.report import Report
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.outputs import OutputOptions

_flow: Final = p.panel("When to end")
ROWS_PER_HEADER: Final = 40


class _Events(Report):
    """Prints and counts events: as table rows in text mode, and in full with `--json`."""

    def __init__(self, options: OutputOptions, messages: Console) -> None:
        writing = replace(options.writing(), is_live=True, form="events" if options.json else options.form)
        super().__init__(writing, messages, verbose=options.verbose)
        self._as_json = options.json
        self.fixes = self.failures = 0

    @uninterrupted()
    def write(self, event: Event) -> None:
        """Report one event."""
        self._event, data = event, event.data
        if isinstance(data, Problem):
            self.failures += 1
            self.add([answered(problem_id(data), data)])
        else:
            self.fixes += 1
            self.add([answered(fix_id(data), data)])

    def _print_error(self, name: str, error: HeimdallError) -> None:  # noqa: ARG002 - the event has both
        assert isinstance(self._event, FailedEvent)
        self._messages.print(failure_row(self._event), style="red", soft_wrap=True)

    def _print_answers(self, entries: Sequence[Entry]) -> None:
        found = next((entry for entry in entries if isinstance(entry, Found)), None)
        if self._as_json:
            marks = {"marks": found.mark_members()} if found and found.marks else {}
            write_out(orjson.dumps(self._event.model_dump(mode="json") | marks) + b"\n")
            if found and found.track:
                event = {"event": "track", "timestamp": found.fix.timestamp, "data": track_members(found)}
                write_out(orjson.dumps(event) + b"\n")
        elif found and self._is_text and not self._verbose:
            self._print_rows(found)
        else:
            super()._print_answers(entries)

    def _print_rows(self, found: Found) -> None:
        width = self._text.width if self._text.is_terminal else None
        if self.fixes % ROWS_PER_HEADER == 1:
            self._text.print(header(width), style="bold", soft_wrap=True)
        self._text.print(fix_row(found.fix, width), soft_wrap=True)
        for mark in found.marks:
            self._text.print(printable(f"    {mark.compared_with(found.fix)}"), soft_wrap=True)
        if found.track:
            self._text.print(track_row(found.fix, found.track, width), style="cyan", soft_wrap=True)


app = command_app()


@app.command(
    epilog="Exit codes: 0 ended as requested; 1 --count reached, with failures; 2 wrong option; 3 no broker, or "
    "--timeout before --count. Example: heimdall follow --session drive --geojson-seq > fixes.geojsons",
)
@grouped
def follow_command(
    *,
    url: p.Url = p.DEFAULT_URL,
    session: Annotated[
        str | None, p.broker("--session ID", "Show only the fixes and failures with this session id.")
    ] = None,
    count: Annotated[int | None, _flow("--count N", "Exit after this many results.", ge=1)] = None,
    timeout: Annotated[float | None, _flow("--timeout SECONDS", "Exit after this time.", ge=0.1)] = None,
    output: OutputOptions,
) -> None:
    """Print live results."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages, verbose=output.verbose):
        output.check()
        with _Events(output, messages) as writer:
            try:
                asyncio.run(_follow(url, session, count, timeout, writer))
            except KeyboardInterrupt:
                count = None
    results = writer.fixes + writer.failures
    messages.print(f"followed: fixes={writer.fixes} failures={writer.failures}")
    if count is not None and results < count:
        messages.print(f"timed out: only {results} of {count} results arrived within {timeout:g} s")
        raise typer.Exit(ExitCode.UNREACHABLE)
    raise typer.Exit(ExitCode.FAILED if count is not None and writer.failures else ExitCode.DONE)


async def _follow(url: str, session: str | None, count: int | None, timeout: float | None, writer: _Events) -> None:
    where = str(nodes_of(url))
    ends = None if timeout is None else asyncio.get_running_loop().time() + timeout
    limit = asyncio.timeout(None)

    def ready() -> None:
        limit.reschedule(ends)
        of = f" of session {session}" if session else ""
        stderr().print(f"following results{of} at {where}; press Ctrl-C to stop", style="dim", soft_wrap=True)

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
