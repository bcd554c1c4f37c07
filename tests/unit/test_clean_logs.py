"""Tests of the check that fails a test on an alarming log."""

import json
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT
from tests.support.clean_logs import complaints_in

TRACEBACK = 'Traceback (most recent call last):\n  File "a.py", line 1\n    f()\nTypeError: numpy.float64'


@pytest.mark.parametrize(
    ("entry", "is_alarming"),
    [
        ({"level": "error", "event": "model.failed"}, True),
        ({"level": "info", "event": "job.failed", "exception": TRACEBACK}, True),
        ({"level": "warning", "event": "a.py:1: RuntimeWarning: overflow"}, True),
        ({"level": "warning", "event": "broker.lost", "reason": "ERROR"}, False),
        (TRACEBACK, True),
        ("WARNING: uvicorn.error: Invalid HTTP request received.", True),
        ("a.py:1: FutureWarning: this will change", True),
        ("listening on http://127.0.0.1:1", False),
    ],
)
def test_errors_tracebacks_and_warnings_of_libraries_are_alarming(entry, is_alarming):
    """A worker's own warnings are not: they report faults of its surroundings."""
    assert len(list(complaints_in(json.dumps(entry) if isinstance(entry, dict) else entry))) == is_alarming


SAMPLE = """
import sys, pytest
from heimdall_apps.stack.service import ServiceProcess

def run():
    service = ServiceProcess([sys.executable, "-c", "raise KeyError('provoked')"], {})
    service.start()
    service.wait(60)
    service.close()

def test_unaware(): run()

@pytest.mark.expects_log("provoked")
def test_aware(): run()

@pytest.mark.expects_log("another")
def test_mistaken(): run()
"""


@pytest.mark.slow
def test_only_a_test_that_expects_a_traceback_passes(tmp_path):
    """The log is read even though the test has deleted it."""
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    argv = [sys.executable, "-m", "pytest", "-p", "tests.support.clean_logs", "-rE", str(tmp_path / "test_sample.py")]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    errors = [line.split("::")[1].split()[0] for line in done.stdout.splitlines() if line.startswith("ERROR ")]
    assert errors == ["test_unaware", "test_mistaken"], done.stdout
