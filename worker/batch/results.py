"""Turn the model's raw outputs into each job's results: a fix or an error for each item."""

import time
from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fixes import LocatedItem, RawOutput, read_fixes
from heimdall.inference.parsing.recording import decode_capture
from worker.batch.job import Job
from worker.batch.plan import JobGroup
from worker.jobs.errors import explained, job_error

_LARGEST_COUNT: Final = 2.0**32
"""Largest plausible magnitude of an IQ value.

No ADC produces larger values, even unscaled. They occur when other data is mislabelled as floating point.
"""


def read_results(group: JobGroup) -> None:
    """Give each job of a group its `results`. Every item must have its output."""
    started = time.perf_counter()
    items = [item for job in group.jobs for item in job.items]
    raw = [(item.job, item.index, item.output) for item in items if isinstance(item.output, RawOutput)]
    fixes = iter(read_fixes(group.version.model, raw))
    elapsed_s = time.perf_counter() - started
    for job in group.jobs:
        job.times.geometry += elapsed_s
        results: list[LocatedItem | JobError] = [
            _error_of(item.output, job) if isinstance(item.output, Exception) else next(fixes) for item in job.items
        ]
        if job.spec.recording.cut:
            results = [explained(each, job.delivery) if isinstance(each, JobError) else each for each in results]
        job.results = results
        attempts = (results, job.canary_attempt.results) if job.canary_attempt else (results,)
        failed = [index for each in attempts for index, fix in enumerate(each) if isinstance(fix, InferenceFailed)]
        job.is_absurd = bool(failed) and _are_absurd(job, failed)


def _error_of(exception: Exception, job: Job) -> JobError:
    error = job_error(exception, job.delivery)
    # The traceback's frames refer to the job, which keeps the exception. That cycle would hold the batch in memory.
    exception.__traceback__ = exception.__cause__ = exception.__context__ = None
    return error


def _are_absurd(job: Job, indices: Sequence[int]) -> bool:
    captures = (decode_capture(job.spec.recording, index) for index in indices)
    return all(np.abs(capture.samples).max(initial=0.0) > _LARGEST_COUNT for capture in captures)
