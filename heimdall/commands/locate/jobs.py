"""What `heimdall locate` passes from its inputs to its outputs."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from heimdall.capture import Capture
from heimdall.errors import HeimdallError
from heimdall.locating.members import Members, encode_members, parse_members
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver, JobResult


@dataclass(slots=True)
class Job:
    """A recording or a transmission to locate, or what is wrong with it.

    Attributes:
        name: of the file or the transmission.
        ignored: receivers that the reader has left out; they are added to the result.
        source: names the transmitter, for tracks.
        start_s: time of the files before the capture's first sample.
    """

    name: str
    content: Capture | Arrivals | HeimdallError
    job_id: str | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()
    source: str | None = None
    start_s: float = 0.0


class Outcome:
    """A job with its result or error.

    Args:
        job: what was located.
        answer: the error, the result, or the members of a single fix's JSON. These become a result only if it is asked
            for, because that takes about as long as to locate time stamps.
    """

    __slots__ = ("_answer", "_members", "error", "job")

    def __init__(self, job: Job, answer: JobResult | HeimdallError | Members) -> None:
        self.job = job
        self.error = answer if isinstance(answer, HeimdallError) else None
        self._answer = answer
        self._members = answer if isinstance(answer, dict) else None

    @property
    def result(self) -> JobResult | HeimdallError:
        """The result, or the error."""
        if isinstance(self._answer, dict):
            self._answer, self._members = parse_members(self._answer), None
        return self._answer

    @property
    def members(self) -> Mapping[str, Any]:
        """The members of a result's JSON; quicker than `result`. `geojson` and geolocations may be encoded already."""
        if self._members is not None:
            return self._members
        assert not isinstance(self._answer, HeimdallError | dict), "an error has no members"
        return self._answer.model_dump(mode="json")

    def json(self, more: Mapping[str, Any] | None = None) -> bytes:
        """The JSON of a result, with `more` members if they are given."""
        return encode_members({**self.members, **more} if more else self.members)
