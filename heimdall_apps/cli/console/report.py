"""Print the results and errors of `locate`, `follow` and `result`, and determine their exit code."""

from collections.abc import Sequence
from types import TracebackType
from typing import Final, Self

from rich.console import Console, RenderableType
from rich.text import Text

from heimdall.client.steps.complete import CompletedTransmission
from heimdall.client.steps.write import Writer, Writing
from heimdall.errors import HeimdallError, LocalizationError
from heimdall.output.entries import Entry, Failed, Found
from heimdall.output.problems import describe_error, format_cause
from heimdall.output.terminal.fixes import describe_entry, entry_line
from heimdall_apps.cli.console.exits import ExitCode, exit_code_of
from heimdall_apps.cli.console.interrupts import uninterrupted
from heimdall_apps.cli.console.messages import stdout, write_out

_WIDEST_NAME: Final = 32


class Report:
    """Prints each job's result or error as it arrives. The output is finalised even after Ctrl-C or a failure.

    Args:
        writing: the output settings.
        messages: where errors go.
        verbose: print every fix in full, with timings and digests.
        count: number of outcomes, if it is known.

    Attributes:
        exit_code: the highest exit code so far.
        causes: the error causes seen so far. The set also contains None if any job succeeded.
    """

    def __init__(self, writing: Writing, messages: Console, *, verbose: bool, count: int | None = None) -> None:
        self._writer, self._is_text = Writer(writing, write_out), writing.form == "text"
        self._messages, self._text, self._verbose, self._count = messages, stdout(), verbose, count
        self._name_width = 0
        self.causes: set[str | None] = set()
        self.exit_code = ExitCode.DONE

    def __enter__(self) -> Self:
        return self

    @uninterrupted()
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.causes or error is None:
            self._writer.finish()

    @uninterrupted()
    def add(self, outcomes: Sequence[CompletedTransmission]) -> None:
        """Print further results or errors, and mark their recordings as processed if a folder is being watched."""
        for outcome in outcomes:
            if outcome.error is None:
                self.causes.add(None)
            else:
                self._print_error(outcome.transmission.name, outcome.error)
                self.causes.add(
                    format_cause(outcome.error.problem) if isinstance(outcome.error, LocalizationError) else ""
                )
                self.exit_code = max(self.exit_code, exit_code_of(outcome.error))
        entries = zip(outcomes, self._writer.add(outcomes), strict=True)
        self._print_answers(
            [entry for outcome, its_entries in entries if outcome.error is None for entry in its_entries]
        )
        for outcome in outcomes:
            if outcome.transmission.receipt and isinstance(outcome.error, LocalizationError | None):
                outcome.transmission.receipt.replace_one(0)

    def _print_answers(self, entries: Sequence[Entry]) -> None:
        if not (self._is_text and entries):
            return
        if self._verbose or self._count == len(entries) == 1:
            for entry in entries:
                self._print(describe_entry(entry, verbose=self._verbose))
            return
        widths = (min(len(entry.label), _WIDEST_NAME) for entry in entries if isinstance(entry, Found))
        self._name_width = max([self._name_width, *widths])
        lines = [entry_line(entry, self._name_width) for entry in entries]
        if self._text.is_terminal:
            self._print(Text("\n").join(lines))
        else:
            write_out("".join(f"{line.plain}\n" for line in lines).encode())

    def _print(self, text: RenderableType) -> None:
        """Print through `write_out`, so that the text does not garble the progress bar."""
        with self._text.capture() as captured:
            self._text.print(text, soft_wrap=True)
        write_out(captured.get().encode())

    def _print_error(self, name: str, error: HeimdallError) -> None:
        """Print an error: in full the first time its cause occurs, and as one line after that."""
        if isinstance(error, LocalizationError) and format_cause(error.problem) in self.causes and not self._verbose:
            self._messages.print(entry_line(Failed(name, error.problem)), soft_wrap=True)
        else:
            self._messages.print(describe_error(name, error), soft_wrap=True)
