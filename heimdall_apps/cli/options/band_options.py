"""Command-line options for locating all transmitters in a recording."""

from dataclasses import dataclass
from typing import Annotated, Final

from heimdall_apps.cli.options.parameters import panel

_option: Final = panel("Every transmitter")


@dataclass(frozen=True, slots=True)
class BandOptions:
    """The options `--all` and `--min-snr`, which search a band for every transmitter."""

    all_transmitters: Annotated[
        bool,
        _option(
            "--all",
            "Locate every transmitter, not only the strongest. --band limits the search; --watch monitors a band.",
        ),
    ] = False
    min_snr_db: Annotated[
        float | None,
        _option(
            "--min-snr DB",
            "With --all: ignore emissions whose signal-to-noise ratio is below this, in dB. Default: -5.",
        ),
    ] = None
