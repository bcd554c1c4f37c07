"""Read the receivers that a command line or an HTTP query gives."""

from collections.abc import Sequence
from pathlib import Path

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.receivers.listed import receiver
from heimdall.inputs.receivers.table import read_receivers
from heimdall.inputs.text.quantities import parse_coordinates
from heimdall.wire.geo import Receiver


def parse_receiver(text: str) -> Receiver:
    """Parse `ID=LAT,LON[,ALT]`, in degrees and metres.

    Raises:
        CaptureError: the format is wrong, or the position does not exist on Earth.
    """
    form = Message(option.RX, f" {text!r}: it must be ID=LAT,LON or ID=LAT,LON,ALT, such as Torino=45.044,7.672,250")
    name, equals, place = text.partition("=")
    if not (equals and name):
        raise CaptureError(form)
    latitude, longitude, *altitude = parse_coordinates(place, form)
    return receiver(name, latitude=latitude, longitude=longitude, altitude_m=altitude[0] if altitude else None)


def given_receivers(rx: Sequence[str], file: Path | None) -> tuple[Receiver, ...]:
    """Read the receivers from `--rx` or `--receivers`.

    Raises:
        CaptureError: both are given, or a receiver is not valid.
    """
    if rx and file is not None:
        raise CaptureError(Message("give either ", option.RX, " or ", option.RECEIVERS, ", not both"))
    return tuple(map(parse_receiver, rx)) if file is None else read_receivers(file)
