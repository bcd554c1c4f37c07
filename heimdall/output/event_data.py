"""What the maps, streams and Cursor on Target show of an answer: ids, ellipses, and rows of text."""

from typing import Final

import numpy as np

from heimdall.geo.ellipse import ErrorEllipse
from heimdall.output.terminal import details, format_cause, format_decimal, format_length
from heimdall.wire.events import SampleResult
from heimdall.wire.problems import Problem
from heimdall.wire.result import Coordinates, Ellipse, Fix, JobFields, LocalizationResult, SecondPosition

EARTH_RADIUS_M: Final = 6_371_008.8
Located = LocalizationResult | SampleResult
"""A fix of a job, or of one sample of a batch job."""


def fix_id(fix: Located) -> str:
    """The job id; with the sample's number if it was a batch job."""
    return f"{fix.job_id}/{fix.sample}" if isinstance(fix, SampleResult) else fix.job_id


def problem_id(problem: Problem) -> str:
    """Like `fix_id`, for a job or sample without a fix."""
    job = problem.job_id or "a job without an id"
    return job if problem.sample is None else f"{job}/{problem.sample}"


def largest_ellipse(fix: Fix | SecondPosition) -> Ellipse:
    """The ellipse of the highest confidence."""
    return max(fix.ellipses, key=lambda ellipse: ellipse.confidence)


def ellipse_ring(centre: Coordinates, ellipse: Ellipse | ErrorEllipse) -> list[tuple[float, float]]:
    """Latitudes and longitudes of a closed outline, on a sphere: for drawing only. Longitudes may exceed ±180°."""
    turn = np.linspace(0, 2 * np.pi, 65)
    along, across = ellipse.semi_major_m * np.cos(turn), ellipse.semi_minor_m * np.sin(turn)
    bearing = np.radians(ellipse.azimuth_deg) - np.arctan2(across, along)
    angle = np.minimum(np.hypot(along, across) / EARTH_RADIUS_M, np.pi / 2)
    sin, cos = np.sin(np.radians(centre.latitude)), np.cos(np.radians(centre.latitude))
    north = np.sin(angle) * np.cos(bearing)
    latitudes = np.arcsin(np.clip(sin * np.cos(angle) + cos * north, -1, 1))
    east = np.arctan2(np.sin(angle) * np.sin(bearing), cos * np.cos(angle) - sin * north)
    return list(zip(np.degrees(latitudes).tolist(), (centre.longitude + np.degrees(east)).tolist(), strict=True))


def fix_rows(fix: Fix, job: JobFields) -> list[tuple[str, str]]:
    """Labels and texts that describe a fix on a map."""
    model = job.model
    rows = [("Position", format_decimal(fix.position))]
    for ellipse in sorted(fix.ellipses, key=lambda ellipse: -ellipse.confidence):
        axes = f"{format_length(ellipse.semi_major_m)} x {format_length(ellipse.semi_minor_m)}"
        rows.append(
            (f"{ellipse.confidence * 100:g} % ellipse", f"semi-axes {axes}, azimuth {ellipse.azimuth_deg:.0f}°")
        )
    rows += [(label.capitalize(), value) for label, value in details(fix)]
    if job.center_frequency_hz is not None:
        rows.append(("Frequency", f"{job.center_frequency_hz / 1e6:.6f} MHz"))
    return [*rows, ("Model", f"{model.name} version {model.version} ({model.alias})")]


def problem_lines(problem: Problem) -> list[str]:
    """A problem in full, and its remedy."""
    lines = [f"{problem_id(problem)}: {problem.title} ({format_cause(problem)})", problem.detail]
    particulars = [error for error in problem.errors or () if error.detail != problem.detail]
    lines += [f"{error.pointer}: {error.detail}" if error.pointer else error.detail for error in particulars]
    return [*lines, f"What to do: {problem.remedy}"]
