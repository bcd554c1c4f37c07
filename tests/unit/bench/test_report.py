"""Paired ratios, their intervals, and the verdicts."""

import numpy as np
import pytest

from bench.report import estimate, table, targets


def test_pairs_cancel_what_the_machine_does_to_both():
    """The machine's speed varies threefold between rounds; the subjects differ by a fifth."""
    random = np.random.default_rng(1)
    machine = random.uniform(1, 3, 10)
    found = estimate(1.2 * machine * random.normal(1, 0.02, 10), machine)
    assert 1.15 < found.low < found.value < found.high < 1.25


@pytest.mark.parametrize(
    ("values", "verdict"), [([1.2, 1.3] * 5, "met"), ([1.0, 1.05] * 5, "missed"), ([1.0, 1.3] * 5, "undecided")]
)
def test_only_the_whole_interval_decides(values, verdict):
    """A median above the target is not enough."""
    assert estimate(values).verdict(least=1.1) == verdict


def test_the_worker_is_held_to_the_fastest_peer_and_the_other_commit():
    """The other commit is no peer."""

    def figures(jobs_per_s, cpu_us):
        return {"jobs_per_s": [jobs_per_s] * 3, "cpu_us": [cpu_us] * 3, "broker_cpu_us": [100] * 3}

    turns = {"heimdall": figures(420, 2000), "a": figures(200, 1), "b": figures(400, 1), "at-x": figures(900, 4000)}
    found = [(row[2].value, row[3]) for row in targets({"timing": turns})]
    assert found == [(0.5, "met"), (1.05, "missed")]
    assert "| timing | 420 | 2,000 | 100 | 2.10 (2.10 to 2.10) | 1.05 (1.05 to 1.05) |" in table({"timing": turns})
