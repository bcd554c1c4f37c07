"""Derive a transmission's date and time from its times of arrival, for use in tables, maps and tracks."""

import time
from statistics import median_low
from typing import Final

from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns

_YEAR_2000_NS: Final = 946_684_800 * NANOSECONDS
_DAY_NS: Final = 86_400 * NANOSECONDS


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
