"""Tests that the error codes, the error table and the worker's exception classes agree."""

from heimdall.errors.jobs import JobError
from heimdall.wire.problems import ERROR_TABLE, PROBLEM_TYPE_PREFIX, ErrorCode, Problem, error_row
from tests.support.checkout import ROOT


def job_errors() -> list[type[JobError]]:
    """Return all direct and indirect subclasses of `JobError`."""
    subclasses, pending = [], [JobError]
    while pending:
        below = pending.pop().__subclasses__()
        subclasses += below
        pending += below
    return subclasses


def test_every_error_code_has_a_title_and_a_remedy() -> None:
    """Every code has a title and a remedy."""
    assert set(ERROR_TABLE) == set(ErrorCode)
    for code, row in ERROR_TABLE.items():
        assert row.code is code
        assert row.title
        assert row.remedy.endswith(".")


def test_exception_classes_and_error_codes_correspond_one_to_one() -> None:
    """Each error code belongs to exactly one `JobError` subclass that has no more specific reason."""
    codes = [error.code for error in job_errors() if error.reason is None]
    assert sorted(codes) == sorted(ErrorCode)


def test_every_exception_produces_a_valid_problem_document() -> None:
    """Each job error serialises to a valid problem document whose type is the documented URN."""
    for error in job_errors():
        problem = Problem.model_validate(error("why").problem("job-1"))
        assert problem.type == PROBLEM_TYPE_PREFIX + problem.code
        assert problem.title == error_row(problem.code, problem.reason).title


def test_every_error_code_is_documented() -> None:
    """docs/errors.md lists every code."""
    page = (ROOT / "docs/errors.md").read_text(encoding="utf-8")
    assert all(f"| `{code}` | {row.title} |" in page for code, row in ERROR_TABLE.items())
