"""Print the results of `heimdall evaluate`."""

from collections.abc import Sequence
from typing import Final

from rich.console import Console

from heimdall.errors.message import for_command

_SHOWN: Final = 5


def print_some(lines: Sequence[str], head: str, messages: Console, style: str) -> None:
    """Print the first lines, and count the others."""
    for line in lines[:_SHOWN]:
        messages.print(f"{head}{for_command(line)}", style=style)
    if len(lines) > _SHOWN:
        messages.print(f"{head}… and {len(lines) - _SHOWN} more", style=style)
