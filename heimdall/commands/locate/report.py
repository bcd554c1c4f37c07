"""The outputs of `heimdall locate`."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import orjson
import typer
from rich.console import Console

from heimdall.commands.common import parameters as p
from heimdall.commands.common.messages import stdout
from heimdall.commands.locate.jobs import Outcome
from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.job_errors import Expired
from heimdall.output.static_map import write_map
from heimdall.output.terminal import describe_error, describe_result, merged_geojson

MapFile = Annotated[
    Path | None,
    typer.Option(
        "--map", metavar="FILE", help="Write a map: one HTML page that opens offline.", rich_help_panel="Output"
    ),
]


@dataclass(frozen=True, slots=True)
class OutputOptions:
    """The options that choose the outputs."""

    geojson: p.AsGeojson = False
    json: p.AsJson = False
    map_file: MapFile = None

    def check(self) -> None:
        """Raise CaptureError if they contradict each other, or the page could not be written."""
        if self.geojson and self.json:
            raise CaptureError("--geojson and --json: choose one")
        if self.map_file is None:
            return
        if self.map_file.suffix.lower() not in {".html", ".htm"}:  # It may be the first recording.
            raise CaptureError(f"--map {self.map_file}: the name of the page must end in .html")
        if not self.map_file.parent.is_dir():
            raise CaptureError(f"--map {self.map_file}: there is no folder {self.map_file.parent}")


class Report:
    """Writes outcomes as they become ready. It keeps them only for outputs that need them all.

    Args:
        options: what to write.
        messages: where errors and notes go.
        of_table: whether the jobs are transmissions of a table.
        count: number of jobs; None for a stream.
    """

    def __init__(self, options: OutputOptions, messages: Console, *, of_table: bool, count: int | None) -> None:
        self._options, self._messages, self._of_table, self._count = options, messages, of_table, count
        self._output = stdout()
        self._kept: list[Outcome] = []

    def add(self, outcomes: Sequence[Outcome]) -> None:
        """Write the next outcomes."""
        if self._options.geojson or self._options.map_file:
            self._kept += outcomes
        for one in outcomes:
            if isinstance(one.result, HeimdallError):
                self._messages.print(describe_error(one.job.name, one.result), soft_wrap=True)
            if self._options.json:
                self._print_line(one)
            elif not self._options.geojson and not isinstance(one.result, HeimdallError):
                self._output.print(describe_result(one.job.name, one.result), soft_wrap=True)

    def finish(self) -> None:
        """Write what needs all outcomes."""
        located = [one.result for one in self._kept if not isinstance(one.result, HeimdallError)]
        if self._options.geojson and located:
            typer.echo(orjson.dumps(merged_geojson(located)))
        if self._options.map_file is not None:
            self._write_map(self._options.map_file)

    def _print_line(self, one: Outcome) -> None:
        """A table gets a line for each transmission, with its name, even if no worker has answered."""
        document = one.result.problem if isinstance(one.result, LocalizationError) else one.result
        if not isinstance(document, HeimdallError):
            named = {"transmission": one.job.name} if self._of_table else {}
            typer.echo(orjson.dumps(document.model_dump(mode="json") | named))
        elif self._of_table and one.job.name:
            typer.echo(orjson.dumps(Expired(str(document)).problem(None) | {"transmission": one.job.name}))

    def _write_map(self, path: Path) -> None:
        outcomes = [(one.job.name, getattr(one.result, "problem", one.result)) for one in self._kept]
        answers = [(name, outcome) for name, outcome in outcomes if not isinstance(outcome, HeimdallError)]
        if not answers:
            return
        try:
            write_map(path, answers)
        except OSError as error:
            raise CaptureError(f"--map {path}: {error.strerror}") from None
        self._messages.print(f"map: {path}", soft_wrap=True)
