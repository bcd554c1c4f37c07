"""Renamed options: the old names keep working, with a warning."""

from collections.abc import Sequence
from typing import Final

import typer

OLD: Final = {
    "--url": "--amqp-url",
    "--amqp": "--amqp-url",
    "--redis": "--redis-url",
    "--sample-rate": "--rate",
}
"""Maps each deprecated option name to its current name."""
_LARGEST_WINDOW_RATE: Final = 1000.0
"""Largest value of `--rate` that is interpreted as windows published per second, the option's old meaning.

A larger value is interpreted as a sample rate.
"""


def warn_of_old(arguments: Sequence[str]) -> None:
    """Warn of old option names among a command's arguments."""
    options = arguments[: arguments.index("--")] if "--" in arguments else arguments
    for name in dict.fromkeys(option.partition("=")[0] for option in options):
        if name in OLD:
            warn(f"{name} is deprecated: use {OLD[name]}")


def is_window_rate(rate: float) -> bool:
    """Whether `--rate` of `heimdall publish` has its old meaning, windows per second."""
    return rate <= _LARGEST_WINDOW_RATE


def warn(text: str) -> None:
    """Print a warning to standard error."""
    typer.echo(f"heimdall: {text}", err=True)
