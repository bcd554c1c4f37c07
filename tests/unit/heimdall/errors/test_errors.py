import pickle

import pytest

from heimdall.errors import HeimdallError, LocalizationError, LocalizationTimeout, ModelRejected
from heimdall.errors import jobs as errors
from heimdall.errors.jobs import InternalError, JobError
from heimdall.wire.problems import ErrorCode, Problem, ProblemError, error_row
from worker.runtime.errors import Unavailable

JOB_ERRORS = [value for value in vars(errors).values() if isinstance(value, type) and issubclass(value, JobError)]


def test_every_code_has_its_exception():
    """Each error code has exactly one exception class, not counting `JobError` and classes with a `reason`."""
    codes = [error.code for error in JOB_ERRORS if error is not JobError and error.reason is None]
    assert sorted(codes) == sorted(ErrorCode)


@pytest.mark.parametrize("error", JOB_ERRORS)
@pytest.mark.parametrize("job_id", ["job-1", None])
def test_problem_document_matches_the_wire_format(error, job_id):
    """Every error gives valid problem details with the title of its code."""
    particular = ProblemError(detail="d", pointer="global/core:sample_rate", expected=48_000.0)
    written = error("what was wrong", [particular]).problem(job_id)
    problem = Problem.model_validate(written)
    assert (problem.code, problem.detail, problem.job_id) == (error.code, "what was wrong", job_id)
    assert problem.type == f"urn:heimdall:problem:{error.code}"
    assert problem.title == error_row(error.code, error.reason).title
    assert problem.retriable is error_row(error.code, error.reason).retriable
    assert problem.errors == [particular]


def test_problem_without_field_errors_omits_the_errors_list():
    """The `errors` field is left out instead of being an empty list."""
    assert "errors" not in InternalError("x").problem("j")


def test_outage_and_model_rejection_are_not_job_errors():
    """`Unavailable` and `ModelRejected` are never sent as the outcome of a job."""
    for error in (Unavailable("x"), ModelRejected("x")):
        assert isinstance(error, HeimdallError)
        assert not isinstance(error, JobError)
    assert ModelRejected("golden[0]").reason == str(ModelRejected("golden[0]")) == "golden[0]"
    assert str(InternalError("x")) == "x"


@pytest.mark.parametrize(
    "error",
    [
        LocalizationTimeout("job-1", "none came", confirmed=False),
        LocalizationError(Problem.model_validate(InternalError("what was wrong").problem("job-1"))),
    ],
)
def test_client_errors_can_be_pickled(error):
    """An error keeps its type, message and attributes when it is returned from a process pool."""
    again = pickle.loads(pickle.dumps(error))
    assert (type(again), str(again), vars(again)) == (type(error), str(error), vars(error))
