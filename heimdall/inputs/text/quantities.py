"""Parse values that users type: numbers with SI prefixes, durations, lengths and positions."""

import re
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.errors.option import Option
from heimdall.numerics.geo.degrees import Axis, parse_degrees
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.geo import Point
from heimdall.wire.transmitter import Within

_NUMBER: Final = re.compile(r"([+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)\s*([kKMG]?)(?:Hz|S/s|s)?", re.ASCII)
_PREFIX: Final = {"": 1, "k": 1e3, "K": 1e3, "M": 1e6, "G": 1e9}
_DURATION: Final = re.compile(r"(\d+\.?\d*|\.\d+)\s*(ns|us|µs|ms|s)", re.ASCII)
_NANOSECONDS: Final = {"ns": 1, "us": 1_000, "µs": 1_000, "ms": 1_000_000, "s": 1_000_000_000}
_LENGTH: Final = re.compile(r"([+-]?(?:\d+\.?\d*|\.\d+))\s*(mm|cm|m|km|ft)?", re.ASCII)
MAY_BE_METRES: Final = re.compile(r"\s*-?[\d.]+(\s*,\s*-?[\d.]+){1,2}\s*")
"""Matches two or three plain numbers, which could be a position in either degrees or local metres."""
_METRES: Final = {None: 1.0, "mm": 0.001, "cm": 0.01, "m": 1.0, "km": 1000.0, "ft": 0.3048}


def parse_quantity(text: str, what: str) -> float:
    """Parse a number such as `2.4M`, `50k`, `433.92e6` or `433.92MHz`.

    Args:
        what: the option's name, for error messages.

    Raises:
        CaptureError: it is not such a number.
    """
    match = _NUMBER.fullmatch(text.strip())
    if match is None:
        raise CaptureError(f"{what}: {text!r} is not a number such as 2.4M, 50k or 433.92e6")
    # Rounding removes the binary error of 433.92 * 1e6; a microhertz is finer than any clock.
    return round(float(match[1]) * _PREFIX[match[2]], 6)


def parse_rate(text: str, what: str) -> float:
    """Parse a sample rate, and return it in hertz.

    Args:
        what: the option's name, for error messages.

    Raises:
        CaptureError: it is not a positive number.
    """
    rate = parse_quantity(text, what)
    if rate <= 0:
        raise CaptureError(f"{what}: a sample rate must be above zero, not {text}")
    return rate


def parse_duration_ns(text: str, what: str) -> float:
    """Parse a duration such as `100ns`, `0.5us` or `2ms`. Returns nanoseconds.

    Args:
        what: the option's name, for error messages.

    Raises:
        CaptureError: it is not a duration, or has no unit.
    """
    match = _DURATION.fullmatch(text.strip())
    if match is None:
        raise CaptureError(f"{what}: {text!r} is not a duration such as 100ns, 0.5us or 2ms")
    return float(match[1]) * _NANOSECONDS[match[2]]


def parse_length_m(text: str, what: str | Option) -> float:
    """Parse a length such as `300m`, `10km` or `35000ft` into metres, which are also the default unit.

    Raises:
        CaptureError: the text is invalid. The message names the option `what`.
    """
    match = _LENGTH.fullmatch(text.strip())
    if match is None:
        raise CaptureError(Message(what, f": {text!r} is not a length such as 300m, 10km or 35000ft"))
    return float(match[1]) * _METRES[match[2]]


def parse_within(text: str, what: str | Option, frame: LocalFrame | None) -> Within:
    """Parse a circle given as `RADIUS`, `LAT,LON,RADIUS` or, in a local frame, `X,Y,RADIUS`.

    Raises:
        CaptureError: the text is invalid. The message names the option `what`.
    """
    place, _, radius = text.rpartition(",")
    centre_form = "X,Y" if frame else "LAT,LON"
    form = Message(what, f" {text!r}: it must be RADIUS or {centre_form},RADIUS, with a radius from 1cm to 10000km")
    if text.count(",") not in {0, 2}:
        raise CaptureError(form)
    try:
        centre = parse_place(place, what, frame) if place else None
        return Within(radius_m=parse_length_m(radius, what), centre=centre)
    except CaptureError, ValueError:
        raise CaptureError(form) from None


def parse_place(text: str, what: str | Option, frame: LocalFrame | None = None) -> Point:
    """Parse a position given as `LAT,LON[,ALT]` or, in a local frame, as `X,Y[,Z]` in metres.

    Raises:
        CaptureError: the text is not a valid position. The message names the option `what`.
    """
    if frame is None:
        form = Message(
            what,
            f" {text!r}: it must be LAT,LON or LAT,LON,ALT, with a latitude within ±90 and a longitude within ±180, "
            "such as 45.044,7.672,250",
        )
    else:
        form = Message(
            what, f" {text!r}: it must be X,Y or X,Y,Z in metres, as in the receiver table, such as 2.5,4,1.2"
        )
    latitude, longitude, *altitude = parse_coordinates(text, form, frame)
    try:
        return Point.model_validate({"coordinates": [longitude, latitude, *altitude]})
    except ValueError:
        raise CaptureError(form) from None


def parse_mark(text: str, frame: LocalFrame | None) -> tuple[str, tuple[float, float]]:
    """Parse a map marker, `NAME=LAT,LON` or `NAME=X,Y`, into its name and (latitude, longitude).

    Raises:
        CaptureError: the name is missing, or the position is invalid.
    """
    name, _, place = text.rpartition("=")
    if not name.strip():
        raise CaptureError(
            Message(
                option.MARK,
                f" {text!r}: it must be NAME=LAT,LON, such as DCF77=50.0155,9.0108 (with local coordinates, NAME=X,Y)",
            )
        )
    point = parse_place(place, option.MARK, frame)
    return name.strip(), (point.latitude, point.longitude)


def parse_coordinates(text: str, form: str, frame: LocalFrame | None = None) -> list[float]:
    """Parse a position into latitude, longitude and an optional altitude. `form` is the error message."""
    try:
        first, second, *altitude = text.split(",")
        if frame is None:
            place = _degrees(first, "latitude"), _degrees(second, "longitude")
        else:
            place = frame.degrees(float(first), float(second))
        if len(altitude) <= 1:
            return [*place, *map(float, altitude)]
    except ValueError:
        raise CaptureError(form) from None
    raise CaptureError(form)


def _degrees(text: str, axis: Axis) -> float:
    try:
        return float(text)
    except ValueError:
        return parse_degrees(text, axis)
