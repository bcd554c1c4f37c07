"""The model of a calibrated receiver clock: offset, drift and wander. See docs/methods.md, "Clocks"."""

import math
from bisect import bisect_right
from dataclasses import dataclass, replace
from typing import Final, Self

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.curves import Curve
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS, format_datetime_ns

MOST_ERROR_NS: Final = 2.0**63
"""The largest accepted clock error: 292 years, the range of a 64-bit nanosecond timestamp."""
_MOST_PPM: Final = 500_000.0
"""The largest accepted drift or frequency error. No oscillator is 50 % off, and at -100 % a clock would stop."""
_ADVICE: Final = (
    "calibrate again with references that are nearer in time, or extend the validity with `heimdall calibrate "
    "--max-age`"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Clock:
    """A calibrated receiver clock. At the true time t, it reads t + offset + drift·(t - epoch) + wander(t).

    Attributes:
        from_ns: the start of the period in which the calibration is valid, in true time.
        until_ns: the end of that period.
        frequency_ppm: the tuning error, positive if the receiver tunes too high, or None if it was not measured.
        scatter_ns: the standard deviation of a time of arrival, for jobs that specify none.
        curve: the wander and the uncertainty over time. If None, the linear model is taken as exact.

    Raises:
        CaptureError: the values are implausible or inconsistent.
    """

    offset_ns: float
    drift_ppm: float
    epoch_ns: int
    from_ns: int
    until_ns: int
    frequency_ppm: float | None = None
    scatter_ns: float = 0.0
    curve: Curve | None = None

    def __post_init__(self) -> None:
        for error_ns in (self.offset_ns, max(self.curve.wander_ns, key=abs) if self.curve else 0):
            if not abs(error_ns) < MOST_ERROR_NS:
                raise CaptureError(
                    f"a clock offset of {error_ns:g} ns is implausibly large; the limit is {MOST_ERROR_NS:.1e} ns"
                )
        for ppm in (self.drift_ppm, self.frequency_ppm or 0):
            if not abs(ppm) < _MOST_PPM:
                raise CaptureError(
                    f"a clock drift of {ppm:g} ppm is implausibly large; the limit is {_MOST_PPM:,.0f} ppm"
                )
        if self.curve and self.curve.times_s[-1] < math.floor((self.until_ns - self.from_ns) / NANOSECONDS):
            raise CaptureError(
                "the column clock_times_s ends before clock_until: repeat `heimdall calibrate --max-age` with a "
                "greater value"
            )

    def error_ns(self, stamp_ns: float) -> float:
        """Return the clock's error (timestamp minus true time) at a timestamp."""
        return self.at(stamp_ns)[0]

    def knots_ns(self, start_ns: int, duration_ns: int) -> list[float]:
        """Return the breakpoints of the wander curve within a time span, as offsets from the span's start."""
        if self.curve is None:
            return []
        drift, times_s = self.drift_ppm * 1e-6, self.curve.times_s
        first_ns = self.from_ns - start_ns + self.offset_ns + drift * (self.from_ns - self.epoch_ns)
        per_s = NANOSECONDS * (1 + drift)
        begin, end = (bisect_right(times_s, (at - first_ns) / per_s) for at in (0, duration_ns))
        return [first_ns + time_s * per_s for time_s in times_s[begin:end]]

    def at(self, stamp_ns: float) -> tuple[float, float]:
        """Return the clock's error (timestamp minus true time) and its standard deviation at a timestamp.

        The standard deviation is not finite in a long gap between reference transmissions.
        """
        drift = self.drift_ppm * 1e-6
        line_ns = (self.offset_ns + drift * (stamp_ns - self.epoch_ns)) / (1 + drift)
        if self.curve is None:
            return line_ns, 0.0
        wander_ns, sigma_ns = self.curve.at((stamp_ns - self.from_ns - line_ns) / NANOSECONDS)
        return line_ns + wander_ns / (1 + drift), sigma_ns

    def stated(self, receiver: Receiver, stamp_ns: float) -> dict[str, float]:
        """Return a receiver's `time_error_ns` and `time_sigma_ns` with this clock's error and uncertainty added.

        Raises:
            CaptureError: the calibration does not hold at that time.
        """
        if self.until_ns < self.from_ns:
            raise CaptureError(f"{receiver.id} has no calibration: calibrate with references that it can detect")
        error_ns, sigma_ns = self.at(stamp_ns)
        true_ns, whose = round(stamp_ns) - round(error_ns), f"the calibration of {receiver.id}"
        if (beyond_ns := max(self.from_ns - true_ns, true_ns - self.until_ns)) > 0:
            first, last = (format_datetime_ns(time_ns)[:19] for time_ns in (self.from_ns, self.until_ns))
            raise CaptureError(
                f"{whose} is valid from {first} to {last} UTC, and this signal is {beyond_ns / NANOSECONDS:,.1f} s "
                f"outside that period: {_ADVICE}"
            )
        if not math.isfinite(sigma_ns):
            when = format_datetime_ns(true_ns)[:19]
            raise CaptureError(f"{whose} has a long gap between references at {when} UTC: {_ADVICE}")
        stated = {"time_error_ns": (receiver.time_error_ns or 0.0) + error_ns}
        if self.curve:
            arrival_sigma_ns = self.scatter_ns if receiver.time_sigma_ns is None else receiver.time_sigma_ns
            stated["time_sigma_ns"] = math.hypot(arrival_sigma_ns, sigma_ns)
        return stated

    def stopped(self, stamp_ns: float) -> Self:
        """Return a copy of this clock model whose error stays constant at its value at the given timestamp.

        Use the copy for samples that have already been compensated for clock drift.
        """
        curve = self.curve and replace(self.curve, wander_ns=(0.0,) * len(self.curve.times_s))
        return replace(self, offset_ns=self.error_ns(stamp_ns), drift_ppm=0.0, curve=curve)


UNCALIBRATED: Final = Clock(offset_ns=0.0, drift_ppm=0.0, epoch_ns=0, from_ns=NANOSECONDS, until_ns=0)
"""A placeholder clock calibration for an uncalibrated receiver. It is not valid at any time.

Such a receiver must stay in the receiver table, because the table's rows may correspond to the channels of a recording.
"""
