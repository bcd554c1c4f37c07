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


def runs(*latencies_s: float, case: str = "queue, SigMF") -> list[load.Run]:
    """Return one run of seven calls for each latency."""
    return [load.Run({case: [Call(latency_s)] * 7}, "5.1") for latency_s in latencies_s]


@pytest.mark.parametrize(
    ("latencies_s", "headline", "cell"),
    [
        ((0.111, 0.9, 0.1), "111 ms | kept | 4", "111 / 111 (100 to 900) / 111: kept"),
        (
            (0.1, 0.333, 0.4),
            "333 ms | **missed**, mean 333 ms | about 5",
            "333 / 333 (100 to 400) / 333: needs 5 cores",
        ),
        ((0.7, 0.2, 0.666), "666 ms | **missed** | about 9", "666 / 666 (200 to 700) / 666: needs 9 cores"),
    ],
)
def test_pages_show_the_median_run_with_its_verdict_range_and_machine(root: Path, latencies_s, headline, cell):
    """Neither the best nor the last run decides, and the runs of other models stay."""
    assert load.publish("resnet_int8", runs(*latencies_s), root) == 0
    assert f"| quantised ResNet-18 | {headline} |" in (root / "README.md").read_text("utf-8")
    page = (root / "docs/benchmarks.md").read_text("utf-8")
    (row,) = [line for line in page.splitlines() if line.startswith("| queue, SigMF |")]
    assert " or 7 |" in row
    assert row.endswith(f"| {cell} |")
    assert "Heimdall 9.9 and RabbitMQ 5.1, on 4 cores (Z80)" in page
    assert measured.read(root)["load"]["scene"] == measured.read()["load"]["scene"]


def test_readme_names_a_miss_that_its_table_does_not_show(root: Path):
    """The table has only the fastest way to send a job."""

    def readme_after(latency_s: float) -> str:
        for model in measured.MODELS:
            load.publish(model, runs(latency_s if model == "resnet" else 0.1, case="gateway, JSON"), root)
        return " ".join((root / "README.md").read_text("utf-8").split())

    assert "gateway. The ResNet-18 **misses** the promise for *gateway, JSON*. The median" in readme_after(0.6)
    assert "**misses**" not in readme_after(0.1)


def test_readme_says_which_figures_come_from_which_machine(root: Path):
    """Latency and throughput are published separately, so their machines can differ."""
    for model in measured.MODELS:
        load.publish(model, runs(0.1, case="behind 1,500 jobs"), root)
    readme = " ".join((root / "README.md").read_text("utf-8").split())
    assert "runs on 4 cores (Z80)," in readme
    assert f"({measured.read()['throughput']['builtin']['processor']}), the throughput is" in readme


def test_runs_are_not_published_if_a_request_failed_in_one_of_them(root: Path):
    """The manual says that all requests succeeded."""
    failed = load.Run({"queue, SigMF": [Call(0.1), Call(0.1, "expired")]}, "5.1")
    assert load.publish("scene", [*runs(0.1, 0.1), failed], root) == 1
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
