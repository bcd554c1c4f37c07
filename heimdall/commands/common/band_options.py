"""The options of the search for every transmitter."""

from dataclasses import dataclass
from typing import Annotated, Final

import typer

from heimdall.errors import CaptureError

_PANEL: Final = "Every transmitter"


@dataclass(frozen=True, slots=True)
class BandOptions:
    """Whether to search, and for what."""

    all_transmitters: Annotated[
        bool,
        typer.Option(
            "--all",
            help="Locate every transmitter, not only the strongest. --band limits the search.",
            rich_help_panel=_PANEL,
        ),
    ] = False
    min_snr_db: Annotated[
        float | None,
        typer.Option("--min-snr", metavar="DB", help="With --all: leave out weaker emissions.", rich_help_panel=_PANEL),
    ] = None

    def check(self, *, has_recordings: bool) -> None:
        """Raise CaptureError if they contradict each other or the input."""
        if self.min_snr_db is not None and not self.all_transmitters:
            raise CaptureError("--min-snr applies to --all: give both")
        if self.all_transmitters and not has_recordings:
            raise CaptureError("--all searches recordings (FILE…); a table of times of arrival has no band")
