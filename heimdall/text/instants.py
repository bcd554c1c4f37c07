"""Parse and format timestamps, accepting common variations of ISO 8601."""

import re
from typing import Final

from heimdall.errors import CaptureError
from heimdall.support.message import Message
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

_WRITTEN: Final = re.compile(
    r"(?P<date>\d{4}-\d{2}-\d{2})[Tt ]+(?P<minute>\d{2}:\d{2}):(?P<second>\d{2})(?:[.,](?P<fraction>\d{1,18}))?"
    r" *(?P<zone>[Zz]|UTC|[+-]\d{2}(?::?\d{2})?)?",
    re.ASCII,
)
_LEAP_SECOND: Final = "60"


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
    match = _WRITTEN.fullmatch(text.strip())
    leap = match is not None and match["second"] == _LEAP_SECOND
    try:
        instant_ns = parse_datetime_ns(text if match is None else _canonical(match, leap=leap))
    except ValueError:
        raise CaptureError(
            Message(where, f": {text[:64]!r} is not an ISO 8601 date and time such as 2020-01-09T15:00:02.123456789Z")
        ) from None
    return instant_ns + NANOSECONDS if leap else instant_ns


def write_instant(instant_ns: int, where: str) -> str:
    """Format a time as RFC 3339 in UTC.

    Raises:
        CaptureError: the year is out of range.
    """
    try:
        text = format_datetime_ns(instant_ns)
        parse_datetime_ns(text)
    except (ValueError, OverflowError, OSError):
        raise CaptureError(
            f"{where}: the time is {instant_ns / NANOSECONDS:.4g} s from 1970, which is outside the years 1 to 9999"
        ) from None
    return text


def _canonical(match: re.Match[str], *, leap: bool) -> str:
    second = "59" if leap else match["second"]
    fraction = f".{match['fraction']}" if match["fraction"] else ""
    return f"{match['date']}T{match['minute']}:{second}{fraction}{_zone(match['zone'])}"


def _zone(written: str | None) -> str:
    if written is None or written.upper() in {"Z", "UTC"}:
        return "Z"
    digits = written[1:].replace(":", "").ljust(4, "0")
    return f"{written[0]}{digits[:2]}:{digits[2:]}"
