"""Decide how to start the next session after a lost one: the pause before it, and how many jobs it takes at once. Pure.

Losing a session raises the delivery count of every unacknowledged job, and the broker's delivery limit cannot tell the
job at fault from the others. After an end that a job may have caused, jobs are therefore taken one by one, so that only
the count of the job at fault rises.
"""

import math
from dataclasses import dataclass
from typing import Final

from worker.amqp.topology import DELIVERY_LIMIT

MAX_PAUSE_S: Final = 10.0
_FIRST_PAUSE_S: Final = 0.5
_UNDELIVERABLE_PAUSE_S: Final = 0.05
"""Short, so that the broker's delivery limit is reached within seconds. Until then, nothing else is delivered."""
_SHORT_LIVED_S: Final = 5.0
_MAX_DOUBLINGS: Final = 5


@dataclass(frozen=True, slots=True)
class SessionEnd:
    """How a session ended.

    Attributes:
        lasted_s: duration of the session, seconds.
        delivered: number of delivered messages.
        settled: number of acknowledged messages.
        refused: whether the broker closed a channel, for example because it refused a message.
        undeliverable: whether the broker failed during a delivery (code 541), because it could not convert a message.
    """

    lasted_s: float
    delivered: int = 0
    settled: int = 0
    refused: bool = False
    undeliverable: bool = False


class ReconnectPolicy:
    """Chooses how the next session starts.

    Args:
        prefetch_count: prefetch count of a normal session.
    """

    def __init__(self, prefetch_count: int) -> None:
        self._prefetch_count = prefetch_count
        self._undeliverable = 0
        """Number of consecutive sessions that ended with an undeliverable message, and settled none."""
        self._unproductive = 0
        """Number of sessions that a refusal ended, or that settled none of their jobs, since one that did."""
        self.one_by_one = 0
        """Number of jobs to settle one by one, before several are taken at once."""

    def after(self, end: SessionEnd) -> float:
        """Record how a session ended. Returns the pause before the next one, seconds, without jitter."""
        self._undeliverable = self._undeliverable + 1 if end.undeliverable and not end.settled else 0
        if end.undeliverable:
            # The message at fault was among those held, and these are delivered first.
            self.one_by_one = self._prefetch_count
            # More failures than this mean that the queue has a higher delivery limit than this worker declares, or
            # none.
            return _UNDELIVERABLE_PAUSE_S if self._undeliverable <= 2 * DELIVERY_LIMIT else MAX_PAUSE_S
        if end.refused or (end.delivered and not end.settled):
            self._unproductive += 1
            self.one_by_one = max(1, self.one_by_one - end.settled)
            return min(MAX_PAUSE_S, math.ldexp(_FIRST_PAUSE_S, min(self._unproductive, _MAX_DOUBLINGS)))
        if end.settled:
            self._unproductive = 0
            self.one_by_one = max(0, self.one_by_one - end.settled)
        return 2 * _FIRST_PAUSE_S if end.lasted_s < _SHORT_LIVED_S else 0.0
