"""Options that name and describe time stamps, for `locate` and `calibrate`."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer

from heimdall.quantities import parse_quantity
from heimdall.stamps.rows import Given
from heimdall.stamps.table import ArrivalsTable
from heimdall.wire.geo import Receiver

_PANEL: Final = "Time stamps"


@dataclass(frozen=True, slots=True)
class StampOptions:
    """The options that name and describe time stamps."""

    arrivals: Annotated[
        Path | None,
        typer.Option(
            "--arrivals",
            metavar="FILE",
            help="Instead of recordings: a table (CSV) with the columns transmission, receiver and arrival_ns. "
            "With -, `locate` answers rows or LoRaWAN uplinks (JSON) from standard input as they come.",
            rich_help_panel=_PANEL,
        ),
    ] = None
    tick_rate: Annotated[
        str | None,
        typer.Option(
            "--tick-rate",
            metavar="RATE",
            help="Ticks per second of a column arrival_ticks: 12M, 63.8976G.",
            rich_help_panel=_PANEL,
        ),
    ] = None
    counter_period: Annotated[
        str | None,
        typer.Option(
            "--counter-period",
            metavar="PERIOD",
            help="After which the stamps start again from 0: 40bit, 1s.",
            rich_help_panel=_PANEL,
        ),
    ] = None

    def given(self, receivers: Sequence[Receiver]) -> Given:
        """What these options and the receivers state.

        Raises:
            CaptureError: a value is not valid.
        """
        rate_hz = None if self.tick_rate is None else parse_quantity(self.tick_rate, "--tick-rate")
        return Given(receivers=receivers, tick_rate_hz=rate_hz, counter_period=self.counter_period)

    def table(self, receivers: Sequence[Receiver]) -> ArrivalsTable:
        """The table's transmissions, with the clocks as they are.

        Raises:
            CaptureError: a value or the table is not valid.
        """
        assert self.arrivals is not None
        return ArrivalsTable(self.arrivals, self.given(receivers))
