import pytest
from pydantic import ValidationError

from heimdall.wire.problems import ERROR_TABLE, PROBLEM_TYPE_PREFIX, Disposition, ErrorCode, Problem

PROBLEM = {
    "type": PROBLEM_TYPE_PREFIX + "expired",
    "title": "t",
    "detail": "d",
    "code": "expired",
    "job_id": None,
    "retriable": True,
}


def test_every_code_has_its_row():
    """The table has exactly one row per code."""
    assert set(ERROR_TABLE) == set(ErrorCode)
    assert all(row.code is code for code, row in ERROR_TABLE.items())


def test_only_an_expired_job_is_not_dead():
    """Expired jobs are acknowledged; all other failed jobs are dead-lettered."""
    answered = {code for code, row in ERROR_TABLE.items() if row.disposition is Disposition.ANSWERED}
    assert answered == {ErrorCode.EXPIRED}


def test_what_may_succeed_later():
    """Only jobs that expired, or whose claim could not be fetched, may succeed if sent again."""
    retriable = {code for code, row in ERROR_TABLE.items() if row.retriable}
    assert retriable == {ErrorCode.EXPIRED, ErrorCode.CLAIM_UNAVAILABLE}


def test_every_row_says_what_to_do():
    """Each code has a title and a remedy."""
    assert all(row.title and row.remedy.endswith((".", ":")) for row in ERROR_TABLE.values())


def test_a_problem_reads_back():
    """Written problem details are valid."""
    assert Problem.model_validate(PROBLEM).model_dump(exclude_none=True) | {"job_id": None} == PROBLEM


@pytest.mark.parametrize(
    "changes", [{"type": "about:blank"}, {"code": "Not a code"}, {"sample": -1}, {"retriable": None}]
)
def test_a_wrong_problem_does_not_validate(changes):
    """Foreign types, malformed codes and impossible sample names are refused."""
    with pytest.raises(ValidationError):
        Problem.model_validate(PROBLEM | changes)
