"""Limit how many unanswered jobs a client sends again.

A repeat rescues a job whose reply was lost, or whose worker has frozen. Under overload it only adds to the load. The
two cases differ in what follows: overloaded workers answer every job in the end, but too late.
"""

import math
from typing import Final

_CAPACITY: Final = 128.0
"""Repeats that may be made at once. A frozen worker holds at most so many jobs, with the default prefetch count."""
_LATE_REPLY: Final = 8.0
"""Repeats that a late reply takes from the budget, so that 16 of them use it up."""
_PER_ANSWER: Final = 0.1
_PER_SECOND: Final = 1.0
"""What the budget regains with each answer in time, and with each second."""
_CALM_S: Final = 4.0
"""So long after the last late reply, the overload is over, and the budget is full again.

A worker that thaws also sends late replies, and the next one that freezes must not have to pay for them.
"""


class RetryBudget:
    """A token bucket. All times are seconds on one monotonic clock."""

    def __init__(self, now: float) -> None:
        self._tokens, self._at = _CAPACITY, now
        self._full_at = math.inf
        """When the overload is over, or infinity if there is none."""

    def take(self, now: float) -> bool:
        """Return whether a job may be sent again. If so, that repeat is counted."""
        self._add(0.0, now)
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def is_overloaded(self, now: float) -> bool:
        """Return whether replies have lately come too late. Repeats alone, as without any worker, do not show that."""
        return now < self._full_at < math.inf

    def note_reply(self, now: float, *, is_late: bool) -> None:
        """Count a reply. It is late if its call has timed out, or has been answered already."""
        self._add(-_LATE_REPLY if is_late else _PER_ANSWER, now)
        if is_late:
            self._full_at = now + _CALM_S

    def _add(self, tokens: float, now: float) -> None:
        if now >= self._full_at:
            self._tokens, self._full_at = _CAPACITY, math.inf
        # The budget may fall a little below zero, so that it does not allow a repeat between two late replies.
        saved = min(_CAPACITY, self._tokens + _PER_SECOND * (now - self._at))
        self._tokens, self._at = max(-_LATE_REPLY, min(_CAPACITY, saved + tokens)), now
