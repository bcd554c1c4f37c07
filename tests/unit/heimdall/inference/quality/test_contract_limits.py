"""Tests for a fix's quality metrics and for the flags raised by the checks in a model contract."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall.inference.contract.checks import Check
from heimdall.inference.quality.contract_limits import NOTHING_TO_CHECK, _reason
from heimdall.numerics.signal.signal_statistics import STATISTICS, job_statistics
from heimdall.wire.result import LocalizationResult
from tests.support.graphs import Shape, load
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import located, result_of
from worker.store.cache import _read_row, _write_row

CONSISTENT: dict[str, Any] = {"flag": "inconsistent", "output": "confidence", "below": 0.01}
GEOMETRY: dict[str, Any] = {"flag": "poor_geometry", "value": "dop", "above": 4}


def statistics(mean: float, above: float) -> dict[str, Any]:
    """Build an out-of-distribution check that uses only the mean signal level."""
    block = {"names": ["level_db.mean"], "mean": [mean], "precision": [[1.0]]}
    return {"flag": "unfamiliar", "statistics": block, "above": above}


def result(folder: Path, *checks: dict[str, Any], consistency: float = 0.5, channels: int = 3) -> LocalizationResult:
    """Build a worker's result with these checks."""
    version = load(folder, Shape(confidence=consistency), checks=list(checks))
    return result_of(version, sigmf_message(channels))


def test_quality_is_none_if_the_contract_has_no_checks(tmp_path: Path) -> None:
    """No quality metrics are computed for a model without checks."""
    assert result(tmp_path).quality is None


def test_quality_metrics_are_reported_for_unflagged_fixes(tmp_path: Path) -> None:
    """A fix that passes all checks still includes its quality metrics."""
    found = result(tmp_path, CONSISTENT | {"below": 0.1}, statistics(-6.0, 1e6))
    assert found.quality is not None
    assert found.quality.consistency == pytest.approx(0.5)
    assert found.quality.unfamiliarity is not None
    assert found.quality.receivers_heard == 3
    assert 0 < (found.quality.gap_deg or 0) <= 360
    assert not {"inconsistent", "poor_geometry", "unfamiliar"} & set(found.flags)


@pytest.mark.parametrize(
    ("check", "consistency", "flag"),
    [
        (CONSISTENT, 0.001, "inconsistent"),
        (CONSISTENT, 0.02, None),
        (CONSISTENT, -1.0, None),
        (CONSISTENT, float("nan"), None),
        (GEOMETRY | {"above": 0.01}, 0.5, "poor_geometry"),
        (GEOMETRY | {"above": 1e6}, 0.5, None),
        ({"flag": "poor_geometry", "value": "gap_deg", "above": 359.9}, 0.5, None),
        ({"flag": "poor_geometry", "value": "axis_ratio", "above": 1.3}, 0.5, "poor_geometry"),
        (statistics(20.0, 30.0), 0.5, "unfamiliar"),
    ],
)
def test_quality_metric_beyond_its_threshold_flags_the_fix_with_a_reason(
    tmp_path: Path, check: dict[str, Any], consistency: float, flag: str | None
) -> None:
    """A value beyond its threshold sets a flag and adds a note, whereas an unknown value does neither."""
    found = result(tmp_path, check, consistency=consistency)
    assert found.quality is not None
    raised = {"inconsistent", "poor_geometry", "unfamiliar"} & set(found.flags)
    assert raised == ({flag} if flag else set())
    reasons = [note for note in found.quality.notes if note != NOTHING_TO_CHECK]
    assert len(reasons) == len(raised)
    assert all("above" in note or "below" in note for note in reasons)


def test_three_receivers_give_a_note_that_consistency_cannot_be_checked(tmp_path: Path) -> None:
    """With three receivers consistency cannot be checked; with two there is no dilution of precision either."""
    assert result(tmp_path, CONSISTENT).quality.notes == [NOTHING_TO_CHECK]  # type: ignore[union-attr]
    assert result(tmp_path, CONSISTENT, channels=2).quality.dop is None  # type: ignore[union-attr]
    assert result(tmp_path, GEOMETRY | {"above": 1e6}).quality.notes == []  # type: ignore[union-attr]


