"""The records that all output formats consume: a named fix or error for each transmission."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from heimdall.inputs.job.capture import Capture
from heimdall.numerics.geo.wgs84 import geodesic_between
from heimdall.numerics.tracking.track import TrackPoint
from heimdall.output.event_data import Located, largest_ellipse, track_time
from heimdall.output.places import Position
from heimdall.output.wording import format_length, format_level
from heimdall.wire.events import SampleResult
from heimdall.wire.problems import Problem
from heimdall.wire.result import BatchResult, Fix, JobFields, JobResult
from heimdall.wire.time import later


class Mark(NamedTuple):
    """A known site to compare fixes with."""

    name: str
    at: Position

    def seen_from(self, fix: Fix) -> tuple[float, bool]:
        """Return the site's distance from a fix in metres, and whether the fix's largest ellipse contains the site."""
        line = geodesic_between(fix.position.latitude, fix.position.longitude, *self.at)
        ellipse = largest_ellipse(fix)
        distance_m = math.hypot(line.east_m, line.north_m)
        off_axis = math.atan2(line.east_m, line.north_m) - math.radians(ellipse.azimuth_deg)
        major_m, minor_m = ellipse.semi_major_m, ellipse.semi_minor_m
        reach = math.hypot(minor_m * math.cos(off_axis), major_m * math.sin(off_axis))
        return distance_m, distance_m * reach < major_m * minor_m

    def compared_with(self, fix: Fix) -> str:
        """Describe how far the site is from a fix, and whether it lies inside the fix's largest ellipse."""
        distance_m, inside = self.seen_from(fix)
        where = f"{'inside' if inside else 'outside'} the {format_level(largest_ellipse(fix))} ellipse"
        return f"{self.name} is {format_length(distance_m)} from the fix, {where}"


@dataclass(slots=True)
class Found:
    """A transmission that was located.

    Attributes:
        name: the name of the transmission or of its file.
        source: the name of the transmitter.
        start_s: the offset of the located part within the recording.
        time_s: the time on the input's own clock, if the fix has no date.
        track: the state of the transmitter's track after this fix.
        capture: the samples that were located, for the plots in the HTML report.
        truth: the transmitter's true position.
        marks: known sites to compare the fix with.
        channel: the track name to use if the fix has neither a source nor a session.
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
        """The transmission's name, followed by the transmitter's name if that is different."""
        return self.name if self.source in (None, self.name) else f"{self.name} ({self.source})"

    @property
    def track_name(self) -> str:
        """The name of the track that this fix belongs to."""
        return self.source or self.fix.session_id or self.channel or "track"

    @property
    def track_time(self) -> str | None:
        """The time of the track's latest fix, or None if there is no track or the input has no dates."""
        return track_time(self.track) if self.track and self.time_s is None else None

    def mark_members(self) -> list[dict[str, object]]:
        """Return a JSON object for each known site, with its distance and whether it is inside the fix's ellipse."""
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
    """Convert a job's outcome to output entries: a single entry, or one per item of a batch job."""
    if isinstance(answer, Problem):
        return [Failed(name, answer, source)]
    if not isinstance(answer, BatchResult):
        begins_s, date = answer.begins_s(), answer.capture_time
        if begins_s and date:
            answer = answer.model_copy(update={"capture_time": later(date, begins_s)})
        return [Found(name, answer, source, time_s=None if date else begins_s)]
    job = {field: getattr(answer, field) for field in JobFields.model_fields}
    return [
        Failed(f"{name}[{outcome.sample}]", outcome, source)
        if isinstance(outcome, Problem)
        else Found(f"{name}[{outcome.sample}]", SampleResult.model_construct(**dict(outcome) | job), source)
        for outcome in answer.predictions
    ]
