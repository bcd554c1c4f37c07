"""Tests for the `checks` section of a model contract and for out-of-distribution detection."""

from typing import Any

import numpy as np
import pytest
from pydantic import ValidationError

from heimdall.inference.contract.checks import Check
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.familiarity import Familiarity, fit
from heimdall.numerics.signal.signal_statistics import SEGMENT, STATISTICS, job_statistics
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
        ({"flag": "unfamiliar", "statistics": BLOCK | {"mean": [0]}, "above": 1}, "`mean` must have 2"),
        ({"flag": "unfamiliar", "statistics": BLOCK | {"precision": [[1, 0], [2, 1]]}, "above": 1}, "symmetric"),
    ],
)
def test_invalid_check_is_rejected(check: dict[str, Any], complaint: str) -> None:
    """An invalid check is detected when the contract is parsed."""
    with pytest.raises(ValidationError, match=complaint):
        ModelContract.model_validate(contract(checks=[check]))


def test_two_checks_for_the_same_flag_are_rejected() -> None:
    """Each flag may have only one check, because two checks could contradict each other."""
    check = {"flag": "poor_geometry", "value": "dop", "above": 4}
    with pytest.raises(ValidationError, match="twice"):
        ModelContract.model_validate(contract(checks=[check, check]))


def test_contract_checks_add_required_model_outputs_and_a_minimum_recording_length() -> None:
    """A check's output is added to the model outputs, and a statistics check requires `SEGMENT` samples."""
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
    """Return the statistics of `count` jobs, each with four receivers of noise plus a carrier of given amplitude."""
    rng = np.random.default_rng(seed)
    jobs = []
    for _ in range(count):
        noise = rng.standard_normal((4, 1024)) + 1j * rng.standard_normal((4, 1024))
        tone = carrier * np.exp(0.7j * np.arange(1024))
        jobs.append(job_statistics(((noise + tone) * 10 ** rng.uniform(-1, 1, (4, 1))).astype(np.complex64)))
    return np.array(jobs)


def test_fitted_threshold_flags_few_normal_jobs_and_nearly_all_anomalous_ones() -> None:
    """About the requested fraction of normal jobs is flagged, and over 95 % of jobs with an added carrier."""
    check = fit(signals(1, 400), signals(2, 400), 0.02)
    assert check.statistics is not None
    familiarity = Familiarity(check.statistics)
    fresh = np.mean([check.raised(familiarity(job)) for job in signals(3, 400)])
    assert fresh < 0.06
    assert np.mean([check.raised(familiarity(job)) for job in signals(4, 50, carrier=1.0)]) > 0.95


def test_fitted_check_round_trips_through_json() -> None:
    """A fitted check is unchanged after it has been serialised and parsed again."""
    check = fit(signals(1, 100), signals(2, 100), 0.05)
    read = Check.model_validate_json(check.model_dump_json(exclude_none=True))
    assert read == check


def test_out_of_distribution_check_is_fitted_without_redundant_statistics() -> None:
    """The fit uses entropy and correlation in decibels only, because their linear versions add nothing."""
    check = fit(signals(1, 100), signals(2, 100), 0.05)
    assert check.statistics is not None
    assert set(STATISTICS) - set(check.statistics.names) == {
        f"{figure}.{over}" for figure in ("entropy", "correlation") for over in ("mean", "std", "worst")
    }


def test_fitting_with_too_few_jobs_is_rejected() -> None:
    """Fitting an out-of-distribution check on too few jobs raises an error.

    The minimum number of jobs depends on the number of statistics and the requested false-alarm rate.
    """
    jobs = np.zeros((50, len(STATISTICS)))
    with pytest.raises(ValueError, match="too few"):
        fit(jobs[:40], jobs, 0.05)
    with pytest.raises(ValueError, match="at least 100"):
        fit(jobs, jobs, 0.01)
