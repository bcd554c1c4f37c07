"""Convert worker and gateway errors to HTTP responses in the problem details format (RFC 9457)."""

from dataclasses import dataclass
from typing import Any, Final

import orjson
from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect

from heimdall.client.outcomes import StoreUnreachable
from heimdall.client.transport.channel import MessageTooLarge
from heimdall.errors import BrokerUnreachable, CaptureError, HeimdallError, LocalizationTimeout, PublishRefused
from heimdall.errors.message import for_gateway
from heimdall.wire.job import PROBLEM_CONTENT_TYPE
from heimdall.wire.problems import PROBLEM_TYPE_PREFIX, ErrorCode, Reason

STATUS: Final[dict[ErrorCode, int]] = {
    ErrorCode.MALFORMED_ENVELOPE: 400,
    ErrorCode.MALFORMED_METADATA: 400,
    ErrorCode.MALFORMED_IQ: 400,
    ErrorCode.NON_FINITE_IQ: 422,
    ErrorCode.TOO_FEW_SAMPLES: 422,
    ErrorCode.TOO_LARGE: 413,
    ErrorCode.UNSUPPORTED_DATATYPE: 422,
    ErrorCode.SAMPLE_RATE_MISMATCH: 422,
    ErrorCode.RECEIVER_MISMATCH: 422,
    ErrorCode.JOB_ID_CONFLICT: 409,
    ErrorCode.CLAIM_REFUSED: 422,
    ErrorCode.CLAIM_MISSING: 422,
    ErrorCode.CLAIM_MISMATCH: 422,
    ErrorCode.CLAIM_UNAVAILABLE: 503,
    ErrorCode.EXPIRED: 504,
    ErrorCode.CRASHES_WORKER: 500,
    ErrorCode.INFERENCE_FAILED: 500,
    ErrorCode.INTERNAL: 500,
}
"""HTTP status of each worker error."""
_QUOTA_RETRY_AFTER_S: Final = 15
"""The `Retry-After` time, in seconds, for a user who has exceeded their quota for stored results.

After this time, the cached quota error has expired, so the same job can be submitted again. The storage used by the
user's latest results has also been freed.
"""


@dataclass(frozen=True, slots=True)
class Row:
    """The status and title of a gateway error."""

    status: int
    title: str
    retriable: bool = False


TABLE: Final[dict[str, Row]] = {
    "malformed_request": Row(400, "The request is not valid"),
    "unauthorized": Row(401, "A valid bearer token is required"),
    "forbidden": Row(403, "The caller may not do this"),
    "not_found": Row(404, "Not found for this caller"),
    "method_not_allowed": Row(405, "The path does not support this method"),
    "reload_refused": Row(409, "A worker did not reload"),
    "too_large": Row(413, "The request is too large"),
    "unsupported_media_type": Row(415, "The body's media type is not supported"),
    "queue_full": Row(429, "The queue is full", retriable=True),
    "too_many_requests": Row(429, "This caller has too many requests in progress", retriable=True),
    "internal": Row(500, "The gateway failed unexpectedly"),
    "bad_reply": Row(502, "The worker's reply is not valid"),
    "unavailable": Row(503, "The gateway is busy, or the broker, Redis or a worker is unavailable", retriable=True),
    "timeout": Row(504, "No reply in time; the job may still be computed", retriable=True),
}
"""Gateway errors by code."""
_REASONS: Final = {
    "slow_upload": Row(408, "The request's body arrived too slowly", retriable=True),
    "overloaded": Row(429, "The workers could not answer in time", retriable=True),
}
"""Gateway errors by reason. They take precedence over the row of their code."""
RETRY_AFTER_S: Final = 1
_BEARER: Final = {"WWW-Authenticate": "Bearer"}
CLIENT_CLOSED: Final = 499
"""The HTTP status code recorded in the metrics if the client disconnected before it got a response."""


