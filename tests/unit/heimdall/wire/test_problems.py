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


def test_error_table_has_an_entry_for_every_error_code():
    """`ERROR_TABLE` has exactly one entry for each `ErrorCode`."""
    assert set(ERROR_TABLE) == set(ErrorCode)
    assert all(row.code is code for code, row in ERROR_TABLE.items())


def test_all_errors_except_expired_are_dead_lettered():
    """Expired jobs are acknowledged; all other failed jobs are dead-lettered."""
    answered = {code for code, row in ERROR_TABLE.items() if row.disposition is Disposition.ANSWERED}
    assert answered == {ErrorCode.EXPIRED}


def test_only_expired_jobs_and_unavailable_claim_check_bodies_are_retriable():
    """A retry can succeed only if the job expired or its claim-check body could not be fetched."""
    retriable = {code for code, row in ERROR_TABLE.items() if row.retriable}
    assert retriable == {ErrorCode.EXPIRED, ErrorCode.CLAIM_UNAVAILABLE}


def test_every_error_code_has_a_title_and_a_remedy():
    """Each entry in `ERROR_TABLE` has a title, and a remedy that is written as a sentence."""
    assert all(row.title and row.remedy.endswith((".", ":")) for row in ERROR_TABLE.values())


def test_problem_details_round_trip():
    """A valid problem document is unchanged after parsing and serialising."""
    assert Problem.model_validate(PROBLEM).model_dump(exclude_none=True) | {"job_id": None} == PROBLEM


@pytest.mark.parametrize(
    "changes", [{"type": "about:blank"}, {"code": "Not a code"}, {"sample": -1}, {"retriable": None}]
)
def test_invalid_problem_details_are_rejected(changes):
    """A foreign type URI, malformed code, negative sample index or null `retriable` fails validation."""
    with pytest.raises(ValidationError):
        Problem.model_validate(PROBLEM | changes)
