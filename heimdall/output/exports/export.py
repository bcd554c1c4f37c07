"""The base class and options shared by all export formats."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from heimdall.output.entries import Entry, Mark

DEFAULT_STALE_S: Final = 60.0
"""Default lifetime of a Cursor on Target event."""


@dataclass(frozen=True, slots=True)
class ExportOptions:
    """The options of an export, which must be known before the first fix is written.

    Attributes:
        tracks: whether fixes may come with tracks.
        stale_s: seconds after which clients of Cursor on Target may grey an event out.
        begins_file: whether the output starts a new file, as opposed to being piped or appended.
    """

    tracks: bool = False
    marks: Sequence[Mark] = ()
    stale_s: float = DEFAULT_STALE_S
    begins_file: bool = False


class Export(ABC):
    """Base class for exports. Entries are written as they arrive, so that endless streams can be exported.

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
        """Finish the output, for example by writing closing tags."""
