"""A job from delivery to settlement: its message, its samples and its outcome."""

import time
from dataclasses import dataclass, field
from typing import Final
from weakref import ref

import numpy as np
from blake3 import blake3
from numpy.typing import NDArray

from heimdall.job_errors import InferenceFailed, JobError
from heimdall.jobs.digests import input_digest
from heimdall.jobs.recording import Recording
from heimdall.locating.fixes import JobSpec, LocatedSample
from heimdall.model.outputs import Estimate
from heimdall.model.seating import ReceiverRows
from heimdall.wire.claim import claimed_digest
from heimdall.wire.job import JSON_CONTENT_TYPE, JobHeaders
from worker.amqp.message import Message
from worker.amqp.session import AmqpSession
from worker.batch.results.outcome import Outcome
from worker.jobs.encoding import decode_body, encoding_of
from worker.jobs.envelope import earlier_deliveries, job_id_of, read_envelope
from worker.jobs.media_type import media_type
from worker.jobs.reply_to import refuse_reply_to
from worker.rollout.versions import ModelVersion

_SUSPICIOUS_DELIVERIES: Final = 2
STEPS: Final = ("queue", "decode", "features", "inference", "geometry")
"""Steps of a micro-batch, in the order of `StageTimes`."""
_JSON_WEIGHT: Final = 8
"""Reading a byte of JSON takes this many times as long as reading a byte of IQ."""


@dataclass(eq=False, slots=True)
class Sample:
    """One sample of a job.

    Attributes:
        owner: weak reference to the job. A strong one would form a reference cycle, and keep the job's body in memory
            until the garbage collector runs.
        index: position within the job.
        length: samples per receiver.
        iq_count: complex numbers of all receivers together.
        seats: places of the receivers in the model's input, once assigned.
        clipped: whether the recording is clipped.
        front_key, row_key: cache keys; None if the cache is not used.
        row: the sample's row of raw model outputs, once computed or found in the cache.
        cache_hit: whether the row came from the cache.
        fix: position and covariance read from the row.
        flags: warnings about the fix.
        error: why the sample has no position, or None.
    """

    owner: "ref[Job]"
    index: int
    length: int = 0
    iq_count: int = 0
    seats: ReceiverRows | None = None
    clipped: bool = False
    front_key: bytes | None = None
    row_key: bytes | None = None
    row: dict[str, NDArray[np.generic]] | None = None
    cache_hit: bool = False
    fix: Estimate | None = None
    located: LocatedSample | None = None
    flags: tuple[str, ...] = ()
    error: JobError | None = None

    @property
    def job(self) -> "Job":
        """The job of this sample. Code that holds samples must also hold their jobs."""
        job = self.owner()
        assert job is not None
        return job


@dataclass(slots=True)
class StageTimes:
    """Seconds that a job spent in each step of its micro-batch."""

    queue: float = 0.0
    decode: float = 0.0
    features: float = 0.0
    inference: float = 0.0
    geometry: float = 0.0

    @property
    def seconds(self) -> tuple[float, ...]:
        """The values in the order of `STEPS`."""
        return self.queue, self.decode, self.features, self.inference, self.geometry


