"""Tests for the benchmark report's paired ratios, confidence intervals and tables."""

import numpy as np

from bench.report import commit_table, estimate, load_table, quantisation_note, table


def test_paired_ratios_cancel_variations_in_machine_speed():
    """A 20 % difference is measured accurately even if the machine's speed varies threefold between rounds."""
    random = np.random.default_rng(1)
    machine = random.uniform(1, 3, 10)
    found = estimate(1.2 * machine * random.normal(1, 0.02, 10), machine)
    assert 1.15 < found.low < found.value < found.high < 1.25


def test_tables_compare_the_worker_with_each_peer_and_a_baseline_commit():
    """A baseline commit gets its own table and is not listed among the peer frameworks."""

    def figures(jobs_per_s, cpu_us):
        return {"jobs_per_s": [jobs_per_s] * 3, "cpu_us": [cpu_us] * 3, "broker_cpu_us": [100] * 3}

    turns = {"heimdall": figures(420, 2000), "a": figures(200, 1), "b": figures(400, 1), "at-x": figures(900, 4000)}
    assert "| timing | x | 0.50 (0.50 to 0.50) |" in commit_table({"timing": turns})
    assert load_table({"timing": turns}) == ""
    assert "| timing | 420 | 2,000 | 100 | 2.10 (2.10 to 2.10) | 1.05 (1.05 to 1.05) |" in table({"timing": turns})


def test_latency_table_shows_a_peer_that_is_faster_than_the_worker():
    """The load table gives the worker's p95 latency and its ratio to the latency of each peer framework."""
    turns = {"heimdall": {"p95_ms": [120] * 3, "batch_size": [12] * 3}, "a": {"p95_ms": [100] * 3}, "at-x": {}}
    assert load_table({"timing": turns}).splitlines()[2:] == [
        "| p95 at 70 % load, ms | 120 (120 to 120) |",
        "| jobs per batch at that load | 12 (12 to 12) |",
        "| p95 relative to a | 1.20 (1.20 to 1.20) |",
    ]


def test_gain_of_quantising_stands_below_the_table_and_is_no_peer():
    """The note compares the worker with itself, and says that the peers can run the same file."""
    own = {"jobs_per_s": [300] * 3, "cpu_us": [1] * 3, "broker_cpu_us": [1] * 3}
    measured = {"resnet_int8": {"heimdall": own, "unquantised": {"jobs_per_s": [200] * 3}}, "tiny": {"heimdall": own}}
    note = quantisation_note(measured)
    assert note.startswith("On *resnet_int8*, the worker's throughput is 1.50 (1.50 to 1.50) times")
    assert ("the peers can run it too" in note, "tiny" in note, "unquantised" in table(measured)) == (
        True,
        False,
        False,
    )