def test_degenerate_receiver_geometry_is_flagged_as_poor(tmp_path: Path) -> None:
    """An undefined dilution of precision is reported as None but treated as infinite by the check."""
    found = result(tmp_path, GEOMETRY, channels=2)
    assert found.quality is not None
    assert found.quality.dop is None
    assert "poor_geometry" in found.flags
    assert found.quality.notes == ["poor geometry of the receivers: the dilution of precision is inf, which is above 4"]


def test_job_without_receiver_positions_has_no_geometry_metrics(tmp_path: Path) -> None:
    """Without receiver positions, DOP and azimuthal gap are None, but consistency is still reported."""
    version = load(tmp_path, Shape(confidence=0.5), checks=[CONSISTENT, GEOMETRY])
    found = result_of(version, sigmf_message(3, info={"heimdall:receivers": None}))
    quality = found.quality
    assert quality is not None
    assert "poor_geometry" not in found.flags
    assert (quality.dop, quality.gap_deg) == (None, None)
    assert quality.consistency == pytest.approx(0.5)


def test_flags_counted_in_metrics_match_those_in_the_result(tmp_path: Path) -> None:
    """The flags recorded on the job for metrics are the same as those in the published result."""
    version = load(tmp_path, Shape(confidence=0.001), checks=[CONSISTENT])
    [job] = located(version, sigmf_message(3))
    assert list(job.flags) == LocalizationResult.model_validate_json(job.body).flags


def test_cached_model_output_includes_the_values_needed_for_quality_checks(tmp_path: Path) -> None:
    """A cache hit skips feature extraction, so the cache entry has to contain everything that the checks use."""
    version = load(tmp_path, Shape(confidence=0.5), checks=[CONSISTENT, statistics(-6.0, 30.0)])
    [job] = located(version, sigmf_message(3))
    row = job.located.results[0].output.row
    again = _read_row(_write_row(row))
    assert set(again) == {"position", "uncertainty", "confidence", *version.model.plan.measures}
    assert all(np.array_equal(again[name], row[name], equal_nan=True) for name in row)


def test_every_statistic_is_finite_for_silence_noise_and_tones() -> None:
    """`job_statistics` returns one finite value for each name in `STATISTICS`."""
    noise = np.random.default_rng(1).standard_normal((2, 3, 1000)).astype(np.float32)
    tone = np.exp(0.3j * np.arange(1000))[np.newaxis].astype(np.complex64)
    for samples in (np.zeros((2, 128), np.complex64), noise[0] + 1j * noise[1], tone):
        values = job_statistics(samples.astype(np.complex64))
        assert values.shape == (len(STATISTICS),)
        assert np.isfinite(values).all()


@pytest.mark.parametrize(
    ("check", "start"),
    [
        (CONSISTENT, "the receivers disagree: the model's output `confidence` is 0, which is below 0.01"),
        (
            CONSISTENT | {"flag": "poor_geometry"},
            "poor geometry of the receivers: the model's output `confidence` is 0, which is below 0.01",
        ),
        (GEOMETRY | {"value": "gap_deg"}, "poor geometry of the receivers: the azimuthal gap in degrees "),
        (GEOMETRY | {"value": "axis_ratio", "above": 1.3}, "poor geometry of the receivers: the ellipse's axis ratio "),
        (statistics(20.0, 30.0), "unlike the training data: the out-of-distribution score is "),
    ],
)
def test_quality_note_names_the_metric_that_failed(tmp_path: Path, check: dict[str, Any], start: str) -> None:
    """A note uses the metric's descriptive name if it has one, and otherwise the name of the model output."""
    quality = result(tmp_path, check, consistency=0.0).quality
    assert quality is not None
    assert quality.notes[0].startswith(start)


def test_only_the_solvers_consistency_is_called_a_p_value() -> None:
    """Another model's output need not be a probability, even if it sets the same flag."""
    solvers = Check.model_validate(CONSISTENT | {"output": "consistency"})
    assert (
        _reason(solvers, 0.001)
        == "the receivers disagree: the consistency test's p-value is 0.001, which is below 0.01"
    )
    assert "p-value" not in _reason(Check.model_validate(CONSISTENT), 0.001)
