"""Handle times as integer nanoseconds. Python's datetime resolves only 1 µs, in which a signal travels 300 m."""

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Annotated, Final

from pydantic import AfterValidator, Field

_PATTERN: Final = (
    r"^([0-9]{4}-[0-9]{2}-[0-9]{2}[Tt][0-9]{2}:[0-9]{2}:[0-9]{2})(?:\.([0-9]{1,18}))?([Zz]|[+-][0-9]{2}:[0-9]{2})?$"
)
_ISO_8601: Final = re.compile(_PATTERN)
NANOSECONDS: Final = 1_000_000_000
"""The number of nanoseconds in a second."""
_FIRST_S: Final = -62_135_596_800
_LAST_S: Final = 253_402_300_799
"""The Unix time of the last second of the year 9999. `_FIRST_S` is the first second of the year 1."""


@lru_cache(maxsize=1024)  # A job's time is parsed for validation and again for its age.
def parse_datetime_ns(text: str) -> int:
    """Read an ISO 8601 / RFC 3339 time with up to nine decimal places.

    Args:
        text: such as `2020-01-09T15:00:02.123456789Z`; without a zone it is UTC, as in SigMF. Further digits
            are dropped.

    Returns:
        Nanoseconds since the Unix epoch.

    Raises:
        ValueError: the text is not a valid time.
    """
    match = _ISO_8601.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:64]!r} is not an ISO 8601 date and time such as 2020-01-09T15:00:02.123456789Z")
    seconds = _parse_seconds(match[1], match[3] or "Z")
    if not _FIRST_S <= seconds <= _LAST_S:  # Its zone moves it out of the calendar, so it could not be formatted.
        raise ValueError(f"{text[:64]!r} is outside the years 1 to 9999 in UTC")
    return seconds * NANOSECONDS + int((match[2] or "0").ljust(9, "0")[:9])


@lru_cache(maxsize=16)  # Jobs of one moment share it.
def _parse_seconds(whole: str, zone: str) -> int:
    instant = datetime.fromisoformat(whole.upper() + ("+00:00" if zone in "Zz" else zone))
    return round((instant - datetime(1970, 1, 1, tzinfo=UTC)).total_seconds())


def later(text: str, seconds: float) -> str:
    """Add a number of seconds to an RFC 3339 time, and return the result as text."""
    return format_datetime_ns(parse_datetime_ns(text) + round(seconds * NANOSECONDS))


def format_datetime_ns(instant_ns: int) -> str:
    """Format nanoseconds since the Unix epoch as RFC 3339 in UTC, with nine decimal places."""
    seconds, nanoseconds = divmod(instant_ns, NANOSECONDS)
    return f"{_format_seconds(seconds)}.{nanoseconds:09d}Z"


@lru_cache(maxsize=16)
def _format_seconds(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"


def _check(text: str) -> str:
    parse_datetime_ns(text)
    return text


DateTime = Annotated[str, Field(max_length=64, json_schema_extra={"pattern": _PATTERN}), AfterValidator(_check)]
