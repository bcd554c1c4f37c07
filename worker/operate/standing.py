"""Decide whether a worker should stand aside, because it is much slower than the others of its queue.

RabbitMQ deals jobs in turn, so a slow worker would spoil its full share of the calls. The comparison is with the other
workers, and not with a limit. So a worker never stands aside if it is the only one, or if all are behind.

This module does no I/O, and reads no clock.
"""

import math
from collections import deque
from collections.abc import Sequence
from statistics import median_low
from typing import Final

_FACTOR: Final = 2.0
_MARGIN_S: Final = 0.1
"""A worker is slow if its jobs take `_FACTOR` times as long as the others', plus this. Less would hardly be noticed."""
_STRIKES: Final = 3
"""Slow measurements in a row after which a worker stands aside. One large job or one burst spans two at most."""
_FIRST_PAUSE_S: Final = 20.0
_LONGEST_PAUSE_S: Final = 60.0
"""A worker that stands aside gets no jobs that could show its recovery, so it tries its share again after a pause.

A failed try spoils about two seconds of its jobs. The pause doubles each time, which keeps that below 5 % of the calls.
"""
_PROBATION_S: Final = 10.0
"""So long after its return, one slow measurement is enough for a worker to stand aside again."""
_HISTORY_S: Final = 30.0
"""Period over which a worker's delay counts as its usual one. Under overload, refilling takes about a third of it."""


class Standing:
    """One worker's standing among the others.

    Attributes:
        others_s: the others' median delay when this worker was last found slow.
    """

    def __init__(self) -> None:
        self.is_aside = False
        self.others_s = 0.0
        self._delay_s = 0.0
        self._history: deque[tuple[float, float]] = deque()
        self._strikes = 0
        self._is_unproven = False
        self._pause_s = _FIRST_PAUSE_S
        self._slow_at = self._returned_at = -math.inf

    def to_report(self, latest_s: float) -> float:
        """Return the delay with which the other workers should compare theirs.

        A worker finishes its jobs before it changes its priority, and is then quick for a moment even under overload.
        If it reported that, equal workers would stand aside in turn.
        """
        return max(latest_s, median_low([delay_s for _, delay_s in self._history] or [0.0]))

    def is_slow(self, now: float) -> bool:
        """Return whether the worker stands aside, or tries its share again and has not shown its recovery yet."""
        return self.is_aside or (self._is_unproven and now < self._returned_at + _PROBATION_S)

    def observe(self, now: float, delay_s: float | None, others_s: Sequence[float]) -> None:
        """Update the standing.

        Args:
            delay_s: the median time that this worker's jobs took since the last call, or None if it had none.
            others_s: the latest such time of each other worker that takes jobs.
        """
        usual_s = median_low(others_s) if others_s else math.inf
        limit_s = _FACTOR * usual_s + _MARGIN_S
        while self._history and self._history[0][0] < now - _HISTORY_S:
            self._history.popleft()
        if delay_s is not None:
            self._history.append((now, delay_s))
            self._delay_s, self._is_unproven = delay_s, False
            is_slow = delay_s > limit_s
            self._strikes = self._strikes + 1 if is_slow else 0
            if is_slow:
                self._slow_at, self.others_s = now, usual_s
        if self.is_aside:
            # It also returns if the others have become just as slow, as they do when they cannot carry its share.
            if self._delay_s <= usual_s or now > self._slow_at + self._pause_s:
                self.is_aside, self._strikes, self._returned_at = False, 0, now
                self._is_unproven = self._delay_s > limit_s
            return
        is_relapse = now < self._returned_at + _PROBATION_S
        if self._strikes >= (1 if is_relapse else _STRIKES):
            self.is_aside = True
            self._pause_s = min(_LONGEST_PAUSE_S, 2 * self._pause_s) if is_relapse else _FIRST_PAUSE_S
