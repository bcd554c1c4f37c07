"""Options that describe recordings, for the commands that read files."""

import logging
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.receivers.given import given_receivers
from heimdall.inputs.text.quantities import parse_duration_ns, parse_length_m, parse_quantity, parse_rate
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain
from heimdall_apps.cli.options.parameters import panel

logger = logging.getLogger(__name__)

_receivers: Final = panel("Receivers")
_raw: Final = panel("Metadata for raw IQ and .npy")
_transmitter: Final = panel("What is known of the transmitter")
_BAND: Final = re.compile(r"(.+?)\s*(?::|\.\.|,|(?<=[\dkKMGz])-)\s*(.+)")


@dataclass(frozen=True, slots=True)
class FileOptions:
    """Unparsed command-line options that supply metadata which the recordings lack."""

    rx: Annotated[
        list[str] | None,
        _receivers("--rx ID=LAT,LON[,ALT]", "A receiver's name and position. Repeat it for each channel."),
    ] = None
    receivers: Annotated[
        Path | None,
        _receivers(
            "--receivers FILE",
            "Receiver table: a CSV file with the columns name, latitude and longitude, or a GeoJSON file.",
        ),
    ] = None
    in_order: Annotated[
        bool,
        _receivers(
            "--in-order",
            "The files are in the order of the table's rows. Three files whose names match no receiver need this.",
        ),
    ] = False
    time_sigma: Annotated[
        str | None,
        _receivers(
            "--time-sigma DURATION",
            "Standard deviation of the clock error, such as 100ns. Used for receivers that do not state one.",
        ),
    ] = None
    rate: Annotated[str | None, _raw("--rate --sample-rate RATE", "Sample rate: 2.4M, 50k.")] = None
    freq: Annotated[str | None, _raw("--freq FREQ", "Centre frequency: 433.92M.")] = None
    datatype: Annotated[str | None, _raw("--datatype TYPE", "cf32_le, ci16_le, cu8, …; default: by suffix.")] = None
    channels: Annotated[
        int | None, _raw("--channels N", "Number of interleaved channels; default: one per receiver.", ge=1)
    ] = None
    time: Annotated[
        str | None, _raw("--time TIME", "Time of the first sample, such as 2026-01-01T12:00:00.123456789Z.")
    ] = None
    bits: Annotated[
        int | None,
        _raw(
            "--bits N",
            "Number of significant bits in integer samples, such as 12 for sc16_q11. Default: all.",
            ge=2,
            le=32,
        ),
    ] = None
    verify: Annotated[
        bool, _raw("--verify", "Check the SHA-512 hashes of all SigMF datasets, and fail if one is wrong.")
    ] = False
    band: Annotated[
        str | None,
        _transmitter(
            "--band LOW:HIGH",
            "The signal's band, as frequencies (145.506M:145.519M) or as offsets from the centre frequency (-5k:+5k). "
            "Default: detected automatically.",
        ),
    ] = None
    propagation: Annotated[
        str | None,
        _transmitter(
            "--propagation PATH",
            "How the signal travels: ground, sky or line_of_sight. Default: chosen from the frequency, distances and "
            "heights.",
        ),
    ] = None
    height: Annotated[
        str | None,
        _transmitter(
            "--height LENGTH",
            "The transmitter's height above the ellipsoid, such as 10km. For a sky wave, the reflection height.",
        ),
    ] = None
    height_sigma: Annotated[
        str | None, _transmitter("--height-sigma LENGTH", "Standard deviation of the height, such as 3km.")
    ] = None

    def reading(self) -> ReadOptions:
        """Parse the options for reading files.

        Raises:
            CaptureError: a value is not valid.
        """
        return ReadOptions(
            sample_rate=None if self.rate is None else parse_rate(self.rate, "--rate"),
            center_frequency=self.frequency_hz(),
            datatype=self.datatype,
            capture_time=self.time,
            receivers=self.given_receivers(),
            channels=self.channels,
            bits=self.bits,
            verify=self.verify,
            transmitter=self.transmitter(),
            band_hz=None if self._band_is_relative() else self._band_hz(),
            time_sigma_ns=self.time_sigma_ns(),
            in_order=self.in_order,
        )

    def given_receivers(self) -> tuple[Receiver, ...]:
        """Parse `--rx`, or read `--receivers`. Raises CaptureError if they are not valid."""
        receivers = given_receivers(self.rx or [], self.receivers)
        if self.time_sigma and receivers and all(receiver.time_sigma_ns is not None for receiver in receivers):
            logger.warning("warning: --time-sigma has no effect, because every receiver states its own time_sigma_ns")
        return receivers

    def transmitter(self) -> Transmitter | None:
        """Parse the command-line options that give known properties of the transmitter, such as its band.

        A band in absolute frequencies is handled by `reading` instead, because it depends on the recording.

        Raises:
            CaptureError: a value is not valid, or they contradict each other.
        """
        stated = {
            "band_hz": self._band_hz() if self._band_is_relative() else None,
            "propagation": self.propagation and self.propagation.lower().replace("-", "_"),
            "height_m": _metres(self.height, "--height"),
            "height_sigma_m": None if self.height is None else self.height_sigma_m(),
        }
        try:
            return Transmitter.model_validate(stated) if any(value is not None for value in stated.values()) else None
        except ValidationError as error:
            text = explain(error).replace("height_sigma_m", "--height-sigma").replace("height_m", "--height")
            raise CaptureError(re.sub(r"^propagation", "--propagation", text)) from None

    def frequency_hz(self) -> float | None:
        """Parse `--freq`."""
        return None if self.freq is None else parse_quantity(self.freq, "--freq")

    def height_sigma_m(self) -> float | None:
        """Parse `--height-sigma` for the case in which the transmitter's heights come from a table."""
        return _metres(self.height_sigma, "--height-sigma")

    def _band_is_relative(self) -> bool:
        return self.band is not None and self.band.lstrip().startswith(("+", "-"))

    def _band_hz(self) -> tuple[float, float] | None:
        if self.band is None:
            return None
        if match := _BAND.fullmatch(self.band.strip()):
            low, high = parse_quantity(match[1], "--band"), parse_quantity(match[2], "--band")
            if low < high:
                return low, high
        raise CaptureError(f"--band {self.band}: it must be LOW:HIGH, such as 145.506M:145.519M or -5k:+5k")

    def time_sigma_ns(self) -> float | None:
        """Parse the uncertainty of the receivers' clocks.

        Raises:
            CaptureError: it is not valid.
        """
        return None if self.time_sigma is None else parse_duration_ns(self.time_sigma, "--time-sigma")


def _metres(text: str | None, option: str) -> float | None:
    return None if text is None else parse_length_m(text, option)
