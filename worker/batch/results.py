"""Turn raw output rows into the JSON that is stored and sent: positions, ellipses and GeoJSON of a whole batch."""

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import numpy as np
import orjson

from schemas.time import format_datetime_ns, parse_datetime_ns
from worker.batch.job import STEPS, Job, Sample
from worker.batch.outcome import Outcome
from worker.batch.predictions import write_predictions
from worker.errors import InferenceFailed, JobError
from worker.geo.serialised import HOLE, elements, members
from worker.rollout.versions import ModelVersion

_NS_PER_MS: Final = 1_000_000
_MEASURED: Final = members({"inference_time_ms": HOLE, "timings_ms": dict.fromkeys((*STEPS, "total"), HOLE)})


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
    predictions: dict[Sample, bytes] = {}
    located = [sample for job in jobs if job.error is None for sample in job.samples if sample.fix is not None]
    for version, samples in _by_version(located).items():
        predictions |= zip(samples, write_predictions(version, samples, stale), strict=True)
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
        assert sample.job.version is not None
        groups.setdefault(sample.job.version, []).append(sample)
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
    for sample, fix, fault in zip(samples, fixes.each(), fixes.faults, strict=True):
        if fault is None:
            sample.fix = fix
        else:
            sample.error = InferenceFailed(fault)


def _result(job: Job, about: bytes, predictions: Mapping[Sample, bytes], timings: Sequence[bytes]) -> Outcome:
    """The result of a job with at least one prediction."""
    measured = _MEASURED % (timings[STEPS.index("inference")], *timings)
    assert job.recording is not None
    if not job.recording.batch:
        return Outcome(b"{%b,%b,%b}" % (about, predictions[job.samples[0]], measured), None)
    answers = b",".join(_answer(job, sample, predictions) for sample in job.samples)
    total_ms = float(timings[-1])
    per_second = len(job.samples) / max(total_ms / 1000, 1e-9)
    totals = members({"total_time_ms": total_ms, "samples_per_second": per_second})
    return Outcome(b'{%b,"predictions":[%b],%b,%b}' % (about, answers, totals, measured), None, batch=True)


def _answer(job: Job, sample: Sample, predictions: Mapping[Sample, bytes]) -> bytes:
    """The prediction or the error of one sample of a batch job."""
    if sample.error is not None:
        return orjson.dumps(sample.error.problem(job.job_id) | {"sample": sample.index})
    return b'{%b,"sample":%d}' % (predictions[sample], sample.index)


def _about(job: Job, timestamp: str, age_ms: float | None) -> bytes:
    """Members of a result that describe the job as a whole."""
    assert job.version is not None
    assert job.recording is not None
    fields = {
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
    return members(fields)


def _age_ms(job: Job, now_ns: int) -> float | None:
    captured = job.capture_time
    return (now_ns - parse_datetime_ns(captured)) / _NS_PER_MS if captured else None


def _timings(job: Job, now: float) -> list[bytes]:
    """Milliseconds that a job spent in every step, and in total since its delivery, with four decimals."""
    seconds = (*job.timings.seconds, now - job.received)
    return elements([round(1e7 * step_s) / 1e4 for step_s in seconds]).split(b",")
