"""The benchmark from its options to its report, with the shortest possible measurements."""

from dataclasses import replace
from pathlib import Path

import pytest

from bench import run
from bench.options import QUICK
from tests.support.own_servers import needs_own_servers

pytestmark = [pytest.mark.slow, needs_own_servers]


def test_rising_loads_and_queue_depths_are_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the full benchmark has these parts, so that an error in them would show after an hour."""
    monkeypatch.setattr(run, "OUT", tmp_path)
    monkeypatch.setattr(run, "SWEPT", "tiny")
    short = replace(QUICK, drain_s=0.5, sweep=(0.2,), sweep_s=0.5, depths=(100,))
    report = run.run(replace(short, workloads=("tiny",), subjects=("heimdall",), parts=("sweep", "depth")), ["bench"])
    [step] = report["workloads"]["tiny"]["sweep"]["subjects"]["heimdall"]
    assert step["success"] == 1.0
    assert len(step["p95_ms"]["raw"]) == len(report["depth"]["depths"]["100"]["cpu_us"]["raw"]) == short.repeats
    assert "Rising offered load" in (tmp_path / "report.md").read_text()
