"""Run the quick chaos scenarios, and check that they can detect a faulty worker."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.injection import ACK_FIRST
from tests.chaos.run import run_one
from tests.chaos.scenarios import QUICK
from tests.chaos.site import Site, site
from tests.chaos.world import Scale
from tests.support.checkout import ROOT
from tests.support.own_servers import needs_own_servers

pytestmark = [pytest.mark.slow, needs_own_servers]

REGISTRY_DOWN = 15
REDIS_FAILS_OVER = 25
EXCHANGE_DELETED = 40
CLUSTER_PRIMARY_KILLED = 47


@pytest.fixture(scope="session")
def shared() -> Iterator[Site]:
    """Start the servers that all scenarios share, as `make chaos` does.

    Starting the servers takes as long as running a typical scenario.
    """
    with site() as servers:
        yield servers


@pytest.mark.timeout(600)
@pytest.mark.long
def test_quick_chaos_run_loses_no_jobs(tmp_path: Path) -> None:
    """The chaos suite loses no job when run with `--quick`, and its summary line reports this."""
    argv = [sys.executable, "-m", "tests.chaos", "--quick", "--out", str(tmp_path)]
    done = subprocess.run(argv, cwd=ROOT, check=False, capture_output=True, text=True, timeout=590)
    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads((tmp_path / "report.json").read_text())
    assert [row["number"] for row in report["scenarios"]] == list(QUICK)
    confirmed = sum(row["confirmed"] for row in report["scenarios"])
    last = done.stdout.strip().splitlines()[-1]
    assert last == f"chaos: scenarios={len(QUICK)} confirmed={confirmed} lost=0 unexpected=0 differing=0 left=0"
    assert confirmed > 1000
    assert [row["size"] for row in report["scenarios"][:2]] == ["2 kills; workers: 1", "3 of 6 points"]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("number", [REGISTRY_DOWN, REDIS_FAILS_OVER, EXCHANGE_DELETED, CLUSTER_PRIMARY_KILLED])
def test_selected_scenarios_of_the_full_chaos_suite_lose_no_jobs(shared: Site, number: int) -> None:
    """A few of the chaos scenarios that `--quick` omits are run. They lose no jobs and stay within all limits."""
    row = run_one(shared, number, Scale(jobs=150, rate=100.0, quick=True))
    assert row.clean, (row.failure, row.notes, [check for check in row.checks if not check.holds])


@pytest.mark.timeout(300)
def test_jobs_lost_by_a_deliberately_broken_worker_are_detected(shared: Site) -> None:
    """The chaos tests detect lost jobs.

    To cause a loss, the test makes a worker acknowledge jobs before it stores their outcomes, and then kills the
    worker.
    """
    row = run_one(shared, 1, Scale(jobs=200, rate=200.0, quick=True), broken=ACK_FIRST)
    assert row.failure == ""
    assert row.lost > 0
    assert not row.clean
