"""Reconstruct the times of transmissions by combining wrapping counters with a table's `time` column."""

from typing import Final

from heimdall.inference.parsing.dates import is_date

_LOGGED_WITHIN_NS: Final = 1_500_000_000
"""Largest expected error of the times in a table's `time` column.

The logging program may truncate times to whole seconds, and may log a row half a second late.
"""


class Timeline:
    """Assigns times to a table's transmissions, which must be passed in order.

    The counter is much finer than the logger's time, but cannot show a gap of a whole period. The counter therefore
    supplies the intervals, while the logger supplies the origin and any missed periods.

    Attributes:
        is_contradicted: whether the logger's times have turned out not to be seconds. They are then ignored.
    """

    def __init__(self, period_ns: int) -> None:
        self._period_ns = period_ns
        self._offset_ns: int | None = None
        self.is_contradicted = False

    def time_ns(self, stamp_ns: int, logged_ns: int | None) -> int | None:
        """Return the next transmission's time from its unwrapped timestamp, or None before the first logged time."""
        if self._offset_ns is None:
            self._offset_ns = None if logged_ns is None else logged_ns - stamp_ns
            return logged_ns
        if logged_ns is not None and not self.is_contradicted:
            self._offset_ns += self._unseen_ns(logged_ns - stamp_ns - self._offset_ns, is_dated=is_date(logged_ns))
        return stamp_ns + self._offset_ns

    def _unseen_ns(self, ahead_ns: int, *, is_dated: bool) -> int:
        """Return the time that was missed in unnoticed wraps of the counter.

        `ahead_ns` is the time in the table's `time` column minus the time according to the counter.
        """
        if ahead_ns <= _LOGGED_WITHIN_NS:
            return 0
        periods_ns = round(ahead_ns / self._period_ns) * self._period_ns
        if abs(ahead_ns - periods_ns) <= _LOGGED_WITHIN_NS:
            return periods_ns
        if is_dated:  # The counter has restarted or drifted.
            return ahead_ns
        self.is_contradicted = True
        return 0
