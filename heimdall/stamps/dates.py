"""When a transmission was sent, by its stamps. Jobs need no date, but rows, maps and tracks do."""

import time
from statistics import median_low
from typing import Final

from heimdall.wire.job import Arrivals
from heimdall.wire.time import NANOSECONDS, format_datetime_ns

_YEAR_2000_NS: Final = 946_684_800 * NANOSECONDS
_DAY_NS: Final = 86_400 * NANOSECONDS


def stamp_ns(arrivals: Arrivals) -> int:
    """The median of the corrected stamps, because one may be absurd."""
    return median_low([int(one.arrival_ns) - int(one.time_error_ns or 0) for one in arrivals.receivers])


def date_of(arrivals: Arrivals) -> str | None:
    """The stated time, or the stamps as Unix time if that lies between the year 2000 and tomorrow; RFC 3339."""
    if arrivals.capture_time is not None:
        return arrivals.capture_time
    stamp = stamp_ns(arrivals)
    return format_datetime_ns(stamp) if _YEAR_2000_NS < stamp < time.time_ns() + _DAY_NS else None
