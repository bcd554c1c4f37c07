"""Compute answered jobs again on another model version, outside the pipeline and its cache. All calls block."""

from collections.abc import Sequence

from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.fixes import Results
from heimdall.inference.runner import compute
from worker.batch.admission import readmit
from worker.batch.job import Job
from worker.batch.plan import ComputeLimits, plan
from worker.batch.results import read_results
from worker.rollout.versions import ModelVersion


def locate_each(jobs: Sequence[Job], version: ModelVersion, limits: ComputeLimits) -> list[Results]:
    """Return each job's verdicts on the given version.

    If the model's outputs cannot be read, the jobs are retried one by one, so that one bad job does not fail the rest.
    """
    try:
        return _locate_together(jobs, version, limits)
    except (RuntimeError, ValueError) as error:
        if len(jobs) == 1:
            return [[InferenceFailed(str(error))] * len(jobs[0].verdicts)]
        return [results for job in jobs for results in locate_each([job], version, limits)]


def _locate_together(jobs: Sequence[Job], version: ModelVersion, limits: ComputeLimits) -> list[Results]:
    attempts = [readmit(job, version, limits.max_overlap) for job in jobs]
    for group in plan([job for job in attempts if job.refusal is None], limits):
        for items in group.runs:
            compute(version.model, items)
        read_results(group)
    return [job.verdicts for job in attempts]
