"""What the formats have in common."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from heimdall.output.entries import Entry, Mark

DEFAULT_STALE_S: Final = 60.0
"""Default lifetime of a Cursor on Target event."""


@dataclass(frozen=True, slots=True)
class ExportOptions:
    """What an export must know before the first fix.

    Attributes:
        tracks: whether fixes may come with tracks.
        stale_s: seconds after which clients of Cursor on Target may grey an event out.
        begins_file: whether the output is the beginning of a file, and not read by another program at once.
    """

    tracks: bool = False
    marks: Sequence[Mark] = ()
    stale_s: float = DEFAULT_STALE_S
    begins_file: bool = False


class Export(ABC):
    """Writes entries as they come, so that a stream needs neither an end nor growing memory.

    Args:
        write: takes each piece of the output, in UTF-8.
    """

    def __init__(self, write: Callable[[bytes], object], options: ExportOptions) -> None:
        self._write = write
        self._options = options

    @abstractmethod
    def add(self, entries: Sequence[Entry]) -> None:
        """Write the next entries."""

    def end(self) -> None:  # noqa: B027 - most formats have no end
        """Complete the output."""
