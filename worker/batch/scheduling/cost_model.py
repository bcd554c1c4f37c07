"""Predict how long a lane computes a batch: a fixed cost, plus a cost per job.

The line is fitted to the last runs, as the executor has timed them. Medians keep one stall or one costly job from
moving it, and whatever else misleads it is soon forgotten. This module does no I/O, and reads no clock.
"""

import math
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from statistics import median_low
from typing import Final, NamedTuple

_MEMORY_S: Final = 10.0
_FEWEST_RUNS, _MOST_RUNS = 3, 16
"""The fixed cost is told from the cost per job by the runs of the last `_MEMORY_S` seconds, within these limits."""
_LATEST: Final = 5
"""Runs that set the speed. It follows a change after three runs."""
_FIRST_EACH_S: Final = 0.0075
"""Cost per job that is assumed until it is measured. It is about that of the built-in model."""
DISTINCT_SIZE_RATIO: Final = 2
"""Two runs tell the costs apart if one has this multiple of the other's jobs. Jitter would hide less."""
_STALL_RATIO: Final = 1.5
"""A run that takes this multiple of a larger run's time has stalled, and says nothing about the fixed cost."""
_MOST_FIXED_JOBS: Final = 1000.0
"""Limit on the fixed cost in jobs, for runs whose time does not grow with their size at all."""


class RunCost(NamedTuple):
    """What it took to compute jobs together. That excludes all waiting.

    Attributes:
        least_each_s: what is known to be a cost per job, such as that of the features.
    """

    jobs: int
    seconds: float
    least_each_s: float = 0.0


class CostModel:
    """The measured speed of one lane. The fixed cost is kept as the number of jobs that cost as much."""

    def __init__(self) -> None:
        self._runs: deque[RunCost] = deque()  # Newest first.
        self._has_forgotten = False
        self._each_s, self._fixed_jobs = _FIRST_EACH_S, 1.0
        self._measured_fixed_jobs: float | None = None

    def observe(self, run: RunCost) -> None:
        """Record a run, and fit the line again."""
        runs = self._runs
        runs.appendleft(run)
        while len(runs) > _MOST_RUNS or (len(runs) > _FEWEST_RUNS and sum([each.seconds for each in runs]) > _MEMORY_S):
            runs.pop()
            self._has_forgotten = True
        if estimates := _fixed_jobs_by_pair(runs):
            # Unequal jobs and busy processors scatter the lines widely, so their median would often show a fixed cost.
            self._measured_fixed_jobs = sorted(estimates)[len(estimates) // 4]
        fixed_jobs = self._measured_fixed_jobs
        if fixed_jobs is None:
            # The rest of a lone job's time counts as fixed cost. If that is wrong, one batch is too long. The opposite
            # error would give up calls that could have been answered.
            fixed_jobs = max(1.0, min(runs).seconds / _FIRST_EACH_S - 1) if min(runs).jobs == 1 else 1.0
        latest = list(islice(runs, _LATEST))
        unexplained = [each.seconds / each.least_each_s - each.jobs for each in latest if each.least_each_s]
        self._fixed_jobs = fixed_jobs = max(0.0, min(fixed_jobs, median_low(unexplained or [fixed_jobs])))
        # Each job has a vote, because a large run shows the cost per job better.
        self._each_s = median_low(each.seconds / (fixed_jobs + each.jobs) for each in latest for _ in range(each.jobs))

    def seconds(self, jobs: int, batches: int = 1) -> float:
        """Return the time for so many jobs in so many batches."""
        return self._each_s * (batches * self._fixed_jobs + jobs)

    def jobs_within(self, seconds: float) -> int:
        """Return the size of the largest batch that takes no longer."""
        return int(round(seconds / self._each_s - self._fixed_jobs, 6))  # Or three lone jobs might count as two.

    def jobs_keeping(self, share: float, of_jobs: int) -> int:
        """Return the size of the smallest batch that keeps this share of the throughput of a batch of `of_jobs`."""
        efficiency = share * of_jobs / (self._fixed_jobs + of_jobs)
        return math.ceil(self._fixed_jobs * efficiency / (1 - efficiency))

    @property
    def fixed_s(self) -> float:
        """The time that a batch takes whatever its size."""
        return self._each_s * self._fixed_jobs

    @property
    def is_guess(self) -> bool:
        """Whether only lone jobs have ever been timed, which cannot tell the costs apart."""
        return self._measured_fixed_jobs is None and all(run.jobs == 1 for run in self._runs)

    def lacks_varied_sizes(self, coming: Iterable[int]) -> bool:
        """Return whether the last runs, and batches of the coming sizes, are too alike to tell the costs apart."""
        sizes = [*coming, *(run.jobs for run in self._runs)]
        return self._has_forgotten and max(sizes) < DISTINCT_SIZE_RATIO * min(sizes)


def _fixed_jobs_by_pair(runs: Sequence[RunCost]) -> list[float]:
    """Draw a line through each pair of runs, as the Theil-Sen estimator does. Return its intercept over its slope."""
    largest, estimates = max(runs).jobs, []
    for small in (run for run in runs if DISTINCT_SIZE_RATIO * run.jobs <= largest):
        for large in runs:
            if large.jobs >= DISTINCT_SIZE_RATIO * small.jobs and small.seconds <= _STALL_RATIO * large.seconds:
                each_s = (large.seconds - small.seconds) / (large.jobs - small.jobs)
                estimates.append(small.seconds / max(each_s, small.seconds / _MOST_FIXED_JOBS) - small.jobs)
    return estimates
