"""Helpers shared by the output formats, which derive ids, ellipses and descriptive text from results."""

import math
from typing import Final

import numpy as np

from heimdall.numerics.geo.ellipse import ErrorEllipse, chi_square_scale, principal_axes
from heimdall.numerics.geo.paths import MEAN_RADIUS_M
from heimdall.numerics.tracking.track import TrackPoint
from heimdall.output.places import Array, Position, whereabouts
from heimdall.output.problems import format_cause
from heimdall.output.wording import (
    details,
    format_frequency,
    format_length,
    format_level,
    format_model,
    format_place,
    format_position,
    format_quality,
    format_shape,
)
from heimdall.wire.events import SampleResult
from heimdall.wire.problems import Problem
from heimdall.wire.result import Candidate, Coordinates, Ellipse, Fix, JobFields, LocalizationResult, SecondPosition
from heimdall.wire.time import format_datetime_ns

Located = LocalizationResult | SampleResult
"""The fix of a single job, or of one item of a batch job."""
Receivers = dict[tuple[str, Position], bool]
"""Maps each receiver's (id, position) to whether it detected the signal."""
_RESTING_M_S: Final = 0.2
"""Speed below which a track is shown as at rest. It is far slower than walking."""


def fix_id(fix: Located) -> str:
    """Return the fix's job id, followed by its index if it belongs to a batch job."""
    return f"{fix.job_id}/{fix.sample}" if isinstance(fix, SampleResult) else fix.job_id


def problem_id(problem: Problem) -> str:
    """Return the failed job's id, followed by the item's index if it belongs to a batch job."""
    job = problem.job_id or "a job without an id"
    return job if problem.sample is None else f"{job}/{problem.sample}"


def receivers_of(fix: Fix) -> Receivers:
    """Return a fix's receivers that have known positions, and whether each detected the signal."""
    known = [(arrival.id, arrival.geolocation, arrival.heard) for arrival in fix.arrivals]
    known = known or [
        (receiver.id, receiver.geolocation, True) for receiver in fix.receivers_used if receiver.geolocation
    ]
    return {(name, (place.latitude, place.longitude)): heard for name, place, heard in known}


def largest_ellipse(fix: Fix | SecondPosition | Candidate) -> Ellipse:
    """Return the ellipse with the highest confidence level."""
    if isinstance(fix, Candidate):
        return fix.ellipse
    return max(fix.ellipses, key=lambda ellipse: ellipse.confidence)


def ellipse_at(ellipse: Ellipse, confidence: float) -> ErrorEllipse:
    """Rescale an ellipse to another confidence level. The axes are proportional to sqrt(-ln(1 - confidence))."""
    scale = math.sqrt(math.log1p(-confidence) / math.log1p(-ellipse.confidence))
    return ErrorEllipse(scale * ellipse.semi_major_m, scale * ellipse.semi_minor_m, ellipse.azimuth_deg, confidence)


def track_ellipse(fix: Fix, point: TrackPoint) -> ErrorEllipse:
    """Return a track's error ellipse, at the highest confidence level that its latest fix has."""
    confidence, axes = largest_ellipse(fix).confidence, principal_axes(point.covariance_m2)
    scale = float(chi_square_scale(confidence))
    return ErrorEllipse(scale * axes.sigma_major_m, scale * axes.sigma_minor_m, axes.azimuth_deg, confidence)


def format_motion(point: TrackPoint) -> str:
    """Format a track's number of fixes, with its speed and course if they are known."""
    fixes = "1 fix" if point.fixes == 1 else f"{point.fixes} fixes"
    if not point.speed_known:
        return f"{fixes}, speed unknown"
    speed = f"{point.speed_m_s:.1f} ± {point.speed_sigma_m_s:.1f} m/s"
    if point.course_known:
        return f"{fixes}, {speed}, course {point.course_deg:.0f}°"
    return f"{fixes}, {'at rest' if point.speed_m_s + point.speed_sigma_m_s < _RESTING_M_S else speed}"


def format_track(fix: Fix, point: TrackPoint) -> str:
    """Format a track's position, uncertainty and motion."""
    place = format_place(fix, Coordinates(latitude=point.latitude, longitude=point.longitude))
    return f"{place} ±{format_length(track_ellipse(fix, point).semi_major_m)}, {format_motion(point)}"


def track_time(point: TrackPoint) -> str:
    """Return the time of a track's latest fix in RFC 3339, rounded to microseconds."""
    return format_datetime_ns(round(point.time_s * 1e6) * 1000)


def ellipse_ring(centre: Coordinates | TrackPoint, ellipse: Ellipse | ErrorEllipse) -> list[tuple[float, float]]:
    """Return an ellipse's closed outline as (latitude, longitude) points.

    This assumes a spherical Earth, so use it only for drawing. Longitudes may exceed ±180°.
    """
    turn = np.linspace(0, 2 * np.pi, 65)
    along, across = ellipse.semi_major_m * np.cos(turn), ellipse.semi_minor_m * np.sin(turn)
    bearing = np.radians(ellipse.azimuth_deg) - np.arctan2(across, along)
    distance_m = np.minimum(np.hypot(along, across), np.pi / 2 * MEAN_RADIUS_M)
    latitudes, longitudes = moved((centre.latitude, centre.longitude), distance_m, bearing)
    return list(zip(latitudes.tolist(), longitudes.tolist(), strict=True))


def moved(start: tuple[float, float], distance_m: Array, bearing: Array) -> tuple[Array, Array]:
    """Return the latitudes and longitudes reached from `start` along great circles. Bearings are in radians."""
    sin, cos, angle = math.sin(math.radians(start[0])), math.cos(math.radians(start[0])), distance_m / MEAN_RADIUS_M
    north = np.sin(angle) * np.cos(bearing)
    east = np.arctan2(np.sin(angle) * np.sin(bearing), cos * np.cos(angle) - sin * north)
    return np.degrees(np.arcsin(np.clip(sin * np.cos(angle) + cos * north, -1, 1))), start[1] + np.degrees(east)


def ellipse_rows(fix: Fix) -> list[tuple[str, str]]:
    """Return a (label, text) row for each of a fix's ellipses, largest first."""
    ellipses = sorted(fix.ellipses, key=lambda ellipse: -ellipse.confidence)
    return [(f"{format_level(ellipse)} ellipse", format_shape(ellipse)) for ellipse in ellipses]


def fix_rows(fix: Fix, job: JobFields, start_s: float = 0.0) -> list[tuple[str, str]]:
    """Return (label, text) rows that describe a fix. `start_s` is the located part's offset in the recording."""
    rows = [("Position", format_position(fix)), ("Place", whereabouts(fix)), ("Transmitter", fix.caption())]
    rows += [*ellipse_rows(fix), *((label.capitalize(), value) for label, value in details(fix, start_s))]
    if fix.quality:
        rows.append(("Quality", format_quality(fix.quality)))
    if job.center_frequency_hz is not None:
        rows.append(("Frequency", format_frequency(job.center_frequency_hz)))
    return [(label, text) for label, text in (*rows, ("Model", format_model(job.model))) if text]


def problem_lines(problem: Problem) -> list[str]:
    """Format an error as lines of text, with all its details and the suggested remedy."""
    lines = [f"{problem_id(problem)}: {problem.title} ({format_cause(problem)})", problem.detail]
    particulars = [error for error in problem.errors or () if error.detail != problem.detail]
    lines += [f"{error.pointer}: {error.detail}" if error.pointer else error.detail for error in particulars]
    return [*lines, f"What to do: {problem.remedy}"]
