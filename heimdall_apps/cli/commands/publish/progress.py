"""Progress output of `heimdall publish`."""

import logging
import time
from pathlib import Path
from types import TracebackType
from typing import Self

import orjson
import typer
from rich import progress as bars
from rich.console import Console

from heimdall.inputs.files.formats import Source, is_growing
from heimdall.inputs.files.notes import log_notes
from heimdall.inputs.files.windows import Windows
from heimdall.inputs.job.omissions import InputReport
from heimdall.numerics.geo.paths import clock_sigma_m
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS
from heimdall_apps.cli.commands.publish.windows import Confirmed, Publishing

logger = logging.getLogger(__name__)


class Progress:
    """Shows a progress bar on a terminal, a summary at the end, and optionally a line of JSON per job.

    Args:
        report: counts the parts of recordings that are not published.
        by_line: print each confirmed job to standard output.
    """

    def __init__(self, messages: Console, windows: Windows, report: InputReport, *, by_line: bool) -> None:
        self.report = report
        self._messages = messages
        self._windows = windows
        self._by_line = by_line
        self._expected = self._before = self._done = self._jobs = 0
        self._sessions: dict[str, None] = {}
        self._began = time.monotonic()
        self._bar = bars.Progress(
            bars.TextColumn("{task.description}", markup=False),
            bars.BarColumn(),
            bars.MofNCompleteColumn(),
            bars.TextColumn("{task.fields[speed]}"),
            bars.TimeRemainingColumn(),
            console=messages,
            transient=True,
            disable=not messages.is_terminal,
        )
        self._task = self._bar.add_task("publishing", total=0, speed="")

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._bar.stop()

    @property
    def nothing(self) -> bool:
        """Whether no job has been published, either by this invocation of the command or by an earlier one."""
        return not self._done and not self._before

    def expect(self, source: Source, publishing: Publishing) -> None:
        """Add a recording that will be published."""
        todo = len(publishing.todo(source))
        self._expected += todo
        self._bar.update(self._task, total=self._expected)
        log_notes(logger, source.notes, self.report)
        self._warn_of_assumptions(source)
        if is_growing(source):
            return
        self._before += self._windows.count(source.duration_s) - todo
        log_notes(logger, self._windows.rest_notes(source.name, source.duration_s), self.report)

    def _warn_of_assumptions(self, source: Source) -> None:
        """Report what may spoil the fixes. They cannot say so themselves, because only the workers see them."""
        warnings = dict(source.assumed.about_positions(clock_sigma_m(source.receivers)))
        for code, message in warnings.items():
            if code not in self.report.warnings:  # Said at once, because watching has no end.
                logger.warning("%s: %s", printable(source.name), printable(message))
            self.report.warn(code, f"{source.name}: {message}")

    def confirmed(self, confirmation: Confirmed) -> None:
        """Count a job (one time window or emission of a recording) that the broker has confirmed."""
        self._done += confirmation.is_window
        self._jobs += confirmation.job_id is not None
        if confirmation.session_id is not None:
            self._sessions[confirmation.session_id] = None
        speed = self._done / max(time.monotonic() - self._began, 1e-6)
        self._bar.update(self._task, completed=self._done, description=confirmation.source, speed=f"{speed:.0f}/s")
        if self._by_line and confirmation.job_id is not None:
            typer.echo(orjson.dumps(_line(confirmation)))

    def summarise(self, journal: Path | None, *, interrupted: bool) -> None:
        """Print the summary."""
        if interrupted and not self._expected:
            return
        took_s = time.monotonic() - self._began
        before = f", {self._before} confirmed before" if self._before else ""
        sessions = f"; session {', '.join(self._sessions) or 'none'}" if self._jobs else ""
        whole = f"{self._done} of {self._expected}" if interrupted else f"{self._done}"
        if self._jobs != self._done:
            whole = f"{self._jobs} from windows={whole}"
        self._messages.print(f"published: jobs={whole}{before} in {took_s:.1f} s{sessions}", soft_wrap=True)
        if interrupted and self._done < self._expected:
            again = (
                "repeat the command to continue" if journal else "to be able to resume next time, give --journal FILE"
            )
            self._messages.print(f"stopped early; {again}", soft_wrap=True)


def _line(confirmation: Confirmed) -> dict[str, object]:
    return {
        "job_id": confirmation.job_id,
        "session_id": confirmation.session_id,
        "source": printable(confirmation.source),
        "start_s": confirmation.stretch.start_ns / NANOSECONDS,
        "duration_s": confirmation.stretch.duration_s,
    }
