"""Error codes, their table and the worker's exceptions match."""

from heimdall.job_errors import JobError
from heimdall.wire.problems import ERROR_TABLE, PROBLEM_TYPE_PREFIX, ErrorCode, Problem, error_row
from tests.contract.examples import ROOT


def job_errors() -> list[type[JobError]]:
    """Find all subclasses, direct and indirect."""
    found, open_ = [], [JobError]
    while open_:
        below = open_.pop().__subclasses__()
        found += below
        open_ += below
    return found


def test_every_code_has_a_row_and_every_row_is_complete() -> None:
    """Every code has a title and a remedy."""
    assert set(ERROR_TABLE) == set(ErrorCode)
    for code, row in ERROR_TABLE.items():
        assert row.code is code
        assert row.title
        assert row.remedy.endswith(".")


def test_every_job_error_has_a_code_of_its_own_and_every_code_an_exception() -> None:
    """Exceptions and rows match one to one."""
    codes = [error.code for error in job_errors() if error.reason is None]
    assert sorted(codes) == sorted(ErrorCode)


def test_what_an_exception_says_is_a_problem_of_the_wire() -> None:
    """The body that the exception writes is valid, and its type is the documented URN."""
    for error in job_errors():
        problem = Problem.model_validate(error("why").problem("job-1"))
        assert problem.type == PROBLEM_TYPE_PREFIX + problem.code
        assert problem.title == error_row(problem.code, problem.reason).title


def test_the_page_has_a_row_for_every_code() -> None:
    """docs/errors.md lists every code."""
    page = (ROOT / "docs/errors.md").read_text(encoding="utf-8")
    assert all(f"| `{code}` | {row.title} |" in page for code, row in ERROR_TABLE.items())
