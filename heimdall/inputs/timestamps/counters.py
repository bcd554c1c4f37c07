"""Parse device timestamps in various units without losing precision, and unwrap counters that overflow."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from statistics import median_low
from typing import Final, Self

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS

Exact = int | Decimal

STAMP_COLUMNS: Final = {
    "arrival_ns": "a whole number of nanoseconds such as 1700000000123456789",
    "arrival_ticks": "a number of ticks such as 123456789",
    "arrival_us": "a number of microseconds such as 1700000000123456.789",
    "arrival_s": "a number of seconds such as 1700000000.123456789",
    "difference_ns": "a number of nanoseconds such as -12.345",
    "difference_ticks": "a number of ticks such as -789",
    "difference_us": "a number of microseconds such as -12.345",
    "difference_s": "a number of seconds such as -0.000012345",
    "difference_m": "a number of metres such as -3.456",
}
"""The accepted timestamp columns in order of preference, each with a description for error messages."""
_UNITS_NS: Final = {"ns": 1, "us": 1_000, "µs": 1_000, "ms": 1_000_000, "s": NANOSECONDS}
_METRE_NS: Final = NANOSECONDS / Decimal(SPEED_IN_AIR_M_S)
_DIGITS: Final = 19
"""Maximum number of decimal digits in a signed 64-bit integer."""
_STAMP: Final = re.compile(r"[+-]?\d{1,19}(?:[.,]\d{1,24})?(?:[eE][+-]?\d{1,2})?", re.ASCII)
_HEXADECIMAL: Final = re.compile(r"(?P<sign>[+-]?)(?P<prefix>0x)?(?P<digits>[\da-f]{1,16})", re.ASCII | re.IGNORECASE)
_GROUPED: Final = re.compile(
    r"(?P<whole>[+-]?[1-9]\d{0,2}(?P<mark>[,.'\u2019\s_])\d{3}(?:(?P=mark)\d{3}){0,5})"
    r"(?:(?!(?P=mark))[.,](?P<decimals>\d{1,24}))?"
)
NO_VALUE: Final = frozenset({"", "-", "nan", "na", "n/a", "#n/a", "<na>", "null", "none", "\\n"})
"""Texts that spreadsheets, data frames and databases use for a missing value."""
_PERIOD: Final = re.compile(r"(\d{1,19}(?:\.\d{1,24})?) ?-?(bits?|ticks|ns|us|µs|ms|s)", re.ASCII)
_WIDEST_COUNTER_BITS: Final = 63
FRACTIONS_BELOW_NS: Final = 10**14
"""Magnitude below which a timestamp with fractional nanoseconds is stored as a float.

Above this limit, a float's resolution is worse than 0.01 ns. For somewhat larger timestamps, the job format accepts
only integers.
"""
_BACKWARDS: Final = Decimal("0.05")
"""Fraction of a counter period by which time may step backwards without being read as a wrap-around.

This tolerates rows that are slightly out of order, and leaves most of the period for gaps between transmissions.
"""
_FOLLOWING: Final = Decimal("0.1")
"""Smoothing factor of the moving average that tracks each receiver's counter offset.

