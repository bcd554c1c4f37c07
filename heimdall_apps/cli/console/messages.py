"""Console output for the commands: results, log messages and progress bars."""

import io
import logging
import os
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING

import typer
from rich.console import Console, ConsoleOptions, RenderableType
from rich.file_proxy import FileProxy
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn
from rich.segment import Segment

if TYPE_CHECKING:
    from heimdall.inputs.job.omissions import InputReport


def write_utf8() -> None:
    """Configure the output streams so that printing a non-ASCII character never fails.

    Pipes and files get UTF-8, which JSON requires but which is not the default on Windows. A terminal shows `?` for any
    character that it cannot encode.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding=None if stream.isatty() else "utf-8", errors="replace")


def stdout(*, soft_wrap: bool = False) -> Console:
    """Return the console for results, which writes to standard output."""
    return _console(stderr=False, soft_wrap=soft_wrap)


def stderr(*, soft_wrap: bool = False) -> Console:
    """Return the console for messages and progress, which writes to standard error."""
    return _console(stderr=True, soft_wrap=soft_wrap)


def write_out(data: bytes) -> None:
    """Write UTF-8 data to standard output immediately. Files and pipes get the bytes unchanged."""
    if isinstance(sys.stdout, FileProxy) or sys.stdout.isatty():
        sys.stdout.write(data.decode().replace("\r\n", "\n"))
    else:
        typer.echo(data, nl=False)


def begins_a_file() -> bool:
    """Whether standard output is a file that is still empty, and not a pipe or a terminal."""
    try:
        status = os.fstat(sys.stdout.fileno())
    except OSError, ValueError:
        return False
    return stat.S_ISREG(status.st_mode) and not status.st_size


def _console(*, stderr: bool, soft_wrap: bool) -> Console:
    """Return a console that prints text literally. By default, Rich turns `:x:` in an id or address into an emoji."""
    return _EscapingConsole(stderr=stderr, soft_wrap=soft_wrap, markup=False, highlight=False, emoji=False)


@contextmanager
def showing_log(console: Console, *, verbose: bool = False) -> Iterator[InputReport]:
    """Show the library's log messages on the console. Yield a report for the steps, and finish with its summary.

    Debug messages appear only if `verbose` is set.
    """
    from heimdall.errors.message import for_command  # noqa: PLC0415
    from heimdall.inputs.job.omissions import InputReport  # noqa: PLC0415 - it loads pydantic, which `--help` does not need

    handler, report = _Messages(console, for_command), InputReport()
    loggers = [logging.getLogger(package) for package in ("heimdall", "heimdall_apps")]
    for logger in loggers:
        logger.addHandler(handler)
        logger.setLevel(logging.DEBUG if verbose else logging.INFO)
    silence_amqp()
    try:
        yield report
    finally:
        for logger in loggers:
            logger.removeHandler(handler)
        for note in report.messages():
            console.print(f"warning: {for_command(note)}", soft_wrap=True)


@contextmanager
def progress_bar(console: Console, label: str, total: int) -> Iterator[Callable[[float], None]]:
    """Show a progress bar on a terminal. Yields a function that sets how much of `total` is done."""
    columns = (TextColumn(label), BarColumn(), TaskProgressColumn(), TimeElapsedColumn())
    shown = console.is_terminal
    # Results for the same terminal must appear above the bar; those for a file must stay out of it.
    above = sys.stdout.isatty()
    wrapping, console.soft_wrap = console.soft_wrap, True  # They pass through this console, and must stay whole lines.
    try:
        with Progress(*columns, console=console, transient=True, redirect_stdout=above, disable=not shown) as progress:
            task = progress.add_task(label, total=total)
            yield lambda done: progress.update(task, completed=done)
    finally:
        console.soft_wrap = wrapping


def label_library_log() -> None:
    """Begin each warning or error that a library logs with its level and its origin, for a server's log."""
    if logging.lastResort is not None:
        logging.lastResort.setFormatter(logging.Formatter("%(levelname)s: %(name)s: %(message)s"))


def silence_amqp() -> None:
    """Hide the AMQP library's log of broken connections, which the client handles."""
    for library in ("aio_pika", "aiormq"):
        logging.getLogger(library).addHandler(logging.NullHandler())


class _EscapingConsole(Console):
    """A console that shows control characters as escapes, so that nobody's text can command the terminal."""

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterator[Segment]:
        for segment in super().render(renderable, options):
            if segment.control or segment.text == "\n" or segment.text.isprintable():
                yield segment
            else:
                from heimdall.wire.text import printable_lines  # noqa: PLC0415 - it loads pydantic

                yield Segment(printable_lines(segment.text), segment.style)


class _Messages(logging.Handler):
    def __init__(self, console: Console, with_flags: Callable[[object], str]) -> None:
        super().__init__()
        self._with_flags = with_flags
        self._console = console

    def emit(self, record: logging.LogRecord) -> None:
        worded = copy(record)
        if isinstance(record.args, tuple):
            worded.args = tuple(
                self._with_flags(arg) if isinstance(arg, str | Exception) else arg for arg in record.args
            )
        self._console.print(worded.getMessage(), style="dim", soft_wrap=True)
