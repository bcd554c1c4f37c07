"""Estimate from recent batches how long a lane needs for a batch: a fixed cost, plus a cost per job.

Two measurements give that line: the time of a lone job, and the mean time and size of recent batches. This module does
no I/O, and reads no clock.
"""

import math
from typing import Final

_SMOOTHING: Final = 0.25
"""Weight of the latest batch in the means. Batches that overlap often end together, so one alone misleads."""
_FIRST_GUESS_S: Final = 0.015
"""Time of a lone job that is assumed until a batch has ended. It is about that of the built-in model."""
_TELLING_SIZE: Final = 1.5
"""Batches whose mean size is below this are too much like a lone job to tell the two costs apart."""
_OUTLIER_RATIO: Final = 1.5
"""A lone job that takes this multiple of the estimate is beyond ordinary jitter, and counts only if the next one does.

The estimate sets the length of urgent batches, so a single stall would delay later callers by several times its length.
"""


class Pace:
    """The measured speed of one lane.

    Attributes:
        fixed_s, each_s: a batch of n jobs occupies the lane for `fixed_s + n * each_s` seconds.
        mean_job_s: seconds per job in recent batches, or 0 if there was none.
        ended_at: when the last measured batch ended.
    """

    def __init__(self) -> None:
        self.fixed_s = self.each_s = _FIRST_GUESS_S / 2
        self.mean_job_s = 0.0
        self.ended_at = -math.inf
        self._lone_s = 0.0
        self._outlier_s: float | None = None
        self._seconds = self._jobs = self._batches = 0.0

    @property
    def lone_s(self) -> float:
        """Seconds that one job takes on an idle lane. That includes the waits which other batches would overlap."""
        return max(self._lone_s, self.fixed_s + self.each_s)

    @property
    def is_in_doubt(self) -> bool:
        """Whether the last lone job was an outlier, so that another one must tell a stall from a slower model."""
        return self._outlier_s is not None

    def observe(self, jobs: int, started: float, now: float, *, was_alone: bool) -> None:
        """Record a batch that has computed so many jobs."""
        self._seconds += now - max(started, self.ended_at) - _SMOOTHING * self._seconds
        self._jobs += jobs - _SMOOTHING * self._jobs
        self._batches += 1 - _SMOOTHING * self._batches
        self.ended_at = now
        if was_alone:
            self._observe_lone(now - started)
        if self._seconds > 0:
            self._fit(self._jobs / self._batches, self._seconds / self._batches)

    def _observe_lone(self, seconds: float) -> None:
        usual_s = self._lone_s or seconds
        if seconds <= _OUTLIER_RATIO * usual_s:  # Measured rarely under load, so it is smoothed less than the means.
            self._lone_s, self._outlier_s = (seconds + usual_s) / 2, None
        elif self._outlier_s is None:
            self._outlier_s = seconds
        else:
            self._lone_s, self._outlier_s = min(seconds, self._outlier_s), None

    def _fit(self, size: float, batch_s: float) -> None:
        self.mean_job_s = batch_s / size
        if size >= _TELLING_SIZE:
            self.each_s = min(max(0.0, (batch_s - self._lone_s) / (size - 1)), self.mean_job_s)
        else:
            # A rise counts as fixed cost. If that is wrong, the next burst shows it. The opposite error would keep the
            # batches small, and give up calls that could have been answered.
            self.each_s = min(self.each_s, self.mean_job_s)
        self.fixed_s = batch_s - size * self.each_s