class GatewayProblem(Exception):
    """An error raised by the gateway rather than a worker. The client receives it as RFC 9457 problem details.

    Args:
        code: a key of `TABLE`.
        detail: what is wrong, and what would be right.
        allow: the methods that the path accepts.
        reason: a more specific cause; a key of `_REASONS`.

    Attributes:
        retry_after_s: the `Retry-After` time, if the error is retriable.
    """

    def __init__(
        self, code: str, detail: str, *, job_id: str | None = None, allow: str | None = None, reason: str | None = None
    ) -> None:
        super().__init__(detail)
        self.code, self.detail, self.job_id, self.allow = code, detail, job_id, allow
        self.reason, self.retry_after_s = reason, RETRY_AFTER_S
        self._row = _REASONS[reason] if reason else TABLE[code]

    @property
    def status(self) -> int:
        """HTTP status."""
        return self._row.status

    @property
    def headers(self) -> dict[str, str]:
        """Extra response headers."""
        headers = dict(_BEARER) if self.code == "unauthorized" else {}
        if self._row.retriable:
            headers["Retry-After"] = str(self.retry_after_s)
        return headers | ({"Allow": self.allow} if self.allow else {})

    def body(self) -> bytes:
        """Return the problem document as JSON."""
        document: dict[str, Any] = {
            "type": PROBLEM_TYPE_PREFIX + self.code,
            "title": self._row.title,
            "detail": self.detail,
            "code": self.code,
            "job_id": self.job_id,
            "retriable": self._row.retriable,
        }
        return orjson.dumps(document | ({"reason": self.reason} if self.reason else {}))

    def response(self) -> Response:
        """Build the HTTP response for this error."""
        return Response(self.body(), self.status, self.headers, PROBLEM_CONTENT_TYPE)


def of_client(error: HeimdallError, job_id: str | None = None) -> GatewayProblem:
    """Convert an exception from the client library to the gateway error that the HTTP caller receives."""
    if isinstance(error, CaptureError):
        return GatewayProblem("malformed_request", for_gateway(error), job_id=job_id)
    if isinstance(error, PublishRefused):
        return GatewayProblem(_refusal(error), str(error), job_id=job_id)
    if isinstance(error, LocalizationTimeout):
        return GatewayProblem("timeout" if error.published else "unavailable", str(error), job_id=job_id)
    if isinstance(error, BrokerUnreachable | StoreUnreachable):
        return GatewayProblem("unavailable", str(error), job_id=job_id)
    return GatewayProblem("bad_reply", str(error), job_id=job_id)


def lacks_permission(error: HeimdallError) -> bool:
    """Return whether the error was caused by an ACCESS_REFUSED from the broker."""
    return "ACCESS_REFUSED" in str(error.__cause__)


def _refusal(error: PublishRefused) -> str:
    """Return the gateway error code for a job that the broker rejected."""
    if error.retriable:
        return "queue_full"
    if isinstance(error, MessageTooLarge):
        return "too_large"
    if lacks_permission(error):
        return "forbidden"
    return "unavailable"  # There is no queue until a worker starts.


def outcome_response(body: bytes, content_type: str | None, code: str | None) -> Response:
    """Wrap a worker's reply in an HTTP response. The status is 200 for a result, or depends on the error code."""
    if code is None:
        return Response(body, media_type=content_type)
    if code == ErrorCode.TOO_LARGE and orjson.loads(body).get("reason") == Reason.QUOTA_EXCEEDED:
        wait = {"Retry-After": str(_QUOTA_RETRY_AFTER_S)}
        return Response(body, TABLE["too_many_requests"].status, wait, PROBLEM_CONTENT_TYPE)
    known = code in ErrorCode.__members__.values()
    status = STATUS[ErrorCode(code)] if known else 500
    retry = {"Retry-After": str(RETRY_AFTER_S)} if status == STATUS[ErrorCode.CLAIM_UNAVAILABLE] else None
    return Response(body, status, retry, PROBLEM_CONTENT_TYPE)


def add_handlers(app: FastAPI) -> None:
    """Register exception handlers that turn every error into a problem document."""

    async def handle(request: Request, error: Exception) -> Response:
        if isinstance(error, ClientDisconnect):
            return Response(status_code=CLIENT_CLOSED)
        return _problem_of(request, error).response()

    # After the handler of `Exception`, Starlette raises it again, so that the server logs it.
    for kind in (GatewayProblem, RequestValidationError, HTTPException, ClientDisconnect, Exception):
        app.add_exception_handler(kind, handle)


def _problem_of(request: Request, error: Exception) -> GatewayProblem:
    if isinstance(error, GatewayProblem):
        return error
    if isinstance(error, RequestValidationError):
        first = error.errors()[0]
        where = "/".join(str(part) for part in first["loc"])
        return GatewayProblem("malformed_request", f"{where}: {first['msg'].removeprefix('Value error, ')}")
    if not isinstance(error, HTTPException):
        return GatewayProblem("internal", "see the gateway's log")
    if error.status_code == TABLE["method_not_allowed"].status:
        allow = (error.headers or {}).get("Allow")
        return GatewayProblem("method_not_allowed", f"{request.method} is not supported here", allow=allow)
    return GatewayProblem("not_found", f"no such path: {request.url.path[:100]}; see /docs")
