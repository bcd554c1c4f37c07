"""The worker's own parts between stand-ins: every job of the counted batches is located, answered and settled."""

import subprocess
import sys

import pytest

from bench import instructions
from bench.workloads import WORKLOADS
from heimdall.model.files import MODEL_NAME


def test_what_is_counted_locates_every_job(tmp_path):
    """It ends with an error where a job is held, unanswered or failed: that would be cheaper."""
    (tmp_path / MODEL_NAME).write_bytes(WORKLOADS["tiny"].model().read_bytes())
    command = [sys.executable, "-m", "bench.instructions_child", "tiny", "2", str(tmp_path)]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr


def test_jobs_that_fail_are_not_counted(tmp_path):
    """Bodies of another workload do not fit the model."""
    (tmp_path / MODEL_NAME).write_bytes(WORKLOADS["network"].model().read_bytes())
    command = [sys.executable, "-m", "bench.instructions_child", "tiny", "1", str(tmp_path)]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode != 0
    assert "located" in run.stderr


@pytest.mark.slow
def test_a_job_takes_no_more_instructions_than_were_recorded():
    """A change that costs 5 % more is seen; `python -m bench.instructions --record` writes a meant one down."""
    reason, limit = instructions.unavailable(), instructions.recorded("tiny")
    if reason is not None or limit is None:
        pytest.skip(reason or f"no figure is recorded for {instructions.environment()}")
    assert instructions.per_job("tiny") <= 1.05 * limit
