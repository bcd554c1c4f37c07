"""The options of the search for every transmitter."""

from dataclasses import dataclass
from typing import Annotated, Final

import typer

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
