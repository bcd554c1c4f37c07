"""Admit a delivered job: parse it, and check it against the model version that is to compute it.

A job that is refused gets its error answer here, and is never computed. This module does no I/O, so it can run in a
thread.
"""

import math

from blake3 import blake3

from heimdall.errors.jobs import InternalError, JobError, TooLarge
from heimdall.inference.fixes import JobIdentity, JobSpec
from heimdall.inference.parsing.digests import digest_with, input_digest
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.runs import StepTimes, items_of
from heimdall.wire.claim import claimed_digest
from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.batch.answers import Answer, error_answer, failure_answer
from worker.batch.further_faults import with_further_faults
from worker.batch.job import Job
from worker.jobs.delivery import Delivery
from worker.jobs.errors import explained, job_error
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion


def admit(
    delivery: Delivery,
    rollout: Rollout[ModelVersion],
    max_overlap: float = math.inf,
    earlier_fault: JobError | None = None,
) -> Job | Answer:
    """Return the job to compute, or the error answer if it is refused. Production takes over what the canary refuses.

    Args:
        max_overlap: maximum ratio of the total length of a job's items to the length of its dataset.
        earlier_fault: the crash or exception that ended an earlier attempt. If the job is the canary's, that counts as
            the canary's refusal, and as its failure if production then locates the job.
    """
    body, error = delivery.decompressed()
    body_digest, digest = _digests(delivery, body)
    if error is not None:
        return error_answer(delivery, _identity(delivery, digest), error)
    try:
        recording = _read(delivery, body)
    except Exception as failure:
        error = _with_further_faults(job_error(failure, delivery), rollout.primary, delivery, body)
        return error_answer(delivery, _identity(delivery, digest), error)
    spec = JobSpec.of(delivery.job_id or "", recording, delivery.headers, digest, delivery.message.user_id)
    job = _checked(Job(delivery, spec, body_digest, rollout.choose(spec.job_id, spec.session_id)), max_overlap)
    if job.version is rollout.canary and (error := job.refusal or earlier_fault):
        job.refusal, job.items = error, ()
        job = hand_over(job, rollout.primary, max_overlap)
    return job if job.refusal is None else failure_answer(job, job.refusal)


def refuse(delivery: Delivery, error: JobError) -> Answer:
    """Return the error answer for a job that is not even parsed.

    The digest of the job's input is still computed, so that it can be compared with any result already stored in Redis.
    """
    _, digest = _digests(delivery, delivery.decompressed()[0])
    return error_answer(delivery, _identity(delivery, digest), error)


def readmit(job: Job, version: ModelVersion, max_overlap: float) -> Job:
    """Return a new record of a job, checked against another version."""
    return _checked(Job(job.delivery, job.spec, job.body_digest, version, StepTimes(job.times.queue)), max_overlap)


def hand_over(canary_attempt: Job, production: ModelVersion, max_overlap: float) -> Job:
    """Return production's record of a job that the canary could not answer. It keeps the canary's attempt."""
    job = readmit(canary_attempt, production, max_overlap)
    job.canary_attempt = canary_attempt
    return job


def _checked(job: Job, max_overlap: float) -> Job:
    """Give a new job its items if its version accepts it, and otherwise its refusal."""
    delivery, recording, model = job.delivery, job.spec.recording, job.version.model
    try:
        if delivery.fetched and recording.channels < model.contract.receivers.min_present:
            delivery.fetched.raise_absent()
        model.admission.check(recording)
        if recording.batch:
            _check_overlap(recording, max_overlap)
    except Exception as error:
        job.refusal = explained(job_error(error, delivery), delivery)
    else:
        job.items = items_of(job.spec, job.times)
    return job


def _with_further_faults(error: JobError, version: ModelVersion, delivery: Delivery, body: bytes) -> JobError:
    if isinstance(error, InternalError):
        return error
    is_sigmf = delivery.content_type != JSON_CONTENT_TYPE
    return with_further_faults(error, version.model.contract, delivery.sigmf if is_sigmf else body, is_sigmf=is_sigmf)


def _digests(delivery: Delivery, body: bytes) -> tuple[bytes, str]:
    """Return the digest of the body and the digest of the job's whole input.

    If the job refers to an external dataset (claim check) and specifies its digest, the dataset is not hashed.
    """
    claim = delivery.headers.claim
    body_digest = (None if claim is None or body else claimed_digest(claim)) or blake3(body).digest()
    digest = input_digest(delivery.message.user_id, delivery.content_type, delivery.sigmf, body_digest)
    return body_digest, digest_with(digest, delivery.headers.within)


def _identity(delivery: Delivery, digest: str) -> JobIdentity:
    headers = delivery.headers
    return JobIdentity(delivery.job_id, headers.session_id, delivery.publisher, digest, headers.context)


def _read(delivery: Delivery, body: bytes) -> JobDataset:
    if delivery.content_type == JSON_CONTENT_TYPE:
        return read_json(body)
    if (fetched := delivery.fetched) is None:
        return read_sigmf(delivery.sigmf, body)
    recording = read_sigmf(fetched.sigmf or delivery.sigmf, fetched.dataset)
    absent = tuple((receiver, fault.detail) for receiver, fault in fetched.absent)
    return recording._replace(absent=absent, cut=fetched.cut)


def _check_overlap(recording: JobDataset, limit: float) -> None:
    """Raise `TooLarge` if a batch job's items overlap so much that their total length far exceeds the recording's."""
    if recording.datatype is None:
        return
    frame = recording.datatype.sample_bytes * recording.channels
    covered = sum(count for _, count in recording.ranges) * frame / len(recording.body)
    if covered > limit:
        raise TooLarge(
            f"the windows in heimdall:samples overlap too much: in total, they are {covered:.1f} times as long as the "
            f"dataset; the limit is {limit:g} (HEIMDALL_MAX_OVERLAP)"
        )
