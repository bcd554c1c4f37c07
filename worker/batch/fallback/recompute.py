"""Compute answered jobs again on another model version, outside the pipeline and its cache. All calls block."""

from collections.abc import Sequence

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fixes import LocatedItem
from heimdall.inference.runner import ItemOutputs, compute
from worker.batch.admission import AdmissionRules, AdmittedJob, readmit
from worker.batch.answers import ComputedJob, read_outputs
from worker.batch.plan import ComputeLimits, plan
from worker.rollout.versions import ModelVersion


def _locate_together(
    jobs: Sequence[ComputedJob], version: ModelVersion, limits: ComputeLimits
) -> list[Sequence[LocatedItem | JobError]]:
    """Return each job's results on the given version."""
    readmitted = [readmit(original.job, version, AdmissionRules(max_overlap=limits.max_overlap)) for original in jobs]
    admitted = [job for job in readmitted if isinstance(job, AdmittedJob)]
    outputs: ItemOutputs = {}
    for group in plan(admitted, (), limits):
        outputs.update(group.oversized)
        for planned in group.runs:
            outputs.update(compute(planned))
    computed = iter(read_outputs(admitted, outputs))
    return [
        next(computed).results if isinstance(job, AdmittedJob) else [job.error] * len(original.results)
        for original, job in zip(jobs, readmitted, strict=True)
    ]


def locate_each(
    jobs: Sequence[ComputedJob], version: ModelVersion, limits: ComputeLimits
) -> list[Sequence[LocatedItem | JobError]]:
    """Return each job's results on the given version.

    If the model's outputs cannot be read, the jobs are retried one by one, so that one bad job does not fail the rest.
    """
    try:
        return _locate_together(jobs, version, limits)
    except (RuntimeError, ValueError) as error:
        if len(jobs) == 1:
            return [[InferenceFailed(str(error))] * len(jobs[0].results)]
        return [results for job in jobs for results in locate_each([job], version, limits)]
