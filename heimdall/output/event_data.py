"""The ids and ellipses in events, for all that show them: the terminal, the map and Cursor on Target."""

from heimdall.wire.events import SampleResult
from heimdall.wire.problems import Problem
from heimdall.wire.result import Ellipse, LocalizationResult

Located = LocalizationResult | SampleResult
"""A fix of a job, or of one sample of a batch job."""


def fix_id(fix: Located) -> str:
    """The job id; with the sample's number if it was a batch job."""
    return f"{fix.job_id}/{fix.sample}" if isinstance(fix, SampleResult) else fix.job_id


def problem_id(problem: Problem) -> str:
    """Like `fix_id`, for a job or sample without a fix."""
    job = problem.job_id or "a job without an id"
    return job if problem.sample is None else f"{job}/{problem.sample}"


def largest_ellipse(fix: Located) -> Ellipse:
    """The ellipse of the highest confidence."""
    return max(fix.ellipses, key=lambda ellipse: ellipse.confidence)
