"""Errors that fail a job, or one item of a batch job. Each has an error code and is reported to the publisher."""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any, ClassVar, Final, Self

from pydantic import TypeAdapter, ValidationError

from heimdall.errors import HeimdallError
from heimdall.wire.problems import (
    ERROR_TABLE,
    PROBLEM_TYPE_PREFIX,
    REASON_TABLE,
    ErrorCode,
    ErrorRow,
    ProblemError,
    Reason,
)
from heimdall.wire.validation import faults

_MAX_FAULTS: Final = 12
_MAX_TEXT: Final = 300


class JobError(HeimdallError):
    """Base class of the errors that fail a job.

    The error is sent as the reply and stored. The error table decides whether the job is also dead-lettered.

    Args:
        detail: a message for the publisher that says what is wrong, where, and how to correct it.
        errors: the individual faults in machine-readable form.
    """

    code: ClassVar[ErrorCode] = ErrorCode.INTERNAL
    reason: ClassVar[Reason | None] = None

    def __init__(self, detail: str, errors: Sequence[ProblemError] = ()) -> None:
        super().__init__(detail)
        self.detail = str(detail)
        self.errors = tuple(errors)

    @classmethod
    def explaining(cls, error: ValidationError, within: str = "", of: TypeAdapter[Any] | None = None) -> Self:
        """Build a job error from a pydantic validation error.

        The argument `within` is a prefix for the JSON path of each invalid field, and `of` is the type that was
        validated.
        """
        errors = [
            ProblemError(detail=wrong[:_MAX_TEXT], pointer=f"{within}{place}"[:_MAX_TEXT] or None)
            for place, wrong in faults(error, _MAX_FAULTS, of)
        ]
        return cls(
            "; ".join(f"{fault.pointer}: {fault.detail}" if fault.pointer else fault.detail for fault in errors), errors
        )

    def joined(self, others: Iterable[JobError]) -> Self:
        """Return an error with this one's code, which also names the faults of the others."""
        both: list[JobError] = [self, *others]
        if len(both) == 1:
            return self
        faults_of_each = (error.errors or [ProblemError(detail=error.detail)] for error in both)
        return type(self)("; ".join(error.detail for error in both), [*chain.from_iterable(faults_of_each)])

    def detach_traceback(self) -> Self:
        """Remove this error's traceback so that the error is safe to keep with its job, and return the error.

        The traceback's frames refer to the job and its whole micro-batch. Such a reference cycle would keep all message
        bodies in memory until the garbage collector runs.
        """
        self.__traceback__ = self.__cause__ = self.__context__ = None
        return self

    @property
    def row(self) -> ErrorRow:
        """The error table's entry for this error code, with its title, disposition, retriability and remedy."""
        return REASON_TABLE[self.reason] if self.reason else ERROR_TABLE[self.code]

    def problem(self, job_id: str | None) -> dict[str, Any]:
        """Return the error as RFC 9457 problem details, in the form of `heimdall.wire.problems.Problem`."""
        problem: dict[str, Any] = {
            "type": PROBLEM_TYPE_PREFIX + self.code,
            "title": self.row.title,
            "detail": self.detail,
            "code": str(self.code),
            "job_id": job_id,
            "retriable": self.row.retriable,
        }
        if self.reason:
            problem["reason"] = str(self.reason)
        if self.errors:
            problem["errors"] = [error.model_dump() for error in self.errors]
        return problem


class MalformedEnvelope(JobError):
    """Message properties or headers are not valid."""

    code = ErrorCode.MALFORMED_ENVELOPE


class MalformedMetadata(JobError):
    """The SigMF metadata or the JSON body is not valid."""

    code = ErrorCode.MALFORMED_METADATA


class FaultyRow(MalformedMetadata):
    """A transmission in a table of arrival times has invalid data. Only the client reports this error."""

    reason = Reason.FAULTY_ROW


class MalformedIq(JobError):
    """The body's length does not match its metadata."""

    code = ErrorCode.MALFORMED_IQ


class NonFiniteIq(JobError):
    """The IQ contains NaN or infinity."""

    code = ErrorCode.NON_FINITE_IQ


class TooFewSamples(JobError):
    """The recording is shorter than the model needs."""

    code = ErrorCode.TOO_FEW_SAMPLES


class TooLarge(JobError):
    """The body, the metadata or the number of samples exceeds its limit."""

    code = ErrorCode.TOO_LARGE


class QuotaExceeded(TooLarge):
    """Redis is short of memory, and the publisher has far exceeded their storage quota."""

    reason = Reason.QUOTA_EXCEEDED


class UnsupportedDatatype(JobError):
    """The datatype is real-valued or unknown."""

    code = ErrorCode.UNSUPPORTED_DATATYPE


class SampleRateMismatch(JobError):
    """The sample rate differs from the model's by more than 0.1 %."""

    code = ErrorCode.SAMPLE_RATE_MISMATCH


class ReceiverMismatch(JobError):
    """The model does not accept the job's receivers."""

    code = ErrorCode.RECEIVER_MISMATCH


class NoCommonSignal(ReceiverMismatch):
    """Fewer than three receivers detect a common signal. This is normal, and not a fault of the job or model."""

    reason = Reason.NO_COMMON_SIGNAL


class OutOfDistribution(NoCommonSignal):
    """A trained model has seen nothing like the recording. For a quiet channel, that is normal."""

    reason = Reason.OUT_OF_DISTRIBUTION


class NeedsIq(ReceiverMismatch):
    """The job supplies only times of arrival, but the model needs IQ samples."""

    reason = Reason.NEEDS_IQ


class JobIdConflict(JobError):
    """The job id was used before, for other input or by another user."""

    code = ErrorCode.JOB_ID_CONFLICT


class ClaimRefused(JobError):
    """The job's claim check points to a storage location that the operator has not allowed."""

    code = ErrorCode.CLAIM_REFUSED


class ClaimMissing(JobError):
    """The dataset that the job's claim check refers to does not exist, or the worker lacks permission to read it.

    Args:
        is_store_missing: whether its whole bucket or allowed folder is missing, as if a volume is not mounted.
    """

    code = ErrorCode.CLAIM_MISSING

    def __init__(self, detail: str, errors: Sequence[ProblemError] = (), *, is_store_missing: bool = False) -> None:
        super().__init__(detail, errors)
        self.is_store_missing = is_store_missing


class ClaimMismatch(JobError):
    """The stored dataset's size or digest differs from the one in the job's claim check."""

    code = ErrorCode.CLAIM_MISMATCH


class ClaimUnavailable(JobError):
    """The external store that holds the job's dataset has failed, or did not respond in time."""

    code = ErrorCode.CLAIM_UNAVAILABLE


class Expired(JobError):
    """The deadline passed before the job was computed."""

    code = ErrorCode.EXPIRED


class CrashesWorker(JobError):
    """The worker process died every time it ran this job alone."""

    code = ErrorCode.CRASHES_WORKER


class InferenceFailed(JobError):
    """The model failed on a job or batch item, or produced an invalid position.

    Args:
        is_canary_timeout: whether it is a canary that gave no answer within its time limit.
    """

    code = ErrorCode.INFERENCE_FAILED

    def __init__(self, detail: str, errors: Sequence[ProblemError] = (), *, is_canary_timeout: bool = False) -> None:
        super().__init__(detail, errors)
        self.is_canary_timeout = is_canary_timeout


class InternalError(JobError):
    """A bug in the worker; the traceback is in the log."""

    code = ErrorCode.INTERNAL
