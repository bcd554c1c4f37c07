"""Parse and format timestamps, accepting common variations of ISO 8601."""

import re
from datetime import datetime
from typing import Final

from heimdall.errors import CaptureError
from heimdall.errors.message import Message
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

_SECONDS: Final = re.compile(r"(?<=\d\d:\d\d:)([0-5]\d|60)(?:[.,](\d+))?(?!\d)", re.ASCII)
"""The seconds of a time. They are read apart, because `datetime` drops nanoseconds and refuses a leap second."""


def read_instant(text: str, where: str) -> int:
    """Parse an ISO 8601 time; a space instead of the T, a zone without a colon and a leap second are allowed.

    Args:
        text: the time; UTC if it has no zone.
        where: file and field, or option, for the message.

    Returns:
        Nanoseconds since the Unix epoch; second 60 counts as the first second of the next minute.

    Raises:
        CaptureError: it is not a valid time.
    """
    try:
        before, whole, fraction, zone = _SECONDS.split(" ".join(text.upper().split()), maxsplit=1)
        minute = datetime.fromisoformat(f"{before}00{zone.strip().replace('UTC', 'Z')}")
        minute_ns = parse_datetime_ns(minute.isoformat())
    except ValueError:
        raise CaptureError(
            Message(where, f": {text[:64]!r} is not an ISO 8601 date and time such as 2020-01-09T15:00:02.123456789Z")
        ) from None
    return minute_ns + int(whole) * NANOSECONDS + int((fraction or "").ljust(9, "0")[:9])


def write_instant(instant_ns: int, where: str) -> str:
    """Format a time as RFC 3339 in UTC.

    Raises:
        CaptureError: the year is out of range.
    """
    try:
        text = format_datetime_ns(instant_ns)
        parse_datetime_ns(text)
    except ValueError, OverflowError, OSError:
        raise CaptureError(
            f"{where}: the time is {instant_ns / NANOSECONDS:.4g} s from 1970, which is outside the years 1 to 9999"
        ) from None
    return text
