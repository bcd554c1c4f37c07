"""Parse a delivered job and validate it against the model version that will process it.

This step is called admission. It does no I/O, so it can run in a thread.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

import structlog
from blake3 import blake3

from heimdall.errors.jobs import InternalError, JobError, TooLarge
from heimdall.inference.fixes import JobIdentity, JobSpec, LocatedItem
from heimdall.inference.parsing.digests import digest_with, input_digest
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.parsing.records import record
from heimdall.inference.runs import Item, StepTimes, items_of
from heimdall.wire.claim import claimed_digest
from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.batch.further_faults import with_further_faults
from worker.jobs.delivery import Delivery
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion
from worker.store.cache import front_key

log = structlog.get_logger(__name__)


@record
class VersionResults:
    """A version's result for each item of a job that was then handed over to another version."""

    version: ModelVersion
    results: Sequence[LocatedItem | JobError]


@record
class AdmittedJob:
    """A job that has been parsed and has passed its model version's input checks.

    Attributes:
        front_keys: each batch item's cache key, derived from its raw input. Empty if the cache is not used.
        first_attempt: the results of the version that got the job first, if the job failed there.
    """

    delivery: Delivery
    spec: JobSpec
    version: ModelVersion
    items: Sequence[Item]
    times: StepTimes
    body_digest: bytes
    front_keys: Sequence[bytes]
    first_attempt: VersionResults | None = None

    @property
    def identity(self) -> JobIdentity:
        """The fields that identify the job in its result or error."""
        return self.spec.identity


@record
class RefusedJob:
    """A job that was rejected before computation.

    Attributes:
        version: the model version that rejected the job, or None if the job failed before one was chosen.
        parsed: the parsed job without its items, kept so that another version can try it.
    """

    delivery: Delivery
    identity: JobIdentity
    version: ModelVersion | None
    error: JobError
    parsed: AdmittedJob | None = None


@record
class AdmissionRules:
    """Settings that apply when jobs are parsed and validated.

    Attributes:
        caching: whether the worker has a cache.
        max_overlap: maximum ratio of the total length of a job's batch items to the length of its dataset.
    """

    caching: bool = False
    max_overlap: float = math.inf


def admit(delivery: Delivery, rollout: Rollout[ModelVersion], rules: AdmissionRules) -> AdmittedJob | RefusedJob:
    """Decompress, hash and parse a job, and validate it against the version that the roll-out chooses for it.

    Errors are returned as a `RefusedJob`.
    """
    body, error = delivery.decompressed()
    body_digest, digest = _digests(delivery, body)
    if error is None:
        try:
            recording = _read(delivery, body)
        except Exception as failure:
            error = _with_further_faults(job_error(failure, delivery), rollout.primary, delivery)
        else:
            spec = JobSpec.of(delivery.job_id or "", recording, delivery.headers, digest, delivery.message.user_id)
            version = rollout.choose(spec.job_id, spec.session_id)
            return _admit_to(version, rules, delivery, spec, body_digest, StepTimes())
    return RefusedJob(delivery, _identity(delivery, digest), None, error)


def readmit(job: AdmittedJob, version: ModelVersion, rules: AdmissionRules) -> AdmittedJob | RefusedJob:
    """Validate an already parsed job against another model version."""
    return _admit_to(version, rules, job.delivery, job.spec, job.body_digest, StepTimes(queue=job.times.queue))


def hand_over(
    job: AdmittedJob, results: Sequence[LocatedItem | JobError], successor: ModelVersion, rules: AdmissionRules
) -> AdmittedJob | RefusedJob:
    """Reassign a job to another version, keeping the first version's results with the job."""
    readmitted, attempt = readmit(job, successor, rules), VersionResults(job.version, results)
    if isinstance(readmitted, RefusedJob):
        parsed = replace(job, version=successor, items=(), front_keys=(), first_attempt=attempt)
        return replace(readmitted, parsed=parsed)
    return replace(readmitted, first_attempt=attempt)


def refuse(delivery: Delivery, error: JobError) -> RefusedJob:
    """Reject a job without parsing it.

    The digest of the job's input is still computed, so that it can be compared with any result already stored in Redis.
    """
    _, digest = _digests(delivery, delivery.decompressed()[0])
    return RefusedJob(delivery, _identity(delivery, digest), None, error)


def job_error(error: Exception, delivery: Delivery) -> JobError:
    """Convert an exception into the `JobError` to reply with.

    Any exception other than a `JobError` is a bug. It is logged with its traceback and becomes an `InternalError`.
    """
    if isinstance(error, JobError):
        return error.detach_traceback()
    message = delivery.message
    log.error("job.internal_error", job_id=delivery.job_id, correlation_id=message.correlation_id, exc_info=error)
    return InternalError(f"the worker failed unexpectedly ({type(error).__name__}); its log has the traceback")


def explained(error: JobError, delivery: Delivery) -> JobError:
    """Add to a model's refusal what the fetching of the job's files has to do with it."""
    return delivery.fetched.explaining(error) if delivery.fetched else error


def _with_further_faults(error: JobError, version: ModelVersion, delivery: Delivery) -> JobError:
    if isinstance(error, InternalError):
        return error
    is_sigmf = delivery.content_type != JSON_CONTENT_TYPE
    text = delivery.sigmf if is_sigmf else delivery.decompressed()[0]
    return with_further_faults(error, version.model.contract, text, is_sigmf=is_sigmf)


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


def _admit_to(  # noqa: PLR0913, PLR0917 - the fields of the result
    version: ModelVersion,
    rules: AdmissionRules,
    delivery: Delivery,
    spec: JobSpec,
    body_digest: bytes,
    times: StepTimes,
) -> AdmittedJob | RefusedJob:
    recording = spec.recording
    try:
        if delivery.fetched and recording.channels < version.model.contract.receivers.min_present:
            delivery.fetched.raise_absent()
        version.model.admission.check(recording)
        if recording.batch:
            _check_overlap(recording, rules.max_overlap)
        keys = _front_keys(version, recording, body_digest) if rules.caching and spec.cache_enabled else ()
    except Exception as error:
        parsed = AdmittedJob(delivery, spec, version, (), times, body_digest, ())
        return RefusedJob(delivery, spec.identity, version, explained(job_error(error, delivery), delivery), parsed)
    return AdmittedJob(delivery, spec, version, items_of(spec, times), times, body_digest, keys)


def _front_keys(version: ModelVersion, recording: JobDataset, body_digest: bytes) -> list[bytes]:
    scope, description = version.cache_scope, recording.describe()
    return [front_key(scope, body_digest, description, span, index) for index, span in enumerate(recording.ranges)]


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
