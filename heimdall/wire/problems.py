"""Errors on the wire: RFC 9457 problem details with a stable code, and the table of all codes.

docs/errors.md is generated from the table, and the worker's exceptions refer to its rows.
"""

import re
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Annotated, Final, Self

from pydantic import BaseModel, ConfigDict, Field, WithJsonSchema

from heimdall.wire.base import WireModel
from heimdall.wire.batch_items import RepeatedInferenceTime, RepeatedTimestamp, RepeatedVersion
from heimdall.wire.context import ReturnedContext

PROBLEM_TYPE_PREFIX: Final = "urn:heimdall:problem:"
_CODE: Final = "[a-z][a-z0-9_]{0,63}"


class ErrorCode(StrEnum):
    """The code that says why a job failed. Codes are stable across releases.

    A code says what a program can do about an error, and a `Reason` names its cause more exactly.
    The client accepts an unknown code, and represents it as an `ErrorCode` equal to its text.
    """

    MALFORMED_ENVELOPE = "malformed_envelope"
    MALFORMED_METADATA = "malformed_metadata"
    MALFORMED_IQ = "malformed_iq"
    NON_FINITE_IQ = "non_finite_iq"
    TOO_FEW_SAMPLES = "too_few_samples"
    TOO_LARGE = "too_large"
    UNSUPPORTED_DATATYPE = "unsupported_datatype"
    SAMPLE_RATE_MISMATCH = "sample_rate_mismatch"
    RECEIVER_MISMATCH = "receiver_mismatch"
    JOB_ID_CONFLICT = "job_id_conflict"
    CLAIM_REFUSED = "claim_refused"
    CLAIM_MISSING = "claim_missing"
    CLAIM_MISMATCH = "claim_mismatch"
    CLAIM_UNAVAILABLE = "claim_unavailable"
    EXPIRED = "expired"
    CRASHES_WORKER = "crashes_worker"
    INFERENCE_FAILED = "inference_failed"
    INTERNAL = "internal"

    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        if not isinstance(value, str) or not re.fullmatch(_CODE, value):
            return None
        unknown = str.__new__(cls, value)
        unknown._name_, unknown._value_ = value.upper(), value
        return unknown


class Reason(StrEnum):
    """A more specific cause of failure, sent alongside an `ErrorCode`. Later releases may add reasons."""

    NO_COMMON_SIGNAL = "no_common_signal"
    OUT_OF_DISTRIBUTION = "out_of_distribution"
    NEEDS_IQ = "needs_iq"
    FAULTY_ROW = "faulty_row"
    QUOTA_EXCEEDED = "quota_exceeded"


QUIET_CHANNEL: Final = frozenset({Reason.NO_COMMON_SIGNAL, Reason.OUT_OF_DISTRIBUTION})
"""The reasons that a recording without a signal gets. They are normal, and say nothing against a job or a worker."""


class Disposition(StrEnum):
    """What a worker does with a failed job's message after storing and sending the error."""

    DEAD = "dead"
    """A copy goes to `heimdall.dead`, then the job is acknowledged."""
    ANSWERED = "answered"
    """The failed job is acknowledged without being dead-lettered. Its error is still stored and sent."""


@dataclass(frozen=True, slots=True)
class ErrorRow:
    """The description of one kind of error: its code, title, remedy and handling."""

    code: ErrorCode
    title: str
    remedy: str
    retriable: bool = field(default=False, kw_only=True)
    """Whether the same input may succeed later. A retry needs a new job id, as the old id returns the stored error."""
    disposition: Disposition = field(default=Disposition.DEAD, kw_only=True)


