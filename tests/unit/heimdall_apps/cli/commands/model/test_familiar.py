"""Tests of `heimdall model familiar`, which fits an out-of-distribution check to recordings."""

import json
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.files import MODEL_NAME
from heimdall.numerics.signal.signal_statistics import STATISTICS
from heimdall_apps.cli.commands.model.cli import app
from heimdall_apps.cli.commands.model.familiar import halves
from tests.support.graphs import load, metadata

JOBS = 60
LENGTH = 256


@pytest.fixture
def model(tmp_path: Path) -> Path:
    """Write a model for up to three receivers, whose contract already has a geometry check."""
    load(tmp_path, checks=[{"flag": "poor_geometry", "value": "dop", "above": 4}])
    return tmp_path / MODEL_NAME


@pytest.fixture
def recordings(tmp_path: Path) -> Path:
    """Write four recordings of sixty jobs each, with noise at various levels."""
    folder = tmp_path / "recordings"
    folder.mkdir()
    ranges = [{"sample_start": LENGTH * n, "sample_count": LENGTH} for n in range(JOBS)]
    for number in range(4):
        rng = np.random.default_rng(number)
        level = np.repeat(10 ** rng.uniform(-2, -0.5, (JOBS, 3)), LENGTH, axis=0)
        pairs = rng.standard_normal((JOBS * LENGTH, 3, 2)) * level[..., np.newaxis]
        (folder / f"r{number}.sigmf-data").write_bytes(pairs.astype("<f4").tobytes())
        document = metadata(3, **{"heimdall:samples": ranges})
        (folder / f"r{number}.sigmf-meta").write_text(json.dumps(document))
    return folder


def test_out_of_distribution_check_is_added_to_the_contract(model: Path, recordings: Path, tmp_path: Path) -> None:
    """The command adds an out-of-distribution check to the contract and keeps its existing checks.

    It warns that the 240 jobs in the test recordings give only a rough threshold.
    """
    out = tmp_path / "familiar.json"
    done = CliRunner().invoke(
        app,
        [
            "familiar",
            str(model),
            "--contract",
            str(model.with_name("contract.json")),
            str(recordings),
            "--false-alarm",
            "0.05",
            "-o",
            str(out),
        ],
    )
    assert done.exit_code == 0, done.output
    checks = ModelContract.model_validate_json(out.read_bytes()).checks
    assert [check.flag for check in checks] == ["poor_geometry", "unfamiliar"]
    assert checks[1].above
    assert "240 jobs" in done.output
    assert "imprecise" in done.output


def test_no_recording_is_used_both_for_fitting_and_for_setting_the_threshold() -> None:
    """The threshold must be set on recordings that were not used to fit the statistics."""
    recordings = [[np.full(len(STATISTICS), float(number))] * count for number, count in enumerate([5, 2, 2, 1])]
    first, second = halves(recordings)
    assert ([*first[:, 0]], [*second[:, 0]]) == ([0.0] * 5, [1.0, 1.0, 2.0, 2.0, 3.0])
    with pytest.raises(ValueError, match="give at least two recordings"):
        halves(recordings[:1])


def test_existing_output_file_is_not_overwritten(model: Path, recordings: Path, tmp_path: Path) -> None:
    """Without `--force`, the command exits with code 2 and leaves the file unchanged."""
    out = tmp_path / "familiar.json"
    out.write_text("mine")
    done = CliRunner().invoke(
        app,
        ["familiar", str(model), "--contract", str(model.with_name("contract.json")), str(recordings), "-o", str(out)],
    )
    assert (done.exit_code, out.read_text()) == (2, "mine")


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [("nothing.sigmf-meta", "no such file"), ("empty", "contains no .sigmf-meta or .sigmf-collection file")],
)
def test_missing_recordings_give_an_error_message(model: Path, tmp_path: Path, wrong: str, cause: str) -> None:
    """A missing file and an empty folder both exit with code 2, and the message names the path and its fault."""
    (tmp_path / "empty").mkdir()
    done = CliRunner().invoke(
        app, ["familiar", str(model), "--contract", str(model.with_name("contract.json")), str(tmp_path / wrong)]
    )
    assert done.exit_code == 2
    assert f"{tmp_path / wrong}: {cause}" in done.stderr


@pytest.mark.parametrize(
    ("count", "cause"), [(1, "at least two recordings"), (2, "needs at least 100 further jobs, but got 60")]
)
def test_too_few_jobs_are_reported(model: Path, recordings: Path, count: int, cause: str) -> None:
    """One recording cannot be split, and sixty jobs cannot set a threshold for a false-alarm rate of 1 %."""
    files = map(str, sorted(recordings.glob("*.sigmf-meta"))[:count])
    done = CliRunner().invoke(
        app, ["familiar", str(model), "--contract", str(model.with_name("contract.json")), *files]
    )
    assert done.exit_code == 2
    assert cause in " ".join(done.output.split())
