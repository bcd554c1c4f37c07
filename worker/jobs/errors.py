"""Turn what went wrong with a job into the error that its publisher is told."""

import structlog

from heimdall.errors.jobs import InternalError, JobError
from worker.jobs.delivery import Delivery

log = structlog.get_logger(__name__)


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