ERROR_TABLE: Final[dict[ErrorCode, ErrorRow]] = {
    row.code: row
    for row in (
        ErrorRow(
            ErrorCode.MALFORMED_ENVELOPE,
            "The message properties or headers are not valid",
            "Set message_id to the job id (1 to 128 ASCII letters, digits, dots, underscores or hyphens), and use a "
            "supported content_type and valid headers.",
        ),
        ErrorRow(
            ErrorCode.MALFORMED_METADATA,
            "The job's metadata is not valid",
            "Correct the field that `errors` names; see schemas/heimdall.sigmf-ext.md.",
        ),
        ErrorRow(
            ErrorCode.MALFORMED_IQ,
            "The IQ body does not match its metadata",
            "Send exactly channels x samples x bytes per sample, interleaved as SigMF specifies.",
        ),
        ErrorRow(
            ErrorCode.NON_FINITE_IQ,
            "The IQ contains NaN or infinity",
            "Check the recording chain: all samples must be finite.",
        ),
        ErrorRow(
            ErrorCode.TOO_FEW_SAMPLES,
            "The recording is shorter than the model needs",
            "Make a longer recording. The error states the minimum number of samples per receiver.",
        ),
        ErrorRow(
            ErrorCode.TOO_LARGE,
            "The body, the metadata or the number of samples exceeds its limit",
            "Send 16-bit samples (ci16_le), a claim check or a shorter recording, or raise HEIMDALL_MAX_BODY_BYTES. "
            "JSON bodies are for small tests. If the result is too large, ask for a compact answer.",
        ),
        ErrorRow(
            ErrorCode.UNSUPPORTED_DATATYPE,
            "The datatype is real-valued or unknown",
            "Send complex samples: ci8 or cu8, or one of cf32, cf64, ci32, ci16, cu32 and cu16 with _le or _be.",
        ),
        ErrorRow(
            ErrorCode.SAMPLE_RATE_MISMATCH,
            "The sample rate is not the model's",
            "Resample to the rate given in `errors`. The worker does not resample.",
        ),
        ErrorRow(
            ErrorCode.RECEIVER_MISMATCH,
            "The model does not accept these receivers",
            "Correct or add the receiver data that the error mentions. The model's contract lists which receivers it "
            "accepts, and which fields each needs.",
        ),
        ErrorRow(
            ErrorCode.JOB_ID_CONFLICT,
            "The job id was already used for other input",
            "Use a new message_id for each job. Repeat an id only with the same body and as the same user.",
        ),
        ErrorRow(
            ErrorCode.CLAIM_REFUSED,
            "The claim refers to a location that this worker may not read",
            "Store the dataset under one of the worker's HEIMDALL_CLAIM_SOURCES, in a path without symbolic links.",
        ),
        ErrorRow(
            ErrorCode.CLAIM_MISSING,
            "The claimed dataset does not exist or cannot be read",
            "Store the dataset before publishing, keep it until the job has an outcome, and give the workers read "
            "access.",
        ),
        ErrorRow(
            ErrorCode.CLAIM_MISMATCH,
            "The stored dataset does not match the claim",
            "Give the size and SHA-256 of the stored bytes, and do not modify a dataset after publishing.",
        ),
        ErrorRow(
            ErrorCode.CLAIM_UNAVAILABLE,
            "The store of the claimed dataset is unavailable",
            "Check the store and the connection to it. Then try again, or replay the job's dead letter.",
            retriable=True,
        ),
        ErrorRow(
            ErrorCode.EXPIRED,
            "The deadline passed before the job was computed",
            "Check that the publisher's clock agrees with the worker's time, which is given in `errors`. If it does, "
            "publish again under a new message_id with a later deadline_ms, or add workers.",
            retriable=True,
            disposition=Disposition.ANSWERED,
        ),
        ErrorRow(
            ErrorCode.CRASHES_WORKER,
            "The worker process died every time it ran this job alone",
            "Keep the dead letter, and report it with the model version.",
        ),
        ErrorRow(
            ErrorCode.INFERENCE_FAILED,
            "The model failed on this input, or its output is not a valid position",
            "Check the input. If it is correct, check the model version named in the dead letter.",
        ),
        ErrorRow(
            ErrorCode.INTERNAL,
            "The worker failed unexpectedly on this job",
            "Report it with the job id; the worker's log has the traceback. Replay the dead letter once the bug is "
            "corrected.",
        ),
    )
}
_ROWS: Final = {str(code): row for code, row in ERROR_TABLE.items()}
REASON_TABLE: Final[dict[str, ErrorRow]] = {
    Reason.NO_COMMON_SIGNAL: ErrorRow(
        ErrorCode.RECEIVER_MISMATCH,
        "Fewer than three receivers detect a common signal",
        "Check that the transmitter was on, and check each receiver's frequency and clock. State the signal's band, "
        "record longer, or add receivers.",
        disposition=Disposition.ANSWERED,
    ),
    Reason.OUT_OF_DISTRIBUTION: ErrorRow(
        ErrorCode.RECEIVER_MISMATCH,
        "The recording is far outside the model's training data",
        "Check that the transmitter was on, and check the samples' level and layout. If such signals are normal, train "
        "the model on them.",
        disposition=Disposition.ANSWERED,
    ),
    Reason.NEEDS_IQ: ErrorRow(
        ErrorCode.RECEIVER_MISMATCH,
        "The model needs IQ, and the job has only times of arrival",
        "Send recordings, or use a model that takes times of arrival, such as the built-in one.",
    ),
    Reason.QUOTA_EXCEEDED: ErrorRow(
        ErrorCode.TOO_LARGE,
        "Redis has no room for this publisher's result at the moment",
        "Wait 15 seconds, then publish again under a new message_id, or replay the dead letter. If it recurs, raise "
        "Redis's maxmemory.",
        retriable=True,
    ),
    Reason.FAULTY_ROW: ErrorRow(
        ErrorCode.MALFORMED_METADATA,
        "The transmission's rows are not valid",
        "Correct or remove the line that the message names. Other transmissions are not affected.",
    ),
}
"""Error descriptions by `Reason`. They take precedence over the `ERROR_TABLE` entry for the same code."""
DEAD_CODES: Final = tuple(str(row.code) for row in ERROR_TABLE.values() if row.disposition is Disposition.DEAD)
"""Codes of the errors after which a copy of the job is kept in the dead-letter queue."""


