"""Options that describe recordings, for the commands that read files."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from heimdall.files.reading import ReadOptions
from heimdall.quantities import given_receivers, parse_duration_ns, parse_quantity, parse_rate

_PANEL = "Raw IQ and .npy: what the file does not state"


@dataclass(frozen=True, slots=True)
class FileOptions:
    """What the files do not state themselves, as the user writes it."""

    rate: Annotated[
        str | None,
        typer.Option("--rate", "--sample-rate", metavar="RATE", help="Sample rate: 2.4M, 50k.", rich_help_panel=_PANEL),
    ] = None
    freq: Annotated[
        str | None, typer.Option("--freq", metavar="FREQ", help="Centre frequency: 433.92M.", rich_help_panel=_PANEL)
    ] = None
    datatype: Annotated[
        str | None,
        typer.Option("--datatype", help="cf32_le, ci16_le, cu8, …; default: by suffix.", rich_help_panel=_PANEL),
    ] = None
    channels: Annotated[
        int | None,
        typer.Option(
            "--channels",
            min=1,
            help="Number of interleaved channels; default: one per receiver.",
            rich_help_panel=_PANEL,
        ),
    ] = None
    time: Annotated[
        str | None,
        typer.Option("--time", help="Time of the first sample, RFC 3339, up to nanoseconds.", rich_help_panel=_PANEL),
    ] = None
    bits: Annotated[
        int | None,
        typer.Option(
            "--bits",
            min=2,
            max=32,
            help="Significant bits of integer samples: 12 for sc16_q11; default: all.",
            rich_help_panel=_PANEL,
        ),
    ] = None
    verify: Annotated[
        bool,
        typer.Option("--verify", help="Require valid SHA-512 hashes of SigMF datasets.", rich_help_panel=_PANEL),
    ] = False
    rx: Annotated[
        list[str] | None,
        typer.Option(
            "--rx", metavar="ID=LAT,LON[,ALT]", help="A receiver; repeatable, one per channel.", rich_help_panel=_PANEL
        ),
    ] = None
    receivers: Annotated[
        Path | None,
        typer.Option(
            "--receivers", metavar="FILE", help="Receivers: GeoJSON, or a table (CSV).", rich_help_panel=_PANEL
        ),
    ] = None
    time_sigma: Annotated[
        str | None,
        typer.Option(
            "--time-sigma",
            metavar="DURATION",
            help="Standard deviation of the receivers' clocks, if the recording has none: 100ns.",
            rich_help_panel=_PANEL,
        ),
    ] = None

    def reading(self) -> ReadOptions:
        """Parse the options for reading files.

        Raises:
            CaptureError: a value is not valid.
        """
        return ReadOptions(
            sample_rate=None if self.rate is None else parse_rate(self.rate, "--rate"),
            center_frequency=None if self.freq is None else parse_quantity(self.freq, "--freq"),
            datatype=self.datatype,
            capture_time=self.time,
            receivers=given_receivers(self.rx or [], self.receivers),
            channels=self.channels,
            bits=self.bits,
            verify=self.verify,
        )

    def time_sigma_ns(self) -> float | None:
        """Parse the uncertainty of the receivers' clocks.

        Raises:
            CaptureError: it is not valid.
        """
        return None if self.time_sigma is None else parse_duration_ns(self.time_sigma, "--time-sigma")
