"""A receiver's calibrated clock: a straight line, and the curve of its wander. Pure. See docs/methods.md, "Clocks"."""

import math
from bisect import bisect_right
from dataclasses import dataclass, replace
from typing import Final, Self

from heimdall.errors import CaptureError
from heimdall.receivers.curves import Curve
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS, format_datetime_ns

MOST_ERROR_NS: Final = 2.0**63
"""Of a clock: 292 years, the range of a stamp."""
_MOST_PPM: Final = 500_000.0
"""Of drift and mistuning. No oscillator is off by half, and at -1,000,000 ppm a clock would stand still."""
_ADVICE: Final = "calibrate with references that are nearer in time, or with a greater --max-age"


@dataclass(frozen=True, slots=True, kw_only=True)
class Clock:
    """A receiver's clock. Its stamp of the true time t is t + offset + drift·(t - epoch) + wander(t).

    Attributes:
        from_ns: the first true time for which this holds.
        until_ns: the last.
        frequency_ppm: by how much the receiver tunes too high; None if it was not measured.
        scatter_ns: standard deviation of an arrival, for a job that states none.
        curve: the wander, and how well the clock is known; None = it is straight and exact.

    Raises:
        CaptureError: no clock has these values.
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
                raise CaptureError(f"no clock is off by {error_ns:g} ns; the limit is {MOST_ERROR_NS:.1e}")
        for ppm in (self.drift_ppm, self.frequency_ppm or 0):
            if not abs(ppm) < _MOST_PPM:
                raise CaptureError(f"no oscillator is off by {ppm:g} ppm; the limit is {_MOST_PPM:,.0f}")
        if self.curve and self.curve.times_s[-1] < math.floor((self.until_ns - self.from_ns) / NANOSECONDS):
            raise CaptureError("clock_times_s ends before clock_until: calibrate again, with a greater --max-age")

    def error_ns(self, stamp_ns: float) -> float:
        """Stamp minus true time."""
        return self.at(stamp_ns)[0]

    def knots_ns(self, start_ns: int, duration_ns: int) -> list[float]:
        """The stamps within a span at which the wander bends, counted from its start."""
        if self.curve is None:
            return []
        drift, times_s = self.drift_ppm * 1e-6, self.curve.times_s
        first_ns = self.from_ns - start_ns + self.offset_ns + drift * (self.from_ns - self.epoch_ns)
        per_s = NANOSECONDS * (1 + drift)
        begin, end = (bisect_right(times_s, (at - first_ns) / per_s) for at in (0, duration_ns))
        return [first_ns + time_s * per_s for time_s in times_s[begin:end]]

    def at(self, stamp_ns: float) -> tuple[float, float]:
        """Stamp minus true time, and its standard deviation, which is not finite in a long gap between references."""
        drift = self.drift_ppm * 1e-6
        line_ns = (self.offset_ns + drift * (stamp_ns - self.epoch_ns)) / (1 + drift)
        if self.curve is None:
            return line_ns, 0.0
        wander_ns, sigma_ns = self.curve.at((stamp_ns - self.from_ns - line_ns) / NANOSECONDS)
        return line_ns + wander_ns / (1 + drift), sigma_ns

    def stated(self, receiver: Receiver, stamp_ns: float) -> dict[str, float]:
        """A receiver's `time_error_ns` with this clock's error, and its `time_sigma_ns` with the uncertainty.

        Raises:
            CaptureError: the calibration does not hold at that time.
        """
        if self.until_ns < self.from_ns:
            raise CaptureError(f"{receiver.id} has no calibration: calibrate with references that it hears")
        error_ns, sigma_ns = self.at(stamp_ns)
        true_ns, whose = round(stamp_ns) - round(error_ns), f"the calibration of {receiver.id}"
        if (beyond_ns := max(self.from_ns - true_ns, true_ns - self.until_ns)) > 0:
            first, last = (format_datetime_ns(one)[:19] for one in (self.from_ns, self.until_ns))
            raise CaptureError(
                f"{whose} holds from {first} to {last}, and this is {beyond_ns / NANOSECONDS:,.1f} s outside: {_ADVICE}"
            )
        if not math.isfinite(sigma_ns):
            when = format_datetime_ns(true_ns)[:19]
            raise CaptureError(f"{whose} has a long gap between references at {when}: {_ADVICE}")
        stated = {"time_error_ns": (receiver.time_error_ns or 0.0) + error_ns}
        if self.curve:
            own_ns = self.scatter_ns if receiver.time_sigma_ns is None else receiver.time_sigma_ns
            stated["time_sigma_ns"] = math.hypot(own_ns, sigma_ns)
        return stated

    def stopped(self, stamp_ns: float) -> Self:
        """The clock that keeps its error of this time: all that is left once the samples have been steadied."""
        curve = self.curve and replace(self.curve, wander_ns=(0.0,) * len(self.curve.times_s))
        return replace(self, offset_ns=self.error_ns(stamp_ns), drift_ppm=0.0, curve=curve)


UNCALIBRATED: Final = Clock(offset_ns=0.0, drift_ppm=0.0, epoch_ns=0, from_ns=NANOSECONDS, until_ns=0)
"""A clock that holds at no time. It keeps a receiver's row in a table whose rows stand for a file's channels."""