def error_row(code: str, reason: str | None = None) -> ErrorRow | None:
    """Look up an error's description by reason, or else by code. Return None if both are unknown."""
    return REASON_TABLE.get(reason or "") or _ROWS.get(code)


class ProblemError(BaseModel):
    """One detail of a problem: what is wrong, where, and what would be right."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    detail: str = Field(description="What is wrong, in words.")
    pointer: str | None = Field(None, description="Where in the input: a path such as `global/core:datatype`.")
    expected: float | int | str | None = Field(None, description="The expected value, in machine-readable form.")


class Problem(WireModel):
    """RFC 9457 problem details of a job, or of one sample of a batch job."""

    type: Annotated[str, Field(pattern=rf"^{PROBLEM_TYPE_PREFIX}[a-z0-9_]+$")] = Field(
        description="A URN that ends with `code`."
    )
    title: str = Field(description="A short summary, the same for all problems of this kind.")
    detail: str = Field(description="What is wrong with this job, in words.")
    code: Annotated[ErrorCode, WithJsonSchema({"type": "string", "examples": list(_ROWS)})] = Field(
        description="The stable error code. Programs should use it instead of the texts."
    )
    reason: str | None = Field(None, description="A more specific cause than `code`. Later releases may add values.")
    job_id: str | None = Field(description="The job's id; null if the message had no valid one.")
    session_id: str | None = Field(None, description="The job's session; null if it has none or could not be read.")
    retriable: bool = Field(description="Whether the same input may succeed later.")
    errors: list[ProblemError] | None = Field(
        None, description="The individual errors, each with its path in the input."
    )
    sample: int | None = Field(None, description="Index of the sample within a batch job.", ge=0)
    input_digest: str | None = Field(None, description="Digest of the publisher's name and the job's input.")
    publisher: str | None = Field(None, description="User that published the job; null if unknown.")
    model_name: str | None = Field(
        None, description="Name of the worker's model. Absent if the job failed before it reached a model."
    )
    context: ReturnedContext = None
    model_version: RepeatedVersion = None
    inference_time_ms: RepeatedInferenceTime = None
    timestamp: RepeatedTimestamp = None

    @property
    def remedy(self) -> str:
        """Advice on how to resolve the error."""
        row = error_row(self.code, self.reason)
        return (
            row.remedy
            if row
            else (
                "This error code is newer than the client: see the error's `detail` for the cause, or upgrade the "
                "client."
            )
        )


RATE_POINTER: Final = "global/core:sample_rate"


def model_rate(problem: Problem) -> float | None:
    """Return the model's sample rate in hertz from a `sample_rate_mismatch` problem, or None if it is absent."""
    for error in problem.errors or ():
        if error.pointer == RATE_POINTER and isinstance(error.expected, float | int) and error.expected > 0:
            return float(error.expected)
    return None
