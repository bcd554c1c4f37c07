"""Runs for tests that compute samples without a worker."""

import sys
from collections.abc import Sequence

from worker.batch.compute.plan import Run, plan_runs, sound_runs
from worker.batch.job import Sample


def prepare_runs(samples: Sequence[Sample], max_batch_size: int) -> list[Run]:
    """Plan, allocate and fill runs, without samples that failed."""
    runs = plan_runs(samples, max_batch_size, sys.maxsize)
    for run in runs:
        run.allocate()
        run.fill(range(len(run.samples)))
    return sound_runs(runs)
