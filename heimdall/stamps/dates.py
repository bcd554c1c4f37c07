"""Derive a transmission's date and time from its timestamps, for use in tables, maps and tracks."""

import time
from contextlib import suppress
from functools import lru_cache
from statistics import median_low
from typing import Final

from heimdall.errors import CaptureError
from heimdall.stamps.counters import parse_stamp
from heimdall.text.instants import read_instant
from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns

_YEAR_2000_NS: Final = 946_684_800 * NANOSECONDS
_DAY_NS: Final = 86_400 * NANOSECONDS
_LATEST_NS: Final = 2**63


def stamp_ns(arrivals: Arrivals) -> int:
    """Return the median of the clock-corrected timestamps. The median tolerates a wildly wrong one."""
    return median_low([int(arrival.arrival_ns) - int(arrival.time_error_ns or 0) for arrival in arrivals.receivers])


def date_of(arrivals: Arrivals) -> str | None:
    """Return the job's capture time in RFC 3339, falling back to its timestamps if they look like Unix time."""
    if arrivals.capture_time is not None:
        return arrivals.capture_time
    stamp = stamp_ns(arrivals)
    return format_datetime_ns(stamp) if is_date(stamp) else None


def is_date(time_ns: int) -> bool:
    """Return whether a value is plausible as Unix nanoseconds, between the year 2000 and tomorrow."""
    return _YEAR_2000_NS < time_ns < time.time_ns() + _DAY_NS


@lru_cache(maxsize=1024)  # The rows of a transmission often share it.
def read_time(cell: str, delimiter: str) -> int | None:
    """Parse a date, a number of seconds, or Unix time in ms, µs or ns. Return nanoseconds, or None if unusable."""
    return unless_placeholder(_parse_time(cell, delimiter))


def unless_placeholder(time_ns: int | None) -> int | None:
    """Return None for a time over 292 years from 1970. Programs write the years 1, 1601 and 9999 for "not set"."""
    return time_ns if time_ns is not None and abs(time_ns) < _LATEST_NS else None


def _parse_time(cell: str, delimiter: str) -> int | None:
    with suppress(ValueError):
        number = parse_stamp(cell, "arrival_s", delimiter) or 0
        as_dates = (round(number * unit_ns) for unit_ns in (10**6, 10**3, 1))
        return next(filter(is_date, as_dates), round(number * NANOSECONDS))
    with suppress(CaptureError):
        return read_instant(cell, "time")
    return None
