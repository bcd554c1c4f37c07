"""Exit codes of the commands, and how they report errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Any, Final

import typer
from rich.console import Console

from heimdall.errors import BadReply, CaptureError, HeimdallError, LocalizationError
from heimdall.errors.message import for_command
from heimdall.output.problems import describe_error
from heimdall_apps.cli.console.messages import stderr


class ExitCode(IntEnum):
    """Exit codes. If several apply, the highest is used."""

    DONE = 0
    FAILED = 1
    USAGE = 2
    UNREACHABLE = 3


INTERRUPTED: Final = 130
"""The conventional exit code after Ctrl-C."""


def exit_code_of(error: HeimdallError) -> ExitCode:
    """Return the exit code for an error."""
    if isinstance(error, CaptureError):
        return ExitCode.USAGE
    return ExitCode.FAILED if isinstance(error, LocalizationError | BadReply) else ExitCode.UNREACHABLE


def command_app(**of_group: Any) -> typer.Typer:
    """Create a typer app for one command, or for a group of them."""
    return typer.Typer(
        pretty_exceptions_show_locals=False,  # Local variables may contain the broker's password.
        context_settings={"help_option_names": ["-h", "--help"]},
        **of_group,
    )


def error_exit(command: str, error: object, code: ExitCode) -> typer.Exit:
    """Print an error message, and return the `typer.Exit` for the caller to raise."""
    stderr().print(f"heimdall {command}: {for_command(error)}", soft_wrap=True)
    return typer.Exit(code)


@contextmanager
def reporting_errors(messages: Console) -> Iterator[None]:
    """Report an error on standard error, and exit with its code."""
    try:
        yield
    except HeimdallError as error:
        if isinstance(error, CaptureError):
            messages.print(f"heimdall: {for_command(error)}", soft_wrap=True)
        else:
            messages.print(describe_error("", error), soft_wrap=True)
        raise typer.Exit(exit_code_of(error)) from None
