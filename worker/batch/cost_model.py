"""Predict how long a lane computes a batch: a fixed cost, plus a cost per job.

The line is fitted to the last runs, as the executor has timed them. Medians keep one stall or one costly job from
moving it, and whatever else misleads it is soon forgotten. This module does no I/O, and reads no clock.
"""

from collections import deque
from collections.abc import Iterable
from itertools import islice
from operator import attrgetter
from statistics import median_low
from typing import Final, NamedTuple

_MEMORY_S: Final = 10.0
_FEWEST_RUNS, _MOST_RUNS = 3, 16
"""The fixed cost is told from the cost per job by the runs of the last `_MEMORY_S` seconds, within these limits."""
_LATEST: Final = 5
"""Runs that set the speed. It follows a change after three runs."""
_FIRST_EACH_S: Final = 0.0075
"""Cost per job that is assumed until it is measured. It is about that of the built-in model."""
TELLING_RATIO: Final = 2
"""Two runs tell the costs apart if one has this multiple of the other's jobs. Jitter would hide less."""
_STALL_RATIO: Final = 1.5
"""A run that takes this multiple of a larger run's time has stalled, and says nothing about the fixed cost."""
_MOST_FIXED_JOBS: Final = 1000.0
"""Limit on the fixed cost in jobs, for runs whose time does not grow with their size at all."""
_SECONDS: Final = attrgetter("seconds")


class RunCost(NamedTuple):
    """What it took to compute jobs together. That excludes all waiting.

    Attributes:
        least_each_s: what is known to be a cost per job, such as that of the features.
    """

    jobs: int
    seconds: float
    least_each_s: float = 0.0


class _Line(NamedTuple):
    """The cost per job, and the fixed cost as the number of jobs that cost as much."""

    each_s: float
    fixed_jobs: float


class CostModel:
    """The measured speed of one lane."""

    def __init__(self) -> None:
        self._runs: deque[RunCost] = deque()  # Newest first.
        self._has_forgotten = False
        self._measured_fixed_jobs: float | None = None
        self._fitted: _Line | None = _Line(_FIRST_EACH_S, 1.0)

    def observe(self, run: RunCost) -> None:
        """Record a run."""
        runs, self._fitted = self._runs, None
        runs.appendleft(run)
        while len(runs) > _MOST_RUNS or (len(runs) > _FEWEST_RUNS and sum(map(_SECONDS, runs)) > _MEMORY_S):
            runs.pop()
            self._has_forgotten = True

    def seconds(self, jobs: int, batches: int = 1) -> float:
        """Return the time for so many jobs in so many batches."""
        each_s, fixed_jobs = self._fitted or self._fit()
        return each_s * (batches * fixed_jobs + jobs)

    def jobs_within(self, seconds: float) -> int:
        """Return the size of the largest batch that takes no longer."""
        each_s, fixed_jobs = self._fitted or self._fit()
        return int(round(seconds / each_s - fixed_jobs, 6))  # Rounded first, or three lone jobs might count as two.

    @property
    def mean_job_s(self) -> float:
        """Seconds per job in the latest runs, including the fixed cost, or 0 if there was none."""
        return median_low([run.seconds / run.jobs for run in islice(self._runs, _LATEST)] or [0.0])

    @property
    def is_guess(self) -> bool:
        """Whether only lone jobs have ever been timed, which cannot tell the costs apart."""
        return self._measured_fixed_jobs is None and all(run.jobs == 1 for run in self._runs)

    def is_monotonous(self, coming: Iterable[int]) -> bool:
        """Return whether the last runs, and batches of the coming sizes, are too alike to tell the costs apart."""
        sizes = [*coming, *(run.jobs for run in self._runs)]
        return self._has_forgotten and max(sizes) < TELLING_RATIO * min(sizes)

    def _fit(self) -> _Line:
        self._measure_fixed_jobs()
        latest, fixed_jobs = list(islice(self._runs, _LATEST)), self._measured_fixed_jobs
        if fixed_jobs is None:
            # The rest of a lone job's time counts as fixed cost. If that is wrong, one batch is too long. The opposite
            # error would give up calls that could have been answered.
            lone = min(self._runs)
            fixed_jobs = max(1.0, lone.seconds / _FIRST_EACH_S - 1) if lone.jobs == 1 else 1.0
        unexplained = [run.seconds / run.least_each_s - run.jobs for run in latest if run.least_each_s]
        fixed_jobs = max(0.0, min(fixed_jobs, median_low(unexplained or [fixed_jobs])))
        # Each job has a vote, because a large run shows the cost per job better.
        each_s = median_low(run.seconds / (fixed_jobs + run.jobs) for run in latest for _ in range(run.jobs))
        self._fitted = _Line(each_s, fixed_jobs)
        return self._fitted

    def _measure_fixed_jobs(self) -> None:
        """Draw a line through each pair of runs, as the Theil-Sen estimator does, and take the lower quartile.

        Unequal jobs and busy processors scatter the lines widely, and their median would often show a fixed cost.
        """
        largest = max(self._runs).jobs
        estimates = [
            _fixed_jobs(small, large)
            for small in self._runs
            if largest >= TELLING_RATIO * small.jobs
            for large in self._runs
            if large.jobs >= TELLING_RATIO * small.jobs and small.seconds <= _STALL_RATIO * large.seconds
        ]
        if estimates:
            self._measured_fixed_jobs = min(sorted(estimates)[len(estimates) // 4], _MOST_FIXED_JOBS)


def _fixed_jobs(small: RunCost, large: RunCost) -> float:
    """Return the intercept of the line through two runs, divided by its slope."""
    each_s = (large.seconds - small.seconds) / (large.jobs - small.jobs)
    return small.seconds / each_s - small.jobs if each_s > 0 else _MOST_FIXED_JOBS
