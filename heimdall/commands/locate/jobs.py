"""What `heimdall locate` passes from its inputs to its outputs."""

from dataclasses import dataclass

from heimdall.capture import Capture
from heimdall.errors import HeimdallError
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver, JobResult


@dataclass(frozen=True, slots=True)
class Job:
    """A recording or a transmission to locate, or what is wrong with it.

    Attributes:
        name: of the file or the transmission.
        ignored: receivers that the reader has left out; they are added to the result.
        source: names the transmitter, for tracks.
    """

    name: str
    content: Capture | Arrivals | HeimdallError
    job_id: str | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()
    source: str | None = None


@dataclass(frozen=True, slots=True)
class Outcome:
    """A job with its result or error."""

    job: Job
    result: JobResult | HeimdallError
