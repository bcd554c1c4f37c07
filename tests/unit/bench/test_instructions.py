"""Tests for the benchmark that counts the worker's CPU instructions per job, using fake external services."""

import subprocess
import sys

import pytest

from bench import instructions
from bench.workloads import WORKLOADS
from heimdall.inference.model.files import MODEL_NAME


def test_instruction_benchmark_completes_every_job(tmp_path):
    """The benchmark exits with code 0, which means that every job was located, answered and acknowledged."""
    (tmp_path / MODEL_NAME).write_bytes(WORKLOADS["tiny"].model(tmp_path).read_bytes())
    command = [sys.executable, "-m", "bench.instructions_child", "tiny", "2", str(tmp_path)]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr


def test_instruction_benchmark_fails_if_jobs_fail(tmp_path):
    """The benchmark aborts if its jobs fail, here because they do not match the model.

    Counting failed jobs would understate the number of instructions per job.
    """
    (tmp_path / MODEL_NAME).write_bytes(WORKLOADS["network"].model(tmp_path).read_bytes())
    command = [sys.executable, "-m", "bench.instructions_child", "tiny", "1", str(tmp_path)]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode != 0
    assert "located" in run.stderr


@pytest.mark.slow
def test_instructions_per_job_do_not_exceed_the_recorded_baseline():
    """A job costs at most 5 % more instructions than the recorded baseline.

    After an intended change, update the baseline with `python -m bench.instructions --record`.
    """
    reason, limit = instructions.unavailable(), instructions.recorded("tiny")
    if reason is not None or limit is None:
        pytest.skip(reason or f"no figure is recorded for {instructions.environment()}")
    assert instructions.per_job("tiny") <= 1.05 * limit
