"""Read the jobs of a micro-batch, and admit them to the model version that will locate them."""

import math
from collections.abc import Iterable
from weakref import ref

import structlog

from heimdall.job_errors import InternalError, JobError, TooLarge
from heimdall.jobs.reading import read_json, read_sigmf
from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.batch.job import Job, Sample
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion
from worker.store.cache import front_key

log = structlog.get_logger(__name__)


def read_jobs(
    jobs: Iterable[Job], rollout: Rollout[ModelVersion], *, caching: bool, max_overlap: float = math.inf
) -> None:
    """Hash, parse and validate each job. Errors are stored in the job's `error`."""
    for job in jobs:
        try:
            job.decode_body()
            job.digest_input()
            if job.error is None:
                _read(job, rollout, caching=caching)
                _check_overlap(job, max_overlap)
        except JobError as error:
            job.error = error.detach_traceback()
        except Exception as error:
            job.error = unexpected(error, job)


def unexpected(error: Exception, job: Job) -> InternalError:
    """The error that answers a job after a bug. Logs the traceback."""
    log.error("job.internal_error", job_id=job.job_id, correlation_id=job.message.correlation_id, exc_info=error)
    return InternalError(f"the worker failed unexpectedly ({type(error).__name__}); its log has the traceback")


def _read(job: Job, rollout: Rollout[ModelVersion], *, caching: bool) -> None:
    job.samples = []  # On a rerun they are the canary's samples, which would count as production's failures.
    if job.content_type == JSON_CONTENT_TYPE:
        job.recording = read_json(job.body)
    else:
        job.recording = read_sigmf(job.sigmf, job.dataset)
    job.version = rollout.choose(job.session_id or job.job_id or "")
    job.version.model.admission.check(job.recording)
    channels = job.recording.channels
    job.samples = [
        Sample(ref(job), index, length, length * channels) for index, (_, length) in enumerate(job.recording.ranges)
    ]
    if caching and job.cache_enabled:
        described = job.recording.describe()
        for sample in job.samples:
            place = job.recording.ranges[sample.index]
            sample.front_key = front_key(
                job.version.cache_scope, job.body_digest, described, place, sample.index if job.recording.batch else 0
            )


def _check_overlap(job: Job, limit: float) -> None:
    """Refuse a job whose samples overlap so often that the work far exceeds the size of its dataset."""
    recording = job.recording
    if recording is None or recording.datatype is None or not recording.batch:
        return
    frame = recording.datatype.sample_bytes * recording.channels
    covered = sum(count for _, count in recording.ranges) * frame / len(recording.body)
    if covered > limit:
        job.samples = []
        raise TooLarge(
            f"the samples of heimdall:samples overlap too much: in total, they are {covered:.1f} times as long as the "
            f"dataset; the limit is {limit:g} (HEIMDALL_MAX_OVERLAP)"
        )
