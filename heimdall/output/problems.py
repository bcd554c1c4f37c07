"""Format errors as text. Every command imports this module at startup, so it must not import numpy."""

from rich.console import Group, RenderableType
from rich.text import Text

from heimdall.errors import HeimdallError, LocalizationError
from heimdall.errors.message import for_command
from heimdall.wire.problems import Problem, ProblemError
from heimdall.wire.text import printable


def format_cause(problem: Problem) -> str:
    """Format a problem's error code, and its reason if it has one."""
    return f"{problem.code}, {problem.reason}" if problem.reason else problem.code


def format_problem(problem: Problem) -> str:
    """Format a problem's title, cause and detail as one line."""
    return f"{problem.title} ({format_cause(problem)}): {problem.detail}"


def describe_error(name: str, error: HeimdallError) -> RenderableType:
    """Format an error with its remedy."""
    name = name or "heimdall"
    if not isinstance(error, LocalizationError):
        return Text(printable(f"{name}: {for_command(error)}"), style="red")
    return Group(*_problem_lines(name, error.problem), Text(f"  what to do: {error.remedy}"))


def _problem_lines(name: str, problem: Problem) -> list[RenderableType]:
    lines: list[RenderableType] = [
        Text.assemble((printable(f"{name}: {problem.title}"), "bold red"), f" ({printable(format_cause(problem))})"),
        Text(f"  {printable(problem.detail)}"),
    ]
    lines += [
        Text(f"  - {printable(line)}") for error in problem.errors or () if (line := _particular(error, problem.detail))
    ]
    if problem.job_id is not None:
        lines.append(Text(f"  job {printable(problem.job_id)}", style="dim"))
    return lines


def _particular(error: ProblemError, detail: str) -> str:
    """Format one item of a problem's `errors`, omitting text that repeats `detail`. The result may be empty."""
    expected = None if error.expected is None else f"expected: {error.expected}"
    other = None if error.detail == detail else error.detail
    return ": ".join(part for part in (error.pointer, other, expected) if part)
