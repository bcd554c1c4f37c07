"""What goes through the client's steps: a job, with all that only the reader of its input knows."""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass

from pydantic import Field

from heimdall.capture import Capture
from heimdall.errors import HeimdallError
from heimdall.geo.local_frame import LocalFrame
from heimdall.receivers.listed import frame_of
from heimdall.wire.geo import Point
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver

Job = Capture | Arrivals


class LocalArrivals(Arrivals):
    """The stamps of receivers in local metres. The frame is no part of the body."""

    frame: LocalFrame = Field(exclude=True)


def frame_of_job(job: Job | HeimdallError) -> LocalFrame | None:
    """The frame of a job whose receivers were given in local metres."""
    if isinstance(job, Capture):
        return frame_of(job.receivers)
    return job.frame if isinstance(job, LocalArrivals) else None


@dataclass(slots=True)
class Receipt:
    """Notes that an input is done, once all that was cut from it has been answered and written."""

    note: Callable[[], None]
    outstanding: int = 1

    def replace_one(self, parts: int) -> None:
        """Replace one pending outcome with `parts` new ones. Pass 0 to mark it done."""
        self.outstanding += parts - 1
        if not self.outstanding:
            self.note()


@dataclass(slots=True)
class Transmission:
    """What the receivers heard of one transmission.

    Attributes:
        name: as in the table, or of the file.
        job: its arrivals or its recording; or what is wrong with them.
        place: its known position, with `height_m` as the altitude; None if the table states none.
        ignored: the receivers that were left out of the job, and why.
        source: the name of its transmitter, if that is stated.
        frame: of receivers in local metres; default: the job's.
        job_id: default: a new one.
        start_s: seconds of the files before the recording's first sample.
        middle: of all receivers of its table, of which only some may have heard it.
        time_s: when it was sent, from any origin, if neither a date nor its stamps tell that.
        doubts: code and text of each warning that its reader has raised.
        reread: reads it again at another sample rate.
        receipt: of a watched input.
        begins_track: whether the earlier fixes of its source may have been another transmitter's.
    """

    name: str
    job: Job | HeimdallError
    place: Point | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()
    source: str | None = None
    frame: LocalFrame | None = None
    _: KW_ONLY
    job_id: str | None = None
    start_s: float = 0.0
    middle: Point | None = None
    time_s: float | None = None
    doubts: Mapping[str, str] | None = None
    reread: "Callable[[float], Transmission] | None" = None
    receipt: Receipt | None = None
    begins_track: bool = False
