"""The `checks` of a contract, and the measure of familiar jobs."""

from typing import Any

import numpy as np
import pytest
from pydantic import ValidationError

from heimdall.dsp.signal_statistics import SEGMENT, STATISTICS, job_statistics
from heimdall.model.contract.checks import Check
from heimdall.model.contract.document import ModelContract
from heimdall.model.measures import Familiarity, fit
from tests.support.graphs import contract

BLOCK: dict[str, Any] = {"names": ["level_db.mean", "snr_db.std"], "mean": [0, 0], "precision": [[1, 0.5], [0.5, 1]]}


@pytest.mark.parametrize(
    ("check", "complaint"),
    [
        ({"flag": "strange", "value": "dop", "above": 4}, "flag"),
        ({"flag": "poor_geometry", "value": "dop"}, "above and below"),
        ({"flag": "poor_geometry", "value": "dop", "above": 4, "below": 3}, "above and below"),
        ({"flag": "poor_geometry", "above": 4}, "exactly one of output"),
        ({"flag": "poor_geometry", "value": "dop", "output": "p", "above": 4}, "exactly one of output"),
        ({"flag": "poor_geometry", "value": "height", "above": 4}, "value"),
        ({"flag": "unfamiliar", "statistics": BLOCK | {"names": ["colour", "level_db.mean"]}, "above": 1}, "colour"),
        ({"flag": "unfamiliar", "statistics": BLOCK | {"mean": [0]}, "above": 1}, "mean of 2"),
        ({"flag": "unfamiliar", "statistics": BLOCK | {"precision": [[1, 0], [2, 1]]}, "above": 1}, "symmetric"),
    ],
)
def test_a_check_that_cannot_be_is_refused(check: dict[str, Any], complaint: str) -> None:
    """Errors are found when the contract is read."""
    with pytest.raises(ValidationError, match=complaint):
        ModelContract.model_validate(contract(checks=[check]))


def test_a_flag_has_one_check() -> None:
    """Two checks could contradict each other."""
    check = {"flag": "poor_geometry", "value": "dop", "above": 4}
    with pytest.raises(ValidationError, match="twice"):
        ModelContract.model_validate(contract(checks=[check, check]))


def test_outputs_and_lengths_are_those_that_checks_need() -> None:
    """The outputs of checks are read, too, and statistics need a segment."""
    checks = [
        {"flag": "inconsistent", "output": "p", "below": 0.01},
        {"flag": "unfamiliar", "statistics": BLOCK, "above": 1},
    ]
    read = ModelContract.model_validate(
        contract(checks=checks, min_samples=1, inputs={"mask": contract()["inputs"]["mask"]})
    )
    assert read.outputs == ("position", "uncertainty", "p")
    assert read.required_samples == SEGMENT


def signals(seed: int, count: int, carrier: float = 0.0) -> np.ndarray:
    """Build statistics of jobs: four receivers with noise at various levels, and a carrier with this share."""
    rng = np.random.default_rng(seed)
    jobs = []
    for _ in range(count):
        noise = rng.standard_normal((4, 1024)) + 1j * rng.standard_normal((4, 1024))
        tone = carrier * np.exp(0.7j * np.arange(1024))
        jobs.append(job_statistics(((noise + tone) * 10 ** rng.uniform(-1, 1, (4, 1))).astype(np.complex64)))
    return np.array(jobs)


def test_the_limit_flags_as_many_held_out_jobs_as_it_says_and_all_strange_ones() -> None:
    """The stated share of familiar jobs is flagged, and nearly every carrier in noise."""
    check = fit(signals(1, 400), signals(2, 400), 0.02)
    assert check.statistics is not None
    familiarity = Familiarity(check.statistics)
    fresh = np.mean([check.raised(familiarity(one)) for one in signals(3, 400)])
    assert fresh < 0.06
    assert np.mean([check.raised(familiarity(one)) for one in signals(4, 50, carrier=1.0)]) > 0.95


def test_a_fit_survives_the_contract() -> None:
    """A fit written to a contract and read again gives the same distances."""
    check = fit(signals(1, 100), signals(2, 100), 0.05)
    read = Check.model_validate_json(check.model_dump_json(exclude_none=True))
    assert read == check


def test_a_fit_uses_each_quantity_once() -> None:
    """Entropy and correlation are used in decibels only; the linear figures would add nothing."""
    check = fit(signals(1, 100), signals(2, 100), 0.05)
    assert check.statistics is not None
    assert set(STATISTICS) - set(check.statistics.names) == {
        f"{figure}.{over}" for figure in ("entropy", "correlation") for over in ("mean", "std", "worst")
    }


def test_too_few_jobs_are_refused() -> None:
    """The minimum depends on the number of statistics and the requested share."""
    jobs = np.zeros((50, len(STATISTICS)))
    with pytest.raises(ValueError, match="too few"):
        fit(jobs[:40], jobs, 0.05)
    with pytest.raises(ValueError, match="at least 100"):
        fit(jobs, jobs, 0.01)
