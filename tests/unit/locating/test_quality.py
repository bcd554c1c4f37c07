"""The quality of fixes, and the flags of a contract's checks."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall.dsp.signal_statistics import STATISTICS, job_statistics
from heimdall.locating.quality import NOTHING_TO_CHECK
from heimdall.model.measures import HEARD, UNFAMILIARITY
from heimdall.wire.result import LocalizationResult
from tests.support.graphs import Shape, load
from tests.support.runs import located, result_of
from tests.unit.jobs.messages import sigmf_message
from worker.store.cache import _read_row, _write_row

CONSISTENT: dict[str, Any] = {"flag": "inconsistent", "output": "confidence", "below": 0.01}
GEOMETRY: dict[str, Any] = {"flag": "poor_geometry", "value": "dop", "above": 4}


def statistics(mean: float, above: float) -> dict[str, Any]:
    """Build a check that uses only the level."""
    block = {"names": ["level_db.mean"], "mean": [mean], "precision": [[1.0]]}
    return {"flag": "unfamiliar", "statistics": block, "above": above}


def result(folder: Path, *checks: dict[str, Any], consistency: float = 0.5, channels: int = 3) -> LocalizationResult:
    """Build a worker's result with these checks."""
    version = load(folder, Shape(confidence=consistency), checks=list(checks))
    return result_of(version, sigmf_message(channels))


def test_without_checks_there_is_no_quality(tmp_path: Path) -> None:
    """It is null, and nothing is computed."""
    assert result(tmp_path).quality is None


def test_figures_are_given_flagged_or_not(tmp_path: Path) -> None:
    """Good fixes have the values, too."""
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
        (statistics(200.0, 30.0), 0.5, "unfamiliar"),
    ],
)
def test_a_flag_has_its_figure_and_its_reason(
    tmp_path: Path, check: dict[str, Any], consistency: float, flag: str | None
) -> None:
    """Flags are raised above or below the limit; unknown values raise none."""
    found = result(tmp_path, check, consistency=consistency)
    assert found.quality is not None
    raised = {"inconsistent", "poor_geometry", "unfamiliar"} & set(found.flags)
    assert raised == ({flag} if flag else set())
    reasons = [note for note in found.quality.notes if note != NOTHING_TO_CHECK]
    assert len(reasons) == len(raised)
    assert all("above" in note or "below" in note for note in reasons)


def test_three_receivers_are_said_to_leave_nothing_to_check(tmp_path: Path) -> None:
    """With three receivers consistency cannot be checked; with two there is no dilution of precision either."""
    assert result(tmp_path, CONSISTENT).quality.notes == [NOTHING_TO_CHECK]  # type: ignore[union-attr]
    assert result(tmp_path, CONSISTENT, channels=2).quality.dop is None  # type: ignore[union-attr]
    assert result(tmp_path, GEOMETRY | {"above": 1e6}).quality.notes == []  # type: ignore[union-attr]


def test_receivers_that_determine_no_position_are_poor_geometry(tmp_path: Path) -> None:
    """Their dilution of precision has no value, but counts as infinite."""
    found = result(tmp_path, GEOMETRY, channels=2)
    assert found.quality is not None
    assert found.quality.dop is None
    assert "poor_geometry" in found.flags
    assert found.quality.notes == ["poor geometry of the receivers: dilution inf, above 4"]


def test_jobs_without_named_receivers_have_no_geometry(tmp_path: Path) -> None:
    """The other values are there."""
    version = load(tmp_path, Shape(confidence=0.5), checks=[CONSISTENT, GEOMETRY])
    found = result_of(version, sigmf_message(3, info={"heimdall:receivers": None}))
    quality = found.quality
    assert quality is not None
    assert "poor_geometry" not in found.flags
    assert (quality.dop, quality.gap_deg) == (None, None)
    assert quality.consistency == pytest.approx(0.5)


def test_flags_are_counted_with_the_sample(tmp_path: Path) -> None:
    """The metrics agree with the result."""
    version = load(tmp_path, Shape(confidence=0.001), checks=[CONSISTENT])
    [job] = located(version, sigmf_message(3))
    assert list(job.flags) == LocalizationResult.model_validate_json(job.outcome.body).flags


def test_a_cached_row_carries_what_the_checks_need(tmp_path: Path) -> None:
    """A repeated input has no features, but the same quality."""
    version = load(tmp_path, Shape(confidence=0.5), checks=[CONSISTENT, statistics(-6.0, 30.0)])
    [job] = located(version, sigmf_message(3))
    row = job.computed.results[0].output.row
    again = _read_row(_write_row(row))
    assert set(again) == {"position", "uncertainty", "confidence", HEARD, UNFAMILIARITY}
    assert all((again[name] == row[name]).all() for name in row)


def test_every_statistic_is_finite_for_silence_noise_and_tones() -> None:
    """Each statistic has a name, and is finite."""
    noise = np.random.default_rng(1).standard_normal((2, 3, 1000)).astype(np.float32)
    tone = np.exp(0.3j * np.arange(1000))[np.newaxis].astype(np.complex64)
    for samples in (np.zeros((2, 128), np.complex64), noise[0] + 1j * noise[1], tone):
        values = job_statistics(samples.astype(np.complex64))
        assert values.shape == (len(STATISTICS),)
        assert np.isfinite(values).all()


@pytest.mark.parametrize(
    ("check", "start"),
    [
        (CONSISTENT, "the receivers disagree: consistency 0, below 0.01"),
        (CONSISTENT | {"flag": "poor_geometry"}, "poor geometry of the receivers: confidence 0, below 0.01"),
        (GEOMETRY | {"value": "gap_deg"}, "poor geometry of the receivers: gap in degrees "),
        (GEOMETRY | {"value": "axis_ratio", "above": 1.3}, "poor geometry of the receivers: axis ratio "),
        (statistics(200.0, 30.0), "unlike the training data: unfamiliarity "),
    ],
)
def test_a_reason_names_its_quantity(tmp_path: Path, check: dict[str, Any], start: str) -> None:
    """A figure without a name of its own has that of the graph's output."""
    quality = result(tmp_path, check, consistency=0.0).quality
    assert quality is not None
    assert quality.notes[0].startswith(start)
