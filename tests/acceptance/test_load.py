"""Tests of `make load`. They check its accounting, because the times depend on the machine."""

import re

import pytest

from bench.load import __main__ as load
from bench.load import callers
from bench.load.callers import Call
from tests.support.own_servers import needs_own_servers

pytestmark = pytest.mark.slow


@needs_own_servers
@pytest.mark.timeout(900)
def test_every_case_runs_on_heimdall_up_and_only_the_repeat_hits_the_cache(monkeypatch, capsys):
    """All calls succeed, through the queue and the gateway, as JSON and as SigMF."""
    monkeypatch.setattr(callers, "CALLERS", 10)
    monkeypatch.setattr(callers, "BACKLOG", 50)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    assert load.main(["--rounds", "1"]) in {0, 1}
    rows = re.findall(r"^\| ([^|]+) \|.*\| (\d+ of \d+) \| (\d+) % \|", capsys.readouterr().out, re.MULTILINE)
    ways = ["queue, SigMF", "queue, JSON", "gateway, SigMF", "gateway, JSON", "queue, repeated", "behind 50 jobs"]
    assert rows == [(way, "10 of 10", "100" if "repeated" in way else "0") for way in ways]


@pytest.mark.parametrize(
    ("calls", "verdict"),
    [
        ([Call(0.1)] * 100, "kept"),
        ([Call(0.1)] * 93 + [Call(0.6)] * 7, "missed: P95"),
        ([Call(0.4)] * 98 + [Call(0.8)] * 2, "missed: mean, P99"),
        ([Call(0.1)] * 99 + [Call(0.1, "expired")], "failed: expired"),
    ],
)
def test_promise_is_kept_only_if_all_succeed_within_all_limits(calls, verdict):
    """The verdict names what was missed."""
    cells, is_kept = load.judged(calls)
    assert (cells[-1], is_kept) == (verdict, verdict == "kept")
