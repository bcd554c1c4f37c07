"""Parse workers' replies."""

from dataclasses import dataclass

from pydantic import BaseModel, ValidationError

from heimdall.errors import BadReply, LocalizationError
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, JobResult, LocalizationResult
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


def _validate[Model: BaseModel](model: type[Model], job_id: str, body: bytes) -> Model:
    try:
        # Newer workers may add fields that this client does not know.
        return model.model_validate_json(body, extra="ignore")
    except ValidationError as error:
        raise BadReply(f"the reply to job {job_id} is not a valid {model.__name__}: {explain(error)}") from error