@dataclass(eq=False, slots=True, weakref_slot=True)
class Job:
    """A job from delivery to settlement. The first fields come with the message, the others are computed.

    Attributes:
        session: the session that delivered the message; only it can settle the message.
        message: the message as the broker delivered it.
        job_id: None if the message has no valid id.
        reply_to: None if the message has none, or if it was refused.
        headers: validated headers; defaults if they are invalid.
        problem: error in the message or its claim, or None.
        max_body_bytes: maximum size of the decompressed body.
        received: time of delivery, monotonic seconds.
        fetched: the dataset that the job's claim refers to, once fetched.
        decoded: the body, decompressed if necessary, once read.
        body_digest: BLAKE3 digest of the body.
        input_digest: digest of publisher, content type, metadata and body; part of the outcome.
        recording: the parsed recording, once read.
        version: the model version chosen for the job.
        samples: the samples of the recording, once read.
        error: why the whole job has no result, or None.
        outcome: the final result or error.
        batch_job_ids: ids of all jobs in the same micro-batch.
        timings: seconds spent in each step.
    """

    session: AmqpSession
    message: Message
    job_id: str | None
    reply_to: str | None
    headers: JobHeaders
    problem: JobError | None
    max_body_bytes: int
    received: float = field(default_factory=time.monotonic)
    fetched: bytes | None = None
    decoded: bytes | None = None

    body_digest: bytes = b""
    input_digest: str = ""
    recording: Recording | None = None
    version: ModelVersion | None = None
    samples: list[Sample] = field(default_factory=list)
    error: JobError | None = None
    outcome: Outcome | None = None
    batch_job_ids: tuple[str, ...] = ()
    timings: StageTimes = field(default_factory=StageTimes)

    def again(self) -> "Job":
        """A copy of the job without any computed fields."""
        return Job(
            self.session,
            self.message,
            self.job_id,
            self.reply_to,
            self.headers,
            self.problem,
            self.max_body_bytes,
            self.received,
            self.fetched,
            self.decoded,
        )

    @property
    def open(self) -> bool:
        """Whether the job is not settled yet."""
        return self.session.holds(self.message)

    @property
    def held(self) -> bool:
        """Whether the job is not settled yet, and its session can still settle it."""
        return self.open and not self.session.lost.is_set()

    @property
    def publisher(self) -> str | None:
        """The publishing user, validated by the broker; None if the message names none."""
        return self.message.user_id

    @property
    def content_type(self) -> str:
        """Media type of the body."""
        return media_type(self.message.content_type)

    @property
    def sigmf(self) -> str | bytes | None:
        """The `sigmf` header: unparsed JSON."""
        text = self.message.headers.get("sigmf")
        return text if isinstance(text, str | bytes) else None

    @property
    def body(self) -> bytes:
        """Body of the message, decompressed once it was read; empty if the job has a claim."""
        return self.message.body if self.decoded is None else self.decoded

    @property
    def dataset(self) -> bytes:
        """The dataset: the message's body, or the one fetched for its claim."""
        return self.body if self.fetched is None else self.fetched

    @property
    def compressed(self) -> bool:
        """Whether the body may still have to be decompressed."""
        return self.decoded is None and self.message.content_encoding is not None

    @property
    def weight_bytes(self) -> int:
        """Estimated cost of the job in bytes, used to size batches before the body is read."""
        if self.compressed:
            return self.max_body_bytes
        return len(self.dataset) * (_JSON_WEIGHT if self.content_type == JSON_CONTENT_TYPE else 1)

    @property
    def iq_count(self) -> int:
        """Complex numbers of all samples together."""
        return sum(sample.iq_count for sample in self.samples)

    @property
    def suspect(self) -> bool:
        """Whether the message was delivered at least twice before. It may have crashed a worker, so it runs alone."""
        return earlier_deliveries(self.message) >= _SUSPICIOUS_DELIVERIES

    @property
    def model_failures(self) -> int:
        """Number of samples on which the model failed."""
        return sum(isinstance(sample.error, InferenceFailed) for sample in self.samples)

    @property
    def session_id(self) -> str | None:
        """Session id from the header, or else from the JSON body."""
        return self.headers.session_id or (self.recording.session_id if self.recording else None)

    @property
    def capture_time(self) -> str | None:
        """Capture time from the recording, or else from the header."""
        return (self.recording.capture_time if self.recording else None) or self.headers.capture_time

    @property
    def cache_enabled(self) -> bool:
        """Whether the job allows cached results."""
        in_body = self.recording.cache_enabled if self.recording else None
        return self.headers.cache_enabled if in_body is None else in_body

    @property
    def spec(self) -> JobSpec:
        """What the result needs to know of the job, once it is read."""
        assert self.recording is not None
        return JobSpec(self.job_id or "", self.recording, self.headers, self.input_digest, self.publisher)

    def decode_body(self) -> None:
        """Decompress the message's body. Sets `error` if this fails."""
        if self.problem is not None or not self.compressed:
            return
        try:
            encoding = encoding_of(self.message.content_encoding)
            body = self.message.body
            self.decoded = body if encoding is None else decode_body(body, encoding, self.max_body_bytes)
        except JobError as error:
            self.error = self.error or error.detach_traceback()

    def digest_input(self) -> None:
        """Compute both digests. A claim that states its digest saves hashing the body."""
        claim = self.headers.claim
        stated = None if claim is None or self.body else claimed_digest(claim)
        self.body_digest = stated or blake3(self.body).digest()
        self.input_digest = input_digest(self.message.user_id, self.content_type, self.sigmf, self.body_digest)


def read_job(session: AmqpSession, message: Message, max_body_bytes: int) -> Job:
    """Create the job of a message without reading its body. Never raises: errors are stored in `problem`."""
    headers, problem = read_envelope(message, max_body_bytes)
    refused = refuse_reply_to(message.reply_to, message.user_id)
    reply_to = None if refused else message.reply_to
    return Job(session, message, job_id_of(message), reply_to, headers, refused or problem, max_body_bytes)
