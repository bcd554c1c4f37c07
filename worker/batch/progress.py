"""Tell the scheduler how far a micro-batch has come, so that it can start later ones before this one ends."""

import time
from collections.abc import Sequence

from worker.batch.plan import JobGroup
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.scheduling.lanes import Batch
from worker.jobs.delivery import Delivery
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion


class Progress:
    """Passes on what the steps of one attempt have returned. No step knows the scheduler."""

    def __init__(self, batch: Batch[Delivery], rollout: Rollout[ModelVersion], max_batch_size: int) -> None:
        self._batch = batch
        self._rollout = rollout
        self._max_batch_size = max_batch_size
        self._parsing_s = 0.0
        self._timed: ModelVersion | None = None

    def planned(self, groups: Sequence[JobGroup], parsing_s: float) -> None:
        """Report the work ahead. `parsing_s` is the mean time that parsing a job took."""
        production = self._rollout.primary
        # Runs that share a processor slow each other, and two versions differ in speed. So only one of them is timed.
        has_production_work = any(_timed_jobs(group) for group in groups if group.version is production)
        self._timed = production if has_production_work else self._rollout.canary
        self._parsing_s = parsing_s
        self._batch.expect_jobs(sum(map(_timed_jobs, groups)))

    def has_features(self) -> None:
        """Report that the features stage is free for the next batch."""
        self._batch.free_features_stage()

    def ran(self, version: ModelVersion, costs: Sequence[RunCost]) -> list[RunCost]:
        """Report what a version's runs have cost. Return the costs that show the worker's speed, with their parsing."""
        if version is not self._timed or not self._batch.is_in_flight:  # A slow canary says nothing about other jobs.
            return []
        model, parsing_s = version.model, self._parsing_s
        each_s = parsing_s + model.session.full_batch_s / model.contract.limited(self._max_batch_size)
        runs = [RunCost(cost.jobs, cost.seconds + cost.jobs * parsing_s, cost.least_each_s + each_s) for cost in costs]
        for run in runs:
            self._batch.record_run(run, time.monotonic())
        return runs

    def computed(self, group: JobGroup) -> None:
        """Report that a group needs no more computation."""
        self._batch.finish_jobs(_timed_jobs(group))

    def give_way(self) -> None:
        """Report that only slow work is left, for which later batches should not wait."""
        self._batch.move_to_background()

    def expected_run_s(self, jobs: int) -> float:
        """Return how long a run of so many jobs may take if it is as fast as production, beside the lane's others."""
        warm_up_s = self._rollout.primary.model.session.full_batch_s * jobs / self._max_batch_size
        return max(warm_up_s, self._batch.lane.in_flight_s)


def _timed_jobs(group: JobGroup) -> int:
    """Return the number of jobs for which the scheduler must allow time. Cached ones need none; large ones give way."""
    return len(group.jobs) if group.runs and not group.large else 0
