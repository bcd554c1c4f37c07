"""Helpers for the development commands: clean shutdown on signals, and finding installed programs."""

import signal
import sys
from collections.abc import Callable
from pathlib import Path

from heimdall_apps.stack.errors import LocalStackError

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130


def program_here(name: str) -> str:
    """Path of a program that is installed in this virtual environment."""
    return str(Path(sys.executable).with_name(name))


def run_command(command: Callable[[], int]) -> int:
    """Run a command with SIGTERM and SIGINT raising KeyboardInterrupt, so that its context managers clean up.

    SIGINT needs a handler too, because shells start background commands with this signal ignored.

    Returns:
        The command's exit code. A `LocalStackError` gives 1 and an unhandled signal gives 130, each with a message on
            standard error.
    """
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    try:
        return command()
    except KeyboardInterrupt:
        print("interrupted: all started processes were stopped", file=sys.stderr)
        return EXIT_INTERRUPTED
    except LocalStackError as error:
        print(f"error: {error}", file=sys.stderr)
        return EXIT_FAILED
