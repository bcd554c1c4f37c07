"""Parse workers' replies."""

from dataclasses import dataclass
from typing import Final, TypeVar

import orjson
from pydantic import BaseModel, ValidationError

from heimdall.capture import Capture
from heimdall.errors import BadReply, LocalizationError
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE, Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, Fix, JobResult, LocalizationResult
from heimdall.wire.validation import explain

Model = TypeVar("Model", bound=BaseModel)

WITHIN_UNKNOWN: Final = "the worker ignored where the transmitter can be (within): it is of an older release"
_IGNORED: Final = {"code": "within_ignored", "detail": WITHIN_UNKNOWN}


@dataclass(frozen=True, slots=True)
class RawReply:
    """An unparsed reply."""

    content_type: str | None
    body: bytes


def read_reply(job_id: str, content_type: str | None, body: bytes, *, batch: bool) -> JobResult:
    """Parse a reply.

    Args:
        batch: whether the job was a batch job.

    Raises:
        LocalizationError: the reply is a problem.
        BadReply: it is not valid.
    """
    if content_type == PROBLEM_CONTENT_TYPE:
        raise LocalizationError(_validate(Problem, job_id, body))
    if content_type != JSON_CONTENT_TYPE:
        raise BadReply(f"the reply to job {job_id} has the content type {content_type!r}, not {JSON_CONTENT_TYPE}")
    answer = _validate(BatchResult, job_id, body) if batch else _validate(LocalizationResult, job_id, body)
    if answer.job_id != job_id:
        raise BadReply(f"the reply to job {job_id} names job {answer.job_id}")
    return answer


def unused_statements(job: Capture | Arrivals, answer: JobResult) -> list[str]:
    """What a job states about the transmitter, but its answer neither shows as used nor warns of.

    Workers before 0.3.0 do not know these statements, and skip them silently.
    """
    stated = job.transmitter
    if stated is None:
        return []
    fixes = answer.predictions if isinstance(answer, BatchResult) else [answer]
    fix = next((one for one in fixes if isinstance(one, Fix)), None)
    if fix is None or any(warning.code == "transmitter_ignored" for warning in fix.warnings):
        return []
    unused = {
        "band": stated.band_hz is not None and fix.signal is None and isinstance(job, Capture),
        "height": stated.height_m is not None and fix.path is None,
        "propagation": stated.propagation not in {None, "ground"} and fix.path is None,
    }
    return [name for name, holds in unused.items() if holds]


def noting_unused_within(reply: RawReply) -> RawReply:
    """The reply to a job with `within`, with a warning in each fix if the worker is too old to know that header."""
    try:
        answer = orjson.loads(reply.body)
        fixes = [one for one in answer.get("predictions", [answer]) if "position" in one and "within" not in one]
        fixes = [one for one in fixes if all(each["code"] != _IGNORED["code"] for each in one.get("warnings", ()))]
        for fix in fixes:
            fix["flags"] = list(dict.fromkeys([*fix["flags"], "unfamiliar"]))
            fix["warnings"] = [*fix.get("warnings", ()), _IGNORED]
    except (ValueError, LookupError, TypeError, AttributeError):  # Whoever reads it will say what is wrong.
        return reply
    return RawReply(reply.content_type, orjson.dumps(answer)) if fixes else reply


def _validate(model: type[Model], job_id: str, body: bytes) -> Model:
    try:
        # Newer workers may add fields that this client does not know.
        return model.model_validate_json(body, extra="ignore")
    except ValidationError as error:
        raise BadReply(f"the reply to job {job_id} is not a valid {model.__name__}: {explain(error)}") from error
