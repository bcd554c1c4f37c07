"""Test an application that uses Heimdall, without RabbitMQ, Redis or a worker."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from copy import copy
from dataclasses import dataclass, field
from typing import Any, Final, Self

import orjson

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.claim_store import ClaimStore
from heimdall.client.local import ModelPath, load_here
from heimdall.client.options import DEFAULT_OUTSTANDING, DEFAULT_PATIENCE_S
from heimdall.client.steps.queue import is_batch
from heimdall.client.transport.job_message import JobMessage
from heimdall.client.transport.publisher import Sender
from heimdall.client.transport.reconnecting import Connection
from heimdall.client.transport.replies import RawReply, read_reply
from heimdall.errors import HeimdallError, LocalizationError, LocalizationTimeout, PublishRefused
from heimdall.inference.fields.json_fields import encode_members
from heimdall.inputs.job.capture import Capture
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE, ROUTING_KEY, Arrivals, JobHeaders, Priority
from heimdall.wire.problems import ERROR_TABLE, PROBLEM_TYPE_PREFIX, REASON_TABLE, ErrorCode, Problem, error_row
from heimdall.wire.result import JobResult
from heimdall.wire.sigmf import SigmfMetadata

__all__ = ["LocalClient", "ReceivedJob"]

_SIMULATED: Final = "simulated failure, requested with fail_next"


@dataclass(slots=True)
class ReceivedJob:
    """A job as a `LocalClient` received it.

    Attributes:
        job_id: the id that the caller chose, or that the client made.
        content: the samples or the times of arrival, as a worker would get them.
        headers: the message's headers, such as `session_id`.
        wants_reply: true for a job of `locate`, false for one of `publish`.
        outcome: its result or error; None while it is being located.
        routing_key: the key that the client was made with.
        priority: `urgent` or `normal`.
    """

    job_id: str
    content: Capture | Arrivals
    headers: Mapping[str, Any] = field(repr=False)
    wants_reply: bool
    outcome: JobResult | Exception | None = None
    routing_key: str = ROUTING_KEY
    priority: Priority = "normal"


class LocalClient(HeimdallClient):
    """A `HeimdallClient` for tests, which locates in this process. It needs the extra `local`.

    Only the broker and the worker are replaced, so jobs are checked and encoded as in production. As with a worker, a
    repeated job gets its stored outcome, and other input under a used id gets `job_id_conflict`. Timeouts, deadlines
    and a `store` have no effect. It works without `async with` too.

    Args:
        url: validated but never used, so that this class is a drop-in replacement for `HeimdallClient`.
        model: an ONNX file with its contract; default: the built-in model.
        **connection: the other arguments of `HeimdallClient`. `routing_key` is checked, and recorded with each job.

    Attributes:
        jobs: every job so far, in order, including retries and failed jobs.

    Examples:
        >>> client = heimdall.testing.LocalClient()
        >>> client.fail_next("no_common_signal")
        >>> scene = heimdall.load("examples/scene.sigmf-meta")
        >>> error, fix = asyncio.run(client.locate_many([scene, scene], session_id="van"))
        >>> error.reason, round(fix.position.latitude, 2)
        ('no_common_signal', 45.11)
        >>> [job.headers["session_id"] for job in client.jobs]
        ['van', 'van']
    """

    jobs: list[ReceivedJob]

    def __init__(self, url: str = "amqp://localhost/", *, model: ModelPath | None = None, **connection: Any) -> None:
        super().__init__(url, **connection)
        self.jobs = []
        self._model = load_here(model).model
        self._failures: deque[Exception | type[Exception] | str] = deque()
        self._stored: dict[str, tuple[object, RawReply]] = {}
        self._is_closed = False

    async def __aenter__(self) -> Self:
        self._is_closed = False
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_closed = True

    def fail_next(self, error: Exception | type[Exception] | str, *, times: int = 1) -> None:
        """Make the next `times` jobs fail, after any failures that are already scheduled.

        Args:
            error: an exception such as `BrokerUnreachable("down")`, or an exception class, is raised to the caller, and
                nothing is stored. An `ErrorCode`, or a reason such as `no_common_signal`, becomes the worker's reply
                and is stored.
            times: the number of jobs that fail with this error.

        Raises:
            ValueError: the text is neither a code nor a reason.
            TypeError: the class needs arguments that cannot be made up, or `error` has another type.
        """
        if not isinstance(error, str):
            _exception(error, "")  # Fail now rather than at the next job.
        if isinstance(error, str) and error_row(error, error) is None:
            raise ValueError(f"unknown error {error!r}; the errors are {', '.join([*ERROR_TABLE, *REASON_TABLE])}")
        self._failures.extend([error] * times)

    async def ask(
        self,
        job: JobMessage,
        *,
        timeout: float | None,  # noqa: ARG002
        attempt_timeout: float | None = None,  # noqa: ARG002
    ) -> RawReply:
        """Answer a job's message as a worker would."""
        return await self._receive(job)

    def sender(self, *, outstanding: int = DEFAULT_OUTSTANDING, patience_s: float = DEFAULT_PATIENCE_S) -> Sender:
        """Create a sender that delivers jobs to this test client instead of a broker."""
        return _LocalSender(self._receive, self._connection, outstanding=outstanding, patience_s=patience_s)

    async def _deposited(self, job: JobMessage, store: ClaimStore) -> JobMessage:  # noqa: ARG002
        return job

    async def _receive(self, message: JobMessage) -> RawReply:
        if self._is_closed:
            raise HeimdallError("the client is closed: use it inside its `async with` block")
        job = ReceivedJob(message.job_id, _content(message), message.headers, message.reply_to is not None)
        job.routing_key, job.priority = self._connection.routing_key, message.priority
        self.jobs.append(job)
        failure = self._failures.popleft() if self._failures else None
        if failure is not None and not isinstance(failure, str):
            job.outcome = _exception(failure, job.job_id)
            raise copy(job.outcome)
        reply = self._reply(message, job, failure)
        try:
            job.outcome = read_reply(job.job_id, reply.content_type, reply.body, batch=is_batch(job.content))
        except LocalizationError as error:
            job.outcome = error
        await asyncio.sleep(0)  # A real call lets other tasks run.
        return reply

    def _reply(self, message: JobMessage, job: ReceivedJob, failure: str | None) -> RawReply:
        job_input = (message.body, message.headers.get("sigmf"), message.headers.get("within"))
        if failure is not None:
            refusal = _refusal(job, failure, _SIMULATED)
            self._stored.setdefault(job.job_id, (job_input, refusal))
            return refusal
        if job.job_id not in self._stored:
            self._stored[job.job_id] = (job_input, self._locate(job))
        stored_input, reply = self._stored[job.job_id]
        if stored_input != job_input:
            return _refusal(job, ErrorCode.JOB_ID_CONFLICT, "this job id was already used with other input")
        return reply

    def _locate(self, job: ReceivedJob) -> RawReply:
        (answer,) = self._model.answer([(job.content, job.job_id)], JobHeaders.model_validate(job.headers))
        if isinstance(answer, LocalizationError):
            return RawReply(PROBLEM_CONTENT_TYPE, answer.problem.model_dump_json().encode())
        return RawReply(JSON_CONTENT_TYPE, encode_members(answer))


