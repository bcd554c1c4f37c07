"""What all outputs take: a fix or a problem for each transmission, with its name."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from geographiclib.geodesic import Geodesic

from heimdall.capture import Capture
from heimdall.output.event_data import Located, largest_ellipse, track_time
from heimdall.output.places import Position
from heimdall.output.wording import format_length, format_level
from heimdall.tracking.track import TrackPoint
from heimdall.wire.events import SampleResult
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, Fix, JobFields, JobResult
from heimdall.wire.time import later


class Mark(NamedTuple):
    """A known site to compare fixes with."""

    name: str
    at: Position

    def seen_from(self, fix: Fix) -> tuple[float, bool]:
        """Its distance from a fix in metres, and whether the largest ellipse holds it."""
        line = Geodesic.WGS84.Inverse(fix.position.latitude, fix.position.longitude, *self.at)
        ellipse = largest_ellipse(fix)
        off_axis = math.radians(line["azi1"] - ellipse.azimuth_deg)
        major_m, minor_m = ellipse.semi_major_m, ellipse.semi_minor_m
        reach = math.hypot(minor_m * math.cos(off_axis), major_m * math.sin(off_axis))
        return line["s12"], line["s12"] * reach < major_m * minor_m

    def compared_with(self, fix: Fix) -> str:
        """The same in words."""
        distance_m, inside = self.seen_from(fix)
        where = f"{'inside' if inside else 'outside'} the {format_level(largest_ellipse(fix))} ellipse"
        return f"{self.name} is {format_length(distance_m)} from the fix, {where}"


@dataclass(slots=True)
class Found:
    """A transmission that was located.

    Attributes:
        name: of the transmission, or of its file.
        source: names the transmitter.
        start_s: seconds of the recording that come before the part that was located.
        time_s: seconds on the input's own clock, if the fix has no date.
        track: of its source, after this fix.
        capture: what was located, for the page's evidence.
        truth: where the transmitter really is.
        marks: known sites to compare it with.
        channel: names the track of a fix without source and session.
    """

    name: str
    fix: Located
    source: str | None = None
    start_s: float = 0.0
    time_s: float | None = None
    track: TrackPoint | None = None
    capture: Capture | None = None
    truth: Position | None = None
    marks: Sequence[Mark] = ()
    channel: str | None = None

    @property
    def at(self) -> Position:
        """Latitude and longitude of the fix."""
        return self.fix.position.latitude, self.fix.position.longitude

    @property
    def label(self) -> str:
        """Its name, and its source if that says more."""
        return self.name if self.source in (None, self.name) else f"{self.name} ({self.source})"

    @property
    def track_name(self) -> str:
        """What its track is called."""
        return self.source or self.fix.session_id or self.channel or "track"

    @property
    def track_time(self) -> str | None:
        """The time of its track's latest fix; None without a track, or if the input has no dates."""
        return track_time(self.track) if self.track and self.time_s is None else None

    def mark_members(self) -> list[dict[str, object]]:
        """How it lies to each mark, as JSON shows it."""
        seen = ((mark.name, *mark.seen_from(self.fix)) for mark in self.marks)
        return [{"name": name, "distance_m": round(far_m, 3), "inside": inside} for name, far_m, inside in seen]


@dataclass(slots=True)
class Failed:
    """A transmission that could not be located."""

    name: str
    problem: Problem
    source: str | None = None


Entry = Found | Failed


def entries_of(name: str, answer: JobResult | SampleResult | Problem, source: str | None = None) -> list[Entry]:
    """One entry for an answer, or one for each sample of a batch job."""
    if isinstance(answer, Problem):
        return [Failed(name, answer, source)]
    if not isinstance(answer, BatchResult):
        begins_s, date = answer.begins_s(), answer.capture_time
        if begins_s and date:
            answer = answer.model_copy(update={"capture_time": later(date, begins_s)})
        return [Found(name, answer, source, time_s=None if date else begins_s)]
    job = {field: getattr(answer, field) for field in JobFields.model_fields}
    return [
        Failed(f"{name}[{one.sample}]", one, source)
        if isinstance(one, Problem)
        else Found(f"{name}[{one.sample}]", SampleResult.model_construct(**job, **dict(one)), source)
        for one in answer.predictions
    ]
