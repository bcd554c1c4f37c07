"""Compute answered jobs again on another model version, outside the pipeline and its cache. All calls block."""

from collections.abc import Sequence

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fixes import LocatedItem, RawOutput
from heimdall.inference.runs import Item, Run
from worker.batch.admission import AdmissionRules, AdmittedJob, readmit
from worker.batch.answers import ComputedJob, read_outputs
from worker.batch.plan import ComputeLimits, PlannedRun, plan
from worker.rollout.versions import ModelVersion


def _locate_together(
    jobs: Sequence[ComputedJob], version: ModelVersion, limits: ComputeLimits
) -> list[Sequence[LocatedItem | JobError]]:
    """Return each job's results on the given version. Raise `RuntimeError` if inference fails."""
    readmitted = [readmit(original.job, version, AdmissionRules(max_overlap=limits.max_overlap)) for original in jobs]
    admitted = [job for job in readmitted if isinstance(job, AdmittedJob)]
    outputs: dict[Item, RawOutput | Exception] = {}
    for group in plan(admitted, (), limits):
        outputs.update(group.oversized)
        for planned in group.runs:
            outputs.update(_compute(planned))
    computed = iter(read_outputs(admitted, outputs))
    return [
        next(computed).results if isinstance(job, AdmittedJob) else [job.error] * len(original.results)
        for original, job in zip(jobs, readmitted, strict=True)
    ]


def locate_each(
    jobs: Sequence[ComputedJob], version: ModelVersion, limits: ComputeLimits
) -> list[Sequence[LocatedItem | JobError]]:
    """Return each job's results on the given version.

    A failed batch is retried job by job, so that one bad job does not fail the rest.
    """
    try:
        return _locate_together(jobs, version, limits)
    except (RuntimeError, ValueError) as error:
        if len(jobs) == 1:
            return [[InferenceFailed(str(error))] * len(jobs[0].results)]
        return [results for job in jobs for results in locate_each([job], version, limits)]


def _compute(planned: PlannedRun) -> dict[Item, RawOutput | Exception]:
    run = Run.allocate(planned.version.model, planned.items)
    run.fill(range(len(run.items)))
    filled = run.without_errors()
    return {**run.errors, **dict(zip(filled.items, filled.compute() if filled.items else (), strict=True))}
