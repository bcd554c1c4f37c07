"""The time of transmissions whose counters wrap, from the column `time` beside them. Pure."""

from typing import Final

from heimdall.stamps.dates import is_date

_LOGGED_WITHIN_NS: Final = 1_500_000_000
"""A logger's time may be cut to whole seconds, and late by half a second."""


class Timeline:
    """Follows the transmissions of a table in order.

    The counter is far finer than a logger's time, but does not show a pause of a whole period. So the counter gives the
    intervals, and the logger gives the origin and the periods that passed unseen.

    Attributes:
        is_contradicted: whether the logger's times are plain numbers that do not advance as seconds would. They are
            ignored from then on.
    """

    def __init__(self, period_ns: int) -> None:
        self._period_ns = period_ns
        self._offset_ns: int | None = None
        self.is_contradicted = False

    def time_ns(self, stamp_ns: int, logged_ns: int | None) -> int | None:
        """The time of the next transmission, given its unwrapped timestamp; None until a logger has stated any."""
        if self._offset_ns is None:
            self._offset_ns = None if logged_ns is None else logged_ns - stamp_ns
            return logged_ns
        if logged_ns is not None and not self.is_contradicted:
            self._offset_ns += self._unseen_ns(logged_ns - stamp_ns - self._offset_ns, is_dated=is_date(logged_ns))
        return stamp_ns + self._offset_ns

    def _unseen_ns(self, ahead_ns: int, *, is_dated: bool) -> int:
        """The time that the counter has missed, if the logger is so far ahead of it."""
        if ahead_ns <= _LOGGED_WITHIN_NS:
            return 0
        periods_ns = round(ahead_ns / self._period_ns) * self._period_ns
        if abs(ahead_ns - periods_ns) <= _LOGGED_WITHIN_NS:
            return periods_ns
        if is_dated:  # The counter has restarted or drifted.
            return ahead_ns
        self.is_contradicted = True
        return 0
