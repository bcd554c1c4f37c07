"""Tests that a new model contract causes a warning exactly when it would reject jobs that were valid before."""

import json

import pytest

from heimdall.errors.jobs import JobError
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall.inference.parsing.reading import read_sigmf
from heimdall_apps.cli.commands.ctl.compatibility import newly_refused
from tests.support.models import contract, metadata, tone

SLOTS = metadata(3)["global"]["heimdall:receivers"]
JOB = read_sigmf(json.dumps(metadata(2)), tone(n=512, channels=2))


def changed(**changes):
    """Return the contract of a three-receiver model, with the given fields replaced."""
    return ModelContract.model_validate(contract(receivers={"slots": SLOTS}) | changes)


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"receivers": {"slots": SLOTS[1:]}}, "any of the receivers rx0 (it knows rx1, rx2)"),
        ({"receivers": {"slots": SLOTS, "min_present": 3}}, "fewer than 3 receivers"),
        (
            {"receivers": {"slots": [SLOTS[2] | {"id": "rx0"}, *SLOTS[1:]]}},
            "receiver rx0, whose position in the new contract differs by 19",
        ),
        ({"area": [100, 10, 101, 11]}, "500 km outside the new contract's area"),
        ({"sample_rate": 96_000}, "48000 Hz (it needs 96000 Hz)"),
        ({"min_samples": 513}, "below 513 samples per receiver (production: 512)"),
        ({"level": "dbm"}, "without full_scale_dbm"),
    ],
)
def test_a_stricter_contract_is_reported(changes, said):
    """Each change to the contract makes the worker reject a previously valid job, and causes exactly one warning."""
    Admission(changed()).check(JOB)
    with pytest.raises(JobError):
        Admission(changed(**changes)).check(JOB)
    (line,) = newly_refused(changed(), changed(**changes))
    assert said in line


@pytest.mark.parametrize(
    "changes",
    [{}, {"min_samples": 256}, {"sample_rate": 48_010}, {"area": [6, 44, 9, 46]}, {"receivers": {"set": {"max": 2}}}],
)
def test_a_contract_that_accepts_the_same_jobs_is_not_reported(changes):
    """There is no warning if requirements are loosened, or if they change by less than the worker's tolerances."""
    Admission(changed(**changes)).check(JOB)
    assert newly_refused(changed(), changed(**changes)) == []


def test_replacing_the_builtin_model_reports_the_new_restrictions():
    """Replacing the built-in model with a trained model gives warnings about the new restrictions on jobs.

    Unlike a trained model, the built-in model accepts any receivers, any rate and arrival times.
    """
    builtin = load_model(BUILTIN, SessionOptions())[0].contract
    text = "; ".join(newly_refused(builtin, changed()))
    assert all(kind in text for kind in ("other than rx0, rx1, rx2", "other than 48000 Hz", "times of arrival"))
    assert newly_refused(builtin, builtin) == []


def test_only_a_smaller_limit_on_times_of_arrival_is_reported():
    """A timing model for fewer receivers refuses jobs that production takes. One for more receivers does not."""
    builtin = load_model(BUILTIN, SessionOptions())[0].contract
    limits = builtin.receivers.set.model_copy(update={"max": 8})
    smaller = builtin.model_copy(update={"receivers": builtin.receivers.model_copy(update={"set": limits})})
    assert newly_refused(builtin, smaller) == ["jobs with more than 8 times of arrival (production: 32)"]
    assert newly_refused(smaller, builtin) == []
