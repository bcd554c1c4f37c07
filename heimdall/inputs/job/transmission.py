"""The unit of work in the client: a job, together with the context that was known when its input was read."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from pydantic import Field

from heimdall.errors import HeimdallError
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.receivers.assumptions import Assumptions
from heimdall.inputs.receivers.listed import frame_of
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.geo import Point
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.warnings import Warnings

Job = Capture | Arrivals


class LocalArrivals(Arrivals):
    """Times of arrival at receivers with local coordinates. The coordinate frame is not serialised."""

    frame: LocalFrame = Field(exclude=True)


def frame_of_job(job: Job | HeimdallError) -> LocalFrame | None:
    """Return a job's local coordinate frame, or None if its receivers have geographic positions."""
    if isinstance(job, Capture):
        return frame_of(job.receivers)
    return job.frame if isinstance(job, LocalArrivals) else None


@dataclass(slots=True)
class Receipt:
    """Counts the results or errors of one input that are still to be written, and calls `note` when none remain."""

    note: Callable[[], None]
    outstanding: int = 1

    def replace_one(self, parts: int) -> None:
        """Record that one pending job was split into `parts` jobs. Pass 0 to record that the job has finished."""
        self.outstanding += parts - 1
        if not self.outstanding:
            self.note()


@dataclass(slots=True)
class Transmission:
    """One transmission to locate: its recording or times of arrival, and the context from its input.

    Attributes:
        name: the transmission's name in its table, or the name of its file.
        job: the times of arrival or the recording, or the error that makes them unusable.
        place: the transmitter's known position, with `height_m` as the altitude, or None if the table has none.
        ignored: the receivers that were excluded from the job, each with the reason.
        source: the transmitter's name, if the input gives one.
        frame: the receivers' local coordinate frame. The default is the job's frame.
        job_id: the id for the job. By default, a new id is generated.
        start_s: the offset of the recording's first sample within its files, in seconds.
        middle: the centroid of all receivers in the table, including those that missed this transmission.
        time_s: the time of transmission from any origin, if neither a date nor the timestamps provide it.
        doubts: the warnings raised while reading.
        reread: a function that reads the recording again at another sample rate.
        receipt: tracks when an input from a watched folder has been fully processed.
        begins_track: whether to start a new track, because the source's earlier fixes may be another transmitter's.
        assumed: what was assumed while reading. It becomes a warning in the result if it matters to the fix.
        pooled: the number of transmissions whose times of arrival `job` combines, once `stationary` has been applied.
        has_moved: whether pooling began anew with this transmission, because its source has moved.
        unpooled: the transmission's own times of arrival, if `job` has pooled ones.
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
    doubts: Warnings | None = None
    reread: Callable[[float], Transmission] | None = None
    receipt: Receipt | None = None
    begins_track: bool = False
    assumed: Assumptions | None = None
    pooled: int | None = None
    has_moved: bool = False
    unpooled: Arrivals | None = None

    def __repr__(self) -> str:
        source = "" if self.source is None else f" of {self.source!r}"
        return f"<Transmission {self.name!r}{source}: {self.job!r}>"
