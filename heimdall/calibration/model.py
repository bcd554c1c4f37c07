"""A receiver's calibrated clock: a straight line, and the curve of its wander. Pure. See docs/methods.md, "Clocks"."""

import math
from dataclasses import dataclass
from typing import Final

from heimdall.calibration.curves import Curve
from heimdall.errors import CaptureError
from heimdall.wire.time import NANOSECONDS

MOST_ERROR_NS: Final = 2.0**63
"""Of a clock: 292 years, the range of a stamp."""
_MOST_PPM: Final = 500_000.0
"""Of drift and mistuning. No oscillator is off by half, and at -1,000,000 ppm a clock would stand still."""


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

    def drift(self, stamp_ns: int, duration_s: float) -> float:
        """By what share the clock runs fast, on average over a time around a stamp."""
        half_ns = max(round(duration_s / 2 * NANOSECONDS), 1)
        gained_ns = self.error_ns(stamp_ns + half_ns) - self.error_ns(stamp_ns - half_ns)
        return gained_ns / (2 * half_ns - gained_ns)

    def at(self, stamp_ns: float) -> tuple[float, float]:
        """Stamp minus true time, and its standard deviation, which is not finite in a long gap between references."""
        drift = self.drift_ppm * 1e-6
        line_ns = (self.offset_ns + drift * (stamp_ns - self.epoch_ns)) / (1 + drift)
        if self.curve is None:
            return line_ns, 0.0
        wander_ns, sigma_ns = self.curve.at((stamp_ns - self.from_ns - line_ns) / NANOSECONDS)
        return line_ns + wander_ns / (1 + drift), sigma_ns