The average follows clock drift, but a few outlying timestamps hardly move it.
"""


def are_hexadecimal(cells: Sequence[str]) -> bool:
    """Return whether most cells are valid only as hexadecimal. A few such cells could be mistyped decimal numbers."""
    texts = [text for cell in cells if (text := cell.strip().lstrip("'=").strip('"'))]
    return 2 * sum(bool(_HEXADECIMAL.fullmatch(number)) and not _STAMP.fullmatch(number) for number in texts) > len(
        texts
    )


def parse_stamp(cell: str, column: str, delimiter: str, *, is_hexadecimal: bool = False) -> Exact | None:
    """Parse a timestamp cell exactly, allowing for spreadsheet formatting. Return None if the cell is empty.

    A number with the prefix `0x` is always read as hexadecimal.

    Raises:
        ValueError: the cell is not a number, or is ambiguous. The message starts with the column name.
    """
    if cell.isdigit() and cell.isascii() and len(cell) <= _DIGITS and not is_hexadecimal:
        return int(cell)
    # Spreadsheets keep '123 and ="123" as text.
    text = cell.strip().lstrip("'=").strip('"').replace("\N{MINUS SIGN}", "-")
    if text.lower() in NO_VALUE:
        return None
    number = text.removesuffix(column.partition("_")[2]).rstrip()
    hexadecimal = _HEXADECIMAL.fullmatch(number)
    if hexadecimal and (is_hexadecimal or hexadecimal["prefix"]):
        return int(hexadecimal["sign"] + hexadecimal["digits"], 16)
    if is_hexadecimal:
        raise ValueError(f"{column}: {printable(text[:32])!r} is not hexadecimal, as the other timestamps are")
    if grouped := _GROUPED.fullmatch(number):
        mark, digits = grouped["mark"], grouped["whole"].replace(grouped["mark"], "")
        if grouped["decimals"] or number.count(mark) > 1 or mark not in ",.":
            return Decimal(f"{digits}.{grouped['decimals'] or ''}")
        if mark != ("," if delimiter == ";" else "."):
            raise ValueError(
                f"{column}: the separator in {text!r} could mark thousands or decimals; if it marks thousands, write "
                f"{digits}"
            )
    if _STAMP.fullmatch(number) is None:
        raise ValueError(f"{column}: {printable(text[:32])!r} is not {STAMP_COLUMNS[column]}")
    return Decimal(number.replace(",", "."))


def on_the_wire(stamp_ns: Exact, error_ns: float | None) -> dict[str, float]:
    """Convert an exact timestamp to the fields of an `Arrival`.

    If a float would lose the fraction, the timestamp is rounded, and `time_error_ns` absorbs the difference.
    """
    whole = round(stamp_ns)
    if abs(whole) < FRACTIONS_BELOW_NS:
        return {"arrival_ns": whole if whole == stamp_ns else float(stamp_ns)}
    return {"arrival_ns": whole, "time_error_ns": (error_ns or 0.0) + float(whole - stamp_ns)}


@dataclass(frozen=True, slots=True)
class Counter:
    """The unit and wrap-around period of a table's timestamps.

    Attributes:
        period: the value at which the counter wraps, in the column's unit, or None if it never does.
    """

    column: str
    unit_ns: Exact
    period: Decimal | None

    @classmethod
    def of(cls, column: str, tick_rate_hz: float | None, period: str | None, per_metre: float = 1) -> Self:
        """Build the counter for a column from the options `--tick-rate` and `--counter-period`.

        Raises:
            CaptureError: an option is missing, is not valid, or does not suit the column.
        """
        kind, _, unit = column.partition("_")
        if kind == "difference" and period is not None:
            raise CaptureError(
                Message(
                    option.COUNTER_PERIOD,
                    f" applies only to timestamps, but the table has time differences ({column}): omit the option",
                )
            )
        if unit != "ticks":
            if tick_rate_hz is not None:
                raise CaptureError(
                    Message(
                        option.TICK_RATE,
                        " applies only to the columns arrival_ticks and difference_ticks, but the table has "
                        f"{column}: omit the option",
                    )
                )
            unit_ns: Exact = _METRE_NS / Decimal(per_metre) if unit == "m" else _UNITS_NS[unit]
        elif tick_rate_hz is not None and 1 <= tick_rate_hz <= NANOSECONDS**2:
            unit_ns = NANOSECONDS / Decimal(str(tick_rate_hz))
        else:
            raise CaptureError(
                Message(
                    f"the column {column} needs the counter's rate: give it, as in ",
                    option.TICK_RATE.set_to(12e6, "12M"),
                )
            )
        return cls(column, unit_ns, None if period is None else _period(period, column, unit_ns))


def _period(text: str, column: str, unit_ns: Exact) -> Decimal:
    match = _PERIOD.fullmatch(text.strip())
    number, unit = (Decimal(match[1]), match[2]) if match else (Decimal(0), "")
    if not number or (unit.startswith("bit") and (number % 1 or number > _WIDEST_COUNTER_BITS)):
        raise CaptureError(
            Message(option.COUNTER_PERIOD, f": {text!r} is not a period such as 40bit, 1000000ticks or 1s")
        )
    if unit in _UNITS_NS:
        return number * _UNITS_NS[unit] / unit_ns
    if column == "arrival_s" and unit.startswith("bit"):
        raise CaptureError(
            Message(
                option.COUNTER_PERIOD,
                f" {text} would be 2^{number} seconds, because the table has arrival_s: give a duration, such as "
                "17.207401025641s for 40 bits at 63.8976 GHz",
            )
        )
    if unit == "ticks" and column != "arrival_ticks":
        raise CaptureError(
            Message(
                option.COUNTER_PERIOD, f" {text} counts ticks, but the table has {column}: give a duration, such as 1s"
            )
        )
    return number if unit == "ticks" else 2**number


class Unwrapper:
    """Unwraps the timestamps of overflowing counters. Transmissions must be passed in chronological order.

    Each receiver's counter is tracked as an offset from a common time, so a receiver may be silent for many periods as
    long as others report. If all are silent for over a period, that goes unnoticed, but shifts all timestamps equally.

    Args:
        ids: the ids of all receivers. The first of them that detects the first transmission defines the common time.
            Two tables that start in the same period of that counter therefore get the same times.
    """

    def __init__(self, period: Decimal, ids: Sequence[str]) -> None:
        self._period, self._ids = period, ids
        self._time: Exact | None = None
        self._offsets: dict[str, Exact] = {}

    def unwrap(self, ids: Sequence[str], stamps: Sequence[Exact]) -> list[Exact]:
        """Return the unwrapped timestamps of the next transmission. `ids` names the receiver of each one."""
        if not ids:
            return []
        if self._time is None:
            self._time = stamps[ids.index(min(ids, key=self._ids.index))]
        else:
            ahead = self._time + (Decimal("0.5") - _BACKWARDS) * self._period
            times = [
                stamp - self._offsets[name] for name, stamp in zip(ids, stamps, strict=True) if name in self._offsets
            ]
            self._time = median_low(self._nearest(time, ahead) for time in times or stamps)
        unwrapped = [
            self._nearest(stamp, self._time + self._offsets.get(name, 0))
            for name, stamp in zip(ids, stamps, strict=True)
        ]
        for receiver_id, stamp in zip(ids, unwrapped, strict=True):
            offset = self._offsets.get(receiver_id, stamp - self._time)
            self._offsets[receiver_id] = offset + _FOLLOWING * (stamp - self._time - offset)
        return unwrapped

    def _nearest(self, stamp: Exact, expected: Exact) -> Exact:
        return stamp + round((expected - stamp) / self._period) * self._period
