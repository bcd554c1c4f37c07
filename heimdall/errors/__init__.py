"""The library's exceptions, all derived from `HeimdallError`."""

from heimdall.wire.problems import ErrorCode, Problem


def reason_of(error: BaseException) -> str:
    """Return an exception's message, or its type name if the message is empty, as it is for most timeouts."""
    return str(error) or type(error).__name__


class HeimdallError(Exception):
    """Base class of the errors that Heimdall raises on purpose."""

    def __init__(self, *args: object) -> None:
        super().__init__(*(str(arg) if isinstance(arg, str) else arg for arg in args))
        if len(args) == 1 and type(args[0]) is not type(self.args[0]):
            self._message = args[0]  # A `Message` or an `Advised`, whose parts some callers show in their own way.

    def __reduce__(self) -> tuple[object, ...]:
        """Support copying and pickling, regardless of the subclass's constructor arguments.

        Code that keeps an exception to raise it later should raise a copy. Raising the original would create a
        reference cycle through its traceback, which would keep the job's IQ samples in memory.
        """
        return type(self).__new__, (type(self),), {**vars(self), "args": self.args}


class CaptureError(HeimdallError, ValueError):
    """A file, a sample array or an option is not valid. No job was sent to the broker."""


class InvalidUrl(CaptureError):
    """The URL of a server is not valid. The message contains no part of it, because it may hold a password."""


class PortUnavailable(CaptureError):
    """A server cannot listen on the address that it was given."""


class BrokerUnreachable(HeimdallError, ConnectionError):
    """RabbitMQ could not be reached within the timeout, or it rejected the credentials.

    Attributes:
        final: true if retrying cannot help, as when the credentials were rejected.
    """

    def __init__(self, reason: str, *, final: bool = False) -> None:
        super().__init__(reason)
        self.final = final


class PublishRefused(HeimdallError):
    """The broker rejected the job, so no worker has it. Publishing it again is safe.

    Attributes:
        job_id: the id of the rejected job.
        retriable: whether the cause may be temporary, such as a full queue.
    """

    def __init__(self, job_id: str, reason: str, *, retriable: bool = False) -> None:
        super().__init__(f"the broker did not accept job {job_id}: {reason}")
        self.job_id = job_id
        self.retriable = retriable


class LocalizationTimeout(HeimdallError, TimeoutError):
    """No answer within the timeout.

    The job may still be computed. To get its stored outcome, send the same capture with the same `job_id` again.

    Attributes:
        job_id: the id of the unanswered job.
        published: whether the broker may have the job.
        confirmed: whether the broker has confirmed that it has the job.
        blocked: whether the broker was last found to block publishers, because of a resource alarm.
    """

    def __init__(
        self, job_id: str, detail: str, *, published: bool = True, confirmed: bool = True, blocked: bool = False
    ) -> None:
        super().__init__(f"no answer to job {job_id}: {detail}")
        self.job_id = job_id
        self.published = published
        self.confirmed = confirmed
        self.blocked = blocked


class LocalizationError(HeimdallError):
    """The worker replied with an error instead of a position.

    Attributes:
        problem: the worker's reply.
    """

    def __init__(self, problem: Problem) -> None:
        super().__init__(f"{problem.title}: {problem.detail}")
        self.problem = problem

    @property
    def code(self) -> ErrorCode:
        """The stable error code; use it in programs instead of the text."""
        return self.problem.code

    @property
    def reason(self) -> str | None:
        """A more specific cause than the error code, such as `no_common_signal`, or None."""
        return self.problem.reason

    @property
    def retriable(self) -> bool:
        """Whether the same input may succeed later."""
        return self.problem.retriable

    @property
    def remedy(self) -> str:
        """Advice on how to resolve the error."""
        return self.problem.remedy


class BadReply(HeimdallError):
    """A worker's reply is neither a valid result nor a valid error. Client and worker may be incompatible."""


class ModelRejected(HeimdallError):
    """A model version failed validation and must not be served. `reason` is shown to the operator."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = str(reason)


class GoldenMismatch(ModelRejected):
    """A model does not reproduce one of its contract's golden vectors."""
