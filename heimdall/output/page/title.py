"""Build the HTML report's title, which says what was located, at which frequency, and when."""

from dataclasses import dataclass, field
from typing import Final

from heimdall.output.entries import Found
from heimdall.output.wording import format_frequency, format_period
from heimdall.wire.time import parse_datetime_ns

_COUNTED: Final = 10_000
"""Maximum number of distinct transmitters to count, which bounds memory."""
_FREQUENCY_DIGITS: Final = -2
"""The `ndigits` argument of `round` that rounds a measured frequency to 100 Hz, which is about its accuracy."""


@dataclass(slots=True)
class Title:
    """Accumulates the counts, frequency range and time range of fixes for a report's title."""

    _fixes: int = 0
    _receivers: int = 0
    _sources: set[str] = field(default_factory=set)
    _hertz: list[float] = field(default_factory=list)
    _times: list[str] = field(default_factory=list)

    def add(self, found: Found) -> None:
        """Add a fix."""
        fix, columns = found.fix, found.fix.further_columns()
        self._fixes, self._receivers = self._fixes + 1, len(fix.receivers_used)
        if found.source is not None and len(self._sources) <= _COUNTED:
            self._sources.add(found.source)
        if fix.center_frequency_hz:
            middle = columns.get("frequency_hz")
            frequency_hz = round(middle, _FREQUENCY_DIGITS) if isinstance(middle, float) else fix.center_frequency_hz
            hertz = [*self._hertz, frequency_hz]
            self._hertz = [min(hertz), max(hertz)]
        if fix.capture_time:
            times = sorted(
                [*self._times, fix.capture_time, str(columns.get("last_heard") or fix.capture_time)],
                key=parse_datetime_ns,
            )
            self._times = [times[0], times[-1]]

    def words(self, transmitters: int | None = None) -> str:
        """Return the title. Pass the number of `transmitters` if the report shows only the latest fix of each."""
        sources = len(self._sources)
        if not self._fixes:
            return "No position"
        if self._fixes == 1:
            what = "Fix" if self._hertz or self._times or not self._receivers else f"Fix by {self._receivers} receivers"
        elif count := transmitters or (sources if sources == self._fixes else None):
            what = f"{count:,} transmitter{'s' if count > 1 else ''}"
        else:
            what = f"{self._fixes:,} fixes" + (f" of {sources:,} transmitters" if 1 < sources <= _COUNTED else "")
        ends = list(dict.fromkeys(map(format_frequency, self._hertz)))
        band = f" from {ends[0]} to {ends[1]}" if len(ends) > 1 else "".join(f" at {end}" for end in ends)
        return what + band + (f", {format_period(*self._times)}" if self._times else "")
