"""Read the dates and times in a table's cells."""

from contextlib import suppress
from functools import lru_cache
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inference.parsing.dates import is_date
from heimdall.inputs.text.instants import read_instant
from heimdall.inputs.timestamps.counters import parse_stamp
from heimdall.wire.time import NANOSECONDS

_LATEST_NS: Final = 2**63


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
