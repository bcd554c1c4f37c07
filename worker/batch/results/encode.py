"""Turn raw output rows into the JSON that is stored and sent: positions, ellipses and GeoJSON of a whole batch."""

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import numpy as np
import orjson

from heimdall.job_errors import InferenceFailed, JobError
from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from worker.batch.job import STEPS, Job, Sample
from worker.batch.results.outcome import Outcome
from worker.batch.results.predictions import Members, predict
from worker.rollout.versions import ModelVersion

_NS_PER_MS: Final = 1_000_000
_TIMINGS: Final = (*STEPS, "total")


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
    started, now_ns = time.perf_counter(), time.time_ns()
    timestamp = format_datetime_ns(now_ns)
    ages_ms = {job: _age_ms(job, now_ns) for job in jobs}
    stale = {job for job, age_ms in ages_ms.items() if age_ms is not None and age_ms > stale_after_s * 1000}
    predictions: dict[Sample, Members] = {}
    located = [sample for job in jobs if job.error is None for sample in job.samples if sample.fix is not None]
    for version, samples in _by_version(located).items():
        predictions |= predict(version, samples, stale)
    geometry, now = time.perf_counter() - started, time.monotonic()
    for job in jobs:
        job.timings.geometry = geometry
        error = job.error or _fatal(job)
        if error is not None:
            job.outcome = error_outcome(job, error)
        else:
            job.outcome = _result(job, _about(job, timestamp, ages_ms[job]), predictions, _timings(job, now))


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


def _fatal(job: Job) -> JobError | None:
    """The error that fails the whole job: all samples failed, or one did and the job does not continue on errors."""
    errors = [sample.error for sample in job.samples if sample.error is not None]
    if errors and (len(errors) == len(job.samples) or not job.headers.continue_on_error):
        return errors[0]
    return None


def _decode(version: ModelVersion, samples: Sequence[Sample]) -> None:
    rows = [sample.row for sample in samples if sample.row is not None]
    outputs = {name: np.array([row[name] for row in rows]) for name in version.model.contract.outputs}
    fixes = version.model.read(outputs, [s.seats.origin if s.seats else None for s in samples])
    for sample, fix, fault in zip(samples, fixes.items, fixes.faults, strict=True):
        if fault is None:
            sample.fix = fix
        else:
            sample.error = InferenceFailed(fault)


def _result(job: Job, about: Members, predictions: Mapping[Sample, Members], timings: dict[str, float]) -> Outcome:
    """The result of a job with at least one prediction."""
    assert job.recording is not None
    if job.recording.batch:
        located = {
            "predictions": [_answer(job, sample, predictions) for sample in job.samples],
            "total_time_ms": timings["total"],
            "samples_per_second": len(job.samples) / max(timings["total"] / 1000, 1e-9),
        }
    else:
        located = predictions[job.samples[0]]
    result = {**about, **located, "inference_time_ms": timings["inference"], "timings_ms": timings}
    return Outcome(orjson.dumps(result, option=orjson.OPT_SERIALIZE_NUMPY), None, batch=job.recording.batch)


def _answer(job: Job, sample: Sample, predictions: Mapping[Sample, Members]) -> Members:
    """The prediction or the error of one sample of a batch job."""
    answer = predictions[sample] if sample.error is None else sample.error.problem(job.job_id)
    return answer | {"sample": sample.index}


def _about(job: Job, timestamp: str, age_ms: float | None) -> Members:
    """Members of a result that describe the job as a whole."""
    assert job.version is not None
    assert job.recording is not None
    return {
        "job_id": job.job_id,
        "session_id": job.session_id,
        "capture_time": job.capture_time,
        "timestamp": timestamp,
        "age_ms": age_ms,
        "model": job.version.reference(),
        "model_version": job.version.record.version,
        "center_frequency_hz": job.recording.center_frequency_hz,
        "input_digest": job.input_digest,
        "publisher": job.message.user_id,
    }


def _age_ms(job: Job, now_ns: int) -> float | None:
    captured = job.capture_time
    return (now_ns - parse_datetime_ns(captured)) / _NS_PER_MS if captured else None


def _timings(job: Job, now: float) -> dict[str, float]:
    """Milliseconds that a job spent in every step, and in total since its delivery, with four decimals."""
    seconds = (*job.timings.seconds, now - job.received)
    return {step: round(1e7 * step_s) / 1e4 for step, step_s in zip(_TIMINGS, seconds, strict=True)}
