"""Parse workers' replies."""

from dataclasses import dataclass

from pydantic import BaseModel, ValidationError

from heimdall.errors import BadReply, LocalizationError
from heimdall.inputs.job.capture import Capture
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE, Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, Fix, JobResult, LocalizationResult
from heimdall.wire.validation import explain


@dataclass(frozen=True, slots=True)
class RawReply:
    """An unparsed reply."""

    content_type: str | None
    body: bytes


def read_reply(job_id: str, content_type: str | None, body: bytes, *, batch: bool) -> JobResult:
    """Parse a worker's reply into a result.

    Args:
        batch: whether the job was a batch job.

    Raises:
        LocalizationError: the reply is an error (a problem document).
        BadReply: the reply is malformed.
    """
    if content_type == PROBLEM_CONTENT_TYPE:
        raise LocalizationError(_validate(Problem, job_id, body))
    if content_type != JSON_CONTENT_TYPE:
        raise BadReply(f"the reply to job {job_id} has the content type {content_type!r}, not {JSON_CONTENT_TYPE}")
    answer = _validate(BatchResult, job_id, body) if batch else _validate(LocalizationResult, job_id, body)
    if answer.job_id != job_id:
        raise BadReply(f"the reply to job {job_id} contains another job's id, {answer.job_id}")
    return answer


def unused_statements(job: Capture | Arrivals, answer: JobResult) -> list[str]:
    """Return the transmitter properties that a job specified but the worker ignored.

    The possible properties are the frequency band, the height and the propagation mode.
    """
    stated = job.transmitter
    if stated is None:
        return []
    fixes = answer.predictions if isinstance(answer, BatchResult) else [answer]
    fix = next((entry for entry in fixes if isinstance(entry, Fix)), None)
    if fix is None or any(warning.code == "transmitter_ignored" for warning in fix.warnings):
        return []
    unused = {
        "band": stated.band_hz is not None and fix.signal is None and isinstance(job, Capture),
        "height": stated.height_m is not None and fix.path is None,
        "propagation": stated.propagation not in {None, "ground"} and fix.path is None,
    }
    return [name for name, holds in unused.items() if holds]


def _validate[Model: BaseModel](model: type[Model], job_id: str, body: bytes) -> Model:
    try:
        # Newer workers may add fields that this client does not know.
        return model.model_validate_json(body, extra="ignore")
    except ValidationError as error:
        raise BadReply(f"the reply to job {job_id} is not a valid {model.__name__}: {explain(error)}") from error