class _LocalSender(Sender):
    def __init__(self, receive: Callable[[JobMessage], Awaitable[object]], unused: Connection, **limits: Any) -> None:
        super().__init__(unused, **limits)
        self._receive = receive

    async def connect(self) -> None:
        """Do nothing, since there is no broker to connect to."""

    async def send(self, job: JobMessage) -> None:
        await self._receive(job)


def _exception(error: Exception | type[Exception], job_id: str) -> Exception:
    """Return the exception itself, or an instance of the class. Raise TypeError if that is not possible."""
    if isinstance(error, Exception):
        return error
    if not (isinstance(error, type) and issubclass(error, Exception)):
        raise TypeError(f"fail_next needs an exception, an exception class or an error code, not {error!r}")
    if issubclass(error, LocalizationError):
        raise TypeError(
            'to simulate a LocalizationError, give its code or reason, such as fail_next("no_common_signal")'
        )
    try:
        return (
            error(job_id, _SIMULATED) if issubclass(error, PublishRefused | LocalizationTimeout) else error(_SIMULATED)
        )
    except TypeError:
        raise TypeError(f"{error.__name__} needs arguments: give fail_next an instance of it") from None


def _content(message: JobMessage) -> Capture | Arrivals:
    if message.content_type == JSON_CONTENT_TYPE:
        return Arrivals.model_validate_json(message.body)
    metadata = SigmfMetadata.model_validate(orjson.loads(message.headers["sigmf"]))
    described, first = metadata.global_, metadata.captures[0]
    return Capture(
        samples=message.body,
        sample_rate=described.sample_rate,
        datatype=described.datatype,
        channels=described.num_channels,
        center_frequency=first.frequency,
        capture_time=first.datetime,
        receivers=described.receivers or (),
        windows=described.samples or (),
        transmitter=described.transmitter,
    )


def _refusal(job: ReceivedJob, code_or_reason: str, detail: str) -> RawReply:
    row = error_row(code_or_reason, code_or_reason)
    assert row is not None
    problem = Problem(
        type=PROBLEM_TYPE_PREFIX + row.code,
        title=row.title,
        detail=detail,
        code=row.code,
        reason=code_or_reason if code_or_reason in REASON_TABLE else None,
        job_id=job.job_id,
        session_id=job.headers.get("session_id"),
        context=JobHeaders.model_validate(job.headers).context,
        retriable=row.retriable,
    )
    return RawReply(PROBLEM_CONTENT_TYPE, problem.model_dump_json().encode())
