"""End-to-end test of the benchmark, using the shortest possible measurements."""

import json
import os

import pytest

from bench import __main__ as command
from tests.support.own_servers import needs_own_servers

pytestmark = [pytest.mark.slow, needs_own_servers]


def test_every_metric_is_measured_in_every_round(tmp_path, monkeypatch):
    """Each round measures every metric, including the under-load metrics of the full benchmark."""
    monkeypatch.setattr(command, "OUT", tmp_path)
    arguments = ["--workloads", "tiny", "--under-load", "tiny", "--peers", "--rounds", "1", "--processes", "1"]
    assert command.main(arguments) == 0
    turns = json.loads((tmp_path / "report.json").read_text())["turns"]["tiny"]
    assert set(turns["plain_script"]) == {"jobs_per_s", "cpu_us", "broker_cpu_us", "files_cpu_us", "p95_ms"}
    assert set(turns["heimdall"]) > {*turns["plain_script"], "peak_jobs_per_s", "overloaded_jobs_per_s"}
    assert ("own_cores_overloaded_jobs_per_s" in turns["heimdall"]) == (len(os.sched_getaffinity(0)) > 1)
    assert all(len(values) == 1 for figures in turns.values() for values in figures.values())
    assert "at 120 % load" in (tmp_path / "report.md").read_text()
