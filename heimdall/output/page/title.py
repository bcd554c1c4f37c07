"""The title of a page: what was located, at which frequency, and when."""

from dataclasses import dataclass, field
from typing import Final

from heimdall.output.entries import Found
from heimdall.output.wording import format_frequency, format_period
from heimdall.wire.time import parse_datetime_ns

_COUNTED: Final = 10_000
"""More sources are not counted, which bounds memory."""
_FREQUENCY_DIGITS: Final = -2
"""A transmitter's middle is known to about 100 Hz."""


@dataclass(slots=True)
class Title:
    """Takes fixes as they come, and keeps only the ends of their frequencies and times."""

    _fixes: int = 0
    _receivers: int = 0
    _sources: set[str] = field(default_factory=set)
    _hertz: list[float] = field(default_factory=list)
    _times: list[str] = field(default_factory=list)

    def add(self, found: Found) -> None:
        """Add a fix."""
        fix, own = found.fix, found.fix.further_columns()
        self._fixes, self._receivers = self._fixes + 1, len(fix.receivers_used)
        if found.source is not None and len(self._sources) <= _COUNTED:
            self._sources.add(found.source)
        if fix.center_frequency_hz:
            middle = own.get("frequency_hz")
            one = round(middle, _FREQUENCY_DIGITS) if isinstance(middle, float) else fix.center_frequency_hz
            hertz = [*self._hertz, one]
            self._hertz = [min(hertz), max(hertz)]
        if fix.capture_time:
            times = sorted(
                [*self._times, fix.capture_time, str(own.get("last_heard") or fix.capture_time)], key=parse_datetime_ns
            )
            self._times = [times[0], times[-1]]

    def words(self, transmitters: int | None = None) -> str:
        """The title; `transmitters` is their number, if the page shows only the latest fix of each."""
        sources = len(self._sources)
        if not self._fixes:
            return "No position"
        if self._fixes == 1:
            what = "Fix" if self._hertz or self._times or not self._receivers else f"Fix by {self._receivers} receivers"
        elif count := transmitters or (sources if sources == self._fixes else None):
            what = f"{count:,} transmitter{'s' * (count > 1)}"
        else:
            what = f"{self._fixes:,} fixes" + (f" of {sources:,} transmitters" if 1 < sources <= _COUNTED else "")
        ends = list(dict.fromkeys(map(format_frequency, self._hertz)))
        band = f" from {ends[0]} to {ends[1]}" if ends[1:] else "".join(f" at {one}" for one in ends)
        return what + band + (f", {format_period(*self._times)}" if self._times else "")
