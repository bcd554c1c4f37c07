"""The headline figures reach the README and the benchmarks as they were measured."""

import asyncio
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from bench.load import __main__ as load
from bench.load import callers
from bench.load.callers import Call, Callers
from docs import measured

FILES = (measured.FILE, "README.md", "docs/benchmarks.md")


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the figures and their pages, on a machine with four cores."""
    (tmp_path / "docs").mkdir()
    for name in FILES:
        shutil.copy(measured.ROOT / name, tmp_path / name)
    monkeypatch.setattr(load, "stamp", lambda: {"release": "9.9", "cores": 4, "processor": "Z80"})
    return tmp_path


@pytest.mark.parametrize(
    ("latency_s", "headline", "cell"),
    [
        (0.111, "**kept**: P95 111 ms", "111 / 111 / 111: kept"),
        (0.333, "**missed**: P95 333 ms, mean 333 ms", "333 / 333 / 333: needs 5 cores"),
        (0.666, "**missed**: P95 666 ms", "666 / 666 / 666: needs 9 cores"),
    ],
)
def test_published_run_shows_its_verdict_size_and_machine(root: Path, latency_s: float, headline: str, cell: str):
    """Both pages get the run's own figures, and the runs of other models stay."""
    assert load.publish("resnet_int8", {"queue, SigMF": [Call(latency_s)] * 7}, "5.1", root) == 0
    assert f"| 100 requests at once: quantised ResNet-18 | {headline} |" in (root / "README.md").read_text("utf-8")
    page = (root / "docs/benchmarks.md").read_text("utf-8")
    (row,) = [line for line in page.splitlines() if line.startswith("| queue, SigMF |")]
    assert " or 7 |" in row
    assert row.endswith(f"| {cell} |")
    assert "Heimdall 9.9 and RabbitMQ 5.1, on 4 cores (Z80)" in page
    assert measured.read(root)["load"]["scene"] == measured.read()["load"]["scene"]


def test_readme_says_which_figures_come_from_which_machine(root: Path):
    """Latency and throughput are published separately, so their machines can differ."""
    for model in measured.MODELS:
        load.publish(model, {"behind 1,500 jobs": [Call(0.1)]}, "5.1", root)
    assert "Latency was measured on 4 cores (Z80), and throughput on " in (root / "README.md").read_text("utf-8")


def test_run_with_a_failed_request_is_not_published(root: Path):
    """The manual says that all requests succeeded."""
    assert load.publish("scene", {"queue, SigMF": [Call(0.1), Call(0.1, "expired")]}, "5.1", root) == 1
    assert measured.read(root) == measured.read()


@pytest.mark.parametrize("option", ["--workload=tiny", "--model=net.onnx", "--amqp-url=amqp://localhost:1/"])
def test_only_the_cases_of_the_manual_can_be_published(option: str, capsys: pytest.CaptureFixture[str]):
    """Another model or deployment would appear under the name of the built-in model."""
    with pytest.raises(SystemExit):
        load.main(["--publish", option])
    assert "--publish takes" in capsys.readouterr().err


@pytest.mark.parametrize(("lasts_for_calls", "backlogs"), [(10, 10), (0, 100)])
def test_backlog_case_makes_a_hundred_calls_and_none_after_its_backlog(lasts_for_calls, backlogs, monkeypatch):
    """A backlog that is soon gone gets fewer calls, so more backlogs are published."""
    monkeypatch.setattr(callers, "BACKLOG", 0)
    monkeypatch.setattr(callers, "_INTERVAL_S", 0.0)
    asked = []

    async def ask(job, **_):
        asked.append(job)
        goal = asked.count("normal") * lasts_for_calls
        for _ in range(1000):
            if job == "normal" and asked.count("urgent") < goal:
                await asyncio.sleep(0)
        return SimpleNamespace(body=b'{"position": {}, "cache_hit": false}')

    client, jobs = Mock(ask=ask, sender=AsyncMock), Mock(sigmf=lambda priority="urgent": priority)
    jobs.json.return_value.body = b""
    calls = asyncio.run(Callers(client, Mock(), None, jobs, 1).cases()["behind 0 jobs"]())
    assert (len(calls), asked.count("normal")) == (100, backlogs)


def test_error_of_the_real_recordings_is_that_of_the_manual():
    """The README repeats the figure that stands with its method."""
    page = " ".join((measured.ROOT / "docs/builtin-model.md").read_text("utf-8").split())
    assert f"The error is {measured.read()['accuracy']['dcf77_km']} km" in page
