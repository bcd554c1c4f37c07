"""From raw outputs to answers: the fix of each sample, then the JSON that is stored and sent."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, Self

import numpy as np
import orjson

from heimdall.job_errors import InferenceFailed, JobError, JobIdConflict
from heimdall.jobs.digests import earlier_digests
from heimdall.jobs.recording import decode_capture
from heimdall.jobs.records import record
from heimdall.locating.fixes import JobIdentity, LocatedSample, RawOutput, read_fixes
from heimdall.locating.results import (
    LocatedJob,
    encode_result,
    fatal_error,
    problem_members,
    result_members,
    sample_at_fault,
)
from heimdall.locating.runs import Sample
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE
from worker.batch.admission import AdmittedJob, RefusedJob, job_error
from worker.jobs.delivery import Delivery
from worker.rollout.versions import ModelVersion

_LARGEST_COUNT: Final = 2.0**32
"""No converter gives larger samples, even unscaled. They are other data that was sent as floating point."""


@record
class ComputedJob:
    """A job with the fix or the error of each sample, and the error that fails it as a whole, if any.

    Attributes:
        absurd: whether a model failed on samples that no receiver can give. Such a job says nothing about a version.
    """

    job: AdmittedJob
    results: Sequence[LocatedSample | JobError]
    error: JobError | None
    absurd: bool = False

    @classmethod
    def of_refusal(cls, refused: RefusedJob) -> Self:
        """A job that a version has refused, with that error for each of its samples."""
        assert refused.parsed is not None, "a version has refused it"
        return cls(refused.parsed, [refused.error] * len(refused.parsed.spec.recording.ranges), refused.error)

    @property
    def fixes(self) -> int:
        """Number of samples that were located."""
        return sum([not isinstance(result, JobError) for result in self.results])

    @property
    def rescued(self) -> list[tuple[JobError, LocatedSample]]:
        """The canary's error and production's fix, for each sample that only production has located."""
        if self.job.canary_attempt is None or self.error is not None:
            return []
        pairs = zip(self.job.canary_attempt.results, self.results, strict=True)
        return [(error, fix) for error, fix in pairs if isinstance(error, JobError) and not isinstance(fix, JobError)]

    @property
    def model_failures(self) -> int:
        """Number of samples on which the model failed."""
        return sum([isinstance(result, InferenceFailed) for result in self.results])


@record
class Outcome:
    """The final result or error of a job.

    Attributes:
        body: JSON, as stored and sent.
        error: error code, or None for a result.
        detail, reason: of the error.
        fresh: whether it was computed now, not found in the store.
        storable: False for errors that must not replace a stored outcome, or have no job id.
        batch: whether it holds one prediction per sample of a batch job.
    """

    body: bytes
    error: str | None = None
    detail: str = ""
    reason: str | None = None
    fresh: bool = True
    storable: bool = True
    batch: bool = False

    @property
    def content_type(self) -> str:
        """Content type of the reply."""
        return PROBLEM_CONTENT_TYPE if self.error else JSON_CONTENT_TYPE


@record
class Answer:
    """A delivery with its outcome, ready to be settled.

    Attributes:
        version: the model version that the job was given to, if it got that far.
        computed, flags: what a fresh result was made from, and the flags of all its fixes; for the metrics.
        failed: what a fresh error was made from, if a version refused the job or found no fix.
    """

    delivery: Delivery
    identity: JobIdentity
    version: ModelVersion | None
    outcome: Outcome
    computed: ComputedJob | None = None
    flags: Sequence[str] = ()
    failed: ComputedJob | None = None


def read_outputs(jobs: Sequence[AdmittedJob], outputs: Mapping[Sample, RawOutput | Exception]) -> list[ComputedJob]:
    """Read the fixes of jobs whose samples all have a raw output or an error."""
    started = time.perf_counter()
    results: dict[Sample, LocatedSample | JobError] = {}
    by_version: dict[ModelVersion, dict[Sample, RawOutput]] = {}
    for job in jobs:
        for sample in job.samples:
            output = outputs[sample]
            if isinstance(output, Exception):
                results[sample] = job_error(output, job.delivery)
                # Their frames refer to `outputs`, and would keep the batch in memory.
                output.__traceback__ = output.__cause__ = output.__context__ = None
            else:
                by_version.setdefault(job.version, {})[sample] = output
    for version, some in by_version.items():
        fixes = read_fixes(version.model, [(sample.job, output) for sample, output in some.items()])
        results.update(zip(some, fixes, strict=True))
    took, computed = time.perf_counter() - started, []
    for job in jobs:
        job.times.geometry += took
        own = [results[sample] for sample in job.samples]
        attempts = (own,) if job.canary_attempt is None else (own, job.canary_attempt.results)
        failed = [
            index for attempt in attempts for index, result in enumerate(attempt) if isinstance(result, InferenceFailed)
        ]
        absurd = bool(failed) and all(_is_absurd(job, index) for index in failed)
        computed.append(ComputedJob(job, own, fatal_error(own, job.spec.headers), absurd))
    return computed


def _is_absurd(job: AdmittedJob, index: int) -> bool:
    samples = decode_capture(job.spec.recording, index).samples
    return bool(np.abs(samples).max(initial=0.0) > _LARGEST_COUNT)


def encode_answers(jobs: Sequence[ComputedJob], stale_after_s: float) -> list[Answer]:
    """The answer to each job: its result, or the error that fails it as a whole."""
    started = time.perf_counter()
    located = [LocatedJob(c.job.spec, c.job.version.reference(), c.results) for c in jobs if c.error is None]
    documents = iter(result_members(located, stale_after_s))
    took, now, answers = time.perf_counter() - started, time.monotonic(), []
    for computed in jobs:
        job, error = computed.job, computed.error
        if error is not None:
            answer = error_answer(
                job, error, sample_at_fault(job.spec, computed.results, error) if job.samples else None
            )
            answers.append(replace(answer, failed=computed))
            continue
        job.times.geometry += took
        members, batch = next(documents), job.spec.recording.batch
        flags = [f for one in members["predictions"] for f in one.get("flags", ())] if batch else members["flags"]
        outcome = Outcome(encode_result(members, job.times.seconds, now - job.delivery.received), batch=batch)
        answers.append(Answer(job.delivery, job.identity, job.version, outcome, computed, flags))
    return answers


def error_answer(job: AdmittedJob | RefusedJob | Answer, error: JobError, sample: int | None = None) -> Answer:
    """The answer to a job that failed as a whole."""
    body = orjson.dumps(problem_members(error, job.identity, sample))
    storable = job.delivery.job_id is not None and not isinstance(error, JobIdConflict)
    outcome = Outcome(body, str(error.code), error.detail, error.reason and str(error.reason), storable=storable)
    return Answer(job.delivery, job.identity, job.version, outcome)


def refusal_answer(job: RefusedJob) -> Answer:
    """The answer to a job that is not computed."""
    answer = error_answer(job, job.error)
    return answer if job.parsed is None else replace(answer, failed=ComputedJob.of_refusal(job))


def stored_answer(job: AdmittedJob | RefusedJob | Answer, body: bytes) -> Answer:
    """The answer to a job whose id has an outcome in the store: that outcome, unless it belongs to other input."""
    try:
        document = orjson.loads(body)
        digest = document.get("input_digest")
    except (ValueError, AttributeError):
        conflict = "the value stored under this job id is not an outcome: another program writes to Redis"
        return error_answer(job, JobIdConflict(conflict))
    if digest != job.identity.input_digest and not _was_sent_by_earlier_release(job.delivery, digest):
        conflict = "this job id was already used, with another body, other metadata or by another user"
        return error_answer(job, JobIdConflict(conflict))
    code, detail, reason = document.get("code"), document.get("detail", ""), document.get("reason")
    outcome = Outcome(body, code, detail, reason, fresh=False, batch="predictions" in document)
    return Answer(job.delivery, job.identity, job.version, outcome)


def _was_sent_by_earlier_release(delivery: Delivery, stored_digest: object) -> bool:
    """Whether a stored outcome belongs to this job as a client before 0.5.0 encoded it."""
    if delivery.content_type != JSON_CONTENT_TYPE or delivery.headers.within is not None:
        return False
    return str(stored_digest) in earlier_digests(delivery.publisher, delivery.message.body)
