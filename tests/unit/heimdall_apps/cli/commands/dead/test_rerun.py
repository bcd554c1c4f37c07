"""Tests that `heimdall dead explain` repeats the worker's steps for time-of-arrival jobs."""

import json
import shutil
from dataclasses import asdict

import pytest

from heimdall.errors.jobs import NoCommonSignal
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.files import file_digest
from heimdall_apps.cli.commands.dead.rerun import work
from tests.support.graphs import record
from worker.rollout.onnx_file import read_onnx


@pytest.fixture
def steps(tmp_path):
    """Return a function that reruns a time-of-arrival job and returns each step's result."""
    shutil.copy(BUILTIN, tmp_path / "model.onnx")
    vectors = json.loads(read_onnx(BUILTIN).metadata[METADATA_KEY])["golden"]
    (tmp_path / "body").write_text(json.dumps(next(vector["arrivals"] for vector in vectors if "arrivals" in vector)))
    order = {"body": tmp_path / "body", "job_id": "a", "content_type": "application/json", "content_encoding": None}
    order |= {"headers": {}, "record": asdict(record(file_digest(BUILTIN))), "directory": tmp_path}

    def run():
        lines = []
        work(order, lines.append)
        return {line["step"]: line for line in lines if "ok" in line}

    return run


def test_rerun_of_a_time_of_arrival_job_succeeds_at_every_step(steps):
    """All steps succeed, and the report refers to times of arrival instead of samples."""
    found = steps()
    assert [step for step in found.values() if not step["ok"]] == []
    assert "times of arrival" in found["metadata"]["found"]
    assert "1 sigma" in found["fix"]["found"]


def test_rejection_after_inference_is_reproduced(steps, monkeypatch):
    """The rerun applies the same checks to the fix as a worker does."""

    def refuse(*_):
        raise NoCommonSignal("nothing in common")

    monkeypatch.setattr("heimdall.inference.fixes.assess", refuse)
    assert steps()["fix"]["code"] == "receiver_mismatch"
