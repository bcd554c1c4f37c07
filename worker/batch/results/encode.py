"""Turn raw output rows into the JSON that is stored and sent: positions, ellipses and GeoJSON of a whole batch."""

import time
from collections.abc import Iterable, Sequence

import orjson

from heimdall.job_errors import JobError
from heimdall.locating.fixes import LocatedSample, RawOutput, read_fixes
from heimdall.locating.results import LocatedJob, encode_result, fatal_error, result_members
from worker.batch.job import Job, Sample
from worker.batch.results.outcome import Outcome
from worker.rollout.versions import ModelVersion


def decode_rows(jobs: Sequence[Job]) -> None:
    """Read positions from the rows of raw output. A sample without a valid position gets an error."""
    computed = [sample for job in jobs for sample in job.samples if sample.row is not None and sample.error is None]
    for version, samples in _by_version(computed).items():
        _decode(version, samples)


def encode_results(jobs: Sequence[Job], *, stale_after_s: float) -> None:
    """Set the outcome of each job: its result, or the error that failed the whole job.

    Args:
        jobs: decoded jobs; each sample has a fix or an error.
        stale_after_s: age above which a result is flagged as stale, seconds.
    """
    started = time.perf_counter()
    located: dict[Job, LocatedJob] = {}
    for job in jobs:
        error = job.error or fatal_error(_results(job), job.headers)
        if error is not None:
            job.outcome = error_outcome(job, error)
        elif job.version is not None:
            located[job] = LocatedJob(job.spec, job.version.reference(), _results(job))
    results = result_members(list(located.values()), stale_after_s)
    geometry, now = time.perf_counter() - started, time.monotonic()
    for job, members in zip(located, results, strict=True):
        job.timings.geometry = geometry
        for sample, answer in zip(job.samples, members.get("predictions", [members]), strict=True):
            sample.flags = answer.get("flags", ())
        body = encode_result(members, job.timings.seconds, now - job.received)
        job.outcome = Outcome(body, None, batch="predictions" in members)


def error_outcome(job: Job, error: JobError, *, storable: bool = True) -> Outcome:
    """The outcome of a job that failed as a whole."""
    problem = error.problem(job.job_id) | {"session_id": job.session_id, "publisher": job.message.user_id}
    if job.input_digest:
        problem["input_digest"] = job.input_digest
    at_fault = [sample.index for sample in job.samples if sample.error is error]
    if at_fault and job.recording is not None and job.recording.batch:
        problem["sample"] = at_fault[0]
    return Outcome(
        orjson.dumps(problem), str(error.code), storable=storable and job.job_id is not None, reason=error.detail
    )


def _by_version(samples: Iterable[Sample]) -> dict[ModelVersion, list[Sample]]:
    groups: dict[ModelVersion, list[Sample]] = {}
    for sample in samples:
        version = sample.job.version
        assert version is not None
        groups.setdefault(version, []).append(sample)
    return groups


def _results(job: Job) -> list[LocatedSample | JobError]:
    return [found for sample in job.samples if (found := sample.error or sample.located)]


def _decode(version: ModelVersion, samples: Sequence[Sample]) -> None:
    outputs = [
        (sample.job.spec, RawOutput(sample.seats, sample.row, sample.clipped, sample.cache_hit))
        for sample in samples
        if sample.seats is not None and sample.row is not None
    ]
    for sample, found in zip(samples, read_fixes(version.model, outputs), strict=True):
        if isinstance(found, JobError):
            sample.error = found
        else:
            sample.fix, sample.located, sample.flags = found.estimate, found, found.flags
