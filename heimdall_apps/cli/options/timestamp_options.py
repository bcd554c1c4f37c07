"""Options for timestamp input, shared by `locate` and `calibrate`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from heimdall.inputs.text.quantities import parse_quantity
from heimdall.inputs.timestamps.rows import Given
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.parameters import panel

_option: Final = panel("Timestamps instead of IQ")
Stationary = Annotated[
    bool,
    _option(
        "--stationary",
        "For transmitters that do not move: combine each one's last eight transmissions for a more accurate fix.",
    ),
]


@dataclass(frozen=True, slots=True)
class StampOptions:
    """The options that name a table of timestamps and describe its units."""

    arrivals: Annotated[
        Path | None,
        _option(
            "--arrivals FILE",
            "Use times of arrival instead of recordings: a CSV table with the columns transmission, receiver and "
            "arrival_ns, or LoRaWAN uplinks as JSON. With -, `locate` reads a live stream from standard input.",
        ),
    ] = None
    tick_rate: Annotated[
        str | None,
        _option(
            "--tick-rate RATE", "Ticks per second of the counter in the column arrival_ticks, such as 12M or 63.8976G."
        ),
    ] = None
    counter_period: Annotated[
        str | None,
        _option("--counter-period PERIOD", "Period after which the timestamps wrap to 0, such as 40bit or 1s."),
    ] = None

    def given(self, described: FileOptions) -> Given:
        """Parse the options for reading a table of timestamps.

        `described` supplies the options that describe the receivers and the transmitter.

        Raises:
            CaptureError: a value is not valid.
        """
        return Given(
            receivers=described.given_receivers(),
            time_sigma_ns=described.time_sigma_ns(),
            transmitter=described.transmitter(),
            height_sigma_m=described.height_sigma_m(),
            center_frequency=described.frequency_hz(),
            tick_rate_hz=None if self.tick_rate is None else parse_quantity(self.tick_rate, "--tick-rate"),
            counter_period=self.counter_period,
        )
