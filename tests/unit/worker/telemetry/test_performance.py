import numpy as np
import pytest

from worker.telemetry.performance import Performance, summarise


def summary_of(performance, version):
    """Summarise a version in one process."""
    return summarise(version, [performance.figures(exact=True)])


def test_summary_gives_job_latency_percentiles():
    """The summary has latency percentiles in milliseconds and the number of located batch items."""
    performance = Performance()
    seconds = np.random.default_rng(1).uniform(0.001, 0.1, 500)
    for value in seconds:
        performance.record("1", [float(value)], 3)
    summary = summary_of(performance, "1")
    assert summary["inference_count"] == 1500
    for percent in (50, 95, 99):
        assert summary[f"latency_p{percent}_ms"] == pytest.approx(1000 * np.percentile(seconds, percent), abs=1e-3)


def test_statistics_are_empty_before_the_first_job():
    """Counts start at zero, while latencies and error statistics start as None."""
    assert summary_of(Performance(), "1") == {
        "job_count": 0,
        "error_count": 0,
        "rescued_count": 0,
        "inference_count": 0,
        "avg_latency_ms": None,
        "latency_p50_ms": None,
        "latency_p95_ms": None,
        "latency_p99_ms": None,
        "truth_count": 0,
        "truth_error_p50_m": None,
        "truth_error_p90_m": None,
        "truth_coverage95": None,
        "truth_no_fix_count": 0,
        "truth_fix_rate": None,
        "compared_count": 0,
        "compared_no_fix_count": 0,
        "compared_places": 0,
        "distance_p50_m": None,
        "distance_p90_m": None,
        "distance_p50_sigmas": None,
        "mean_offset_sigmas": None,
        "width_ratio_p50": None,
        "contradiction_rate": None,
        "compute_ratio": None,
        "beacon_places": 0,
        "beacon_error_ratio": None,
    }


def test_only_the_last_jobs_are_remembered():
    """Memory is limited to the last ten thousand jobs."""
    performance = Performance()
    performance.record("1", [1000.0], 1)
    for _ in range(10_000):
        performance.record("1", [0.001], 1)
    assert summary_of(performance, "1")["latency_p99_ms"] == 1.0
    assert summary_of(performance, "1")["inference_count"] == 10_001


def test_a_retired_version_is_forgotten():
    """Retiring a version deletes its statistics and keeps those of other versions."""
    performance = Performance()
    performance.record("1", [1.0], 1)
    performance.record("2", [1.0], 1)
    performance.retire("1")
    performance.retire("never")
    assert summary_of(performance, "1")["inference_count"] == 0
    assert summary_of(performance, "2")["inference_count"] == 1


def test_ground_truth_scores_of_several_processes_are_merged():
    """The summary merges the position errors that several processes measured against ground truth.

    Batch items that got no fix lower the reported fix rate.
    """
    first, second = Performance(), Performance()
    first.record_truths("1", [(10.0, True), (20.0, True)])
    second.record_truths("1", [(30.0, True), (40.0, False)], no_fixes=12)
    figures = summarise("1", [first.figures(), second.figures()])
    assert [value for name, value in figures.items() if name.startswith("truth")] == [4, 25.0, 37.0, 0.75, 12, 0.25]


def test_fleet_percentiles_are_computed_over_all_jobs():
    """Processes are weighted by their job counts, and each process's report stays small."""
    rng = np.random.default_rng(2)
    loads = [rng.lognormal(-5, 0.5, 9000), rng.lognormal(-1, 0.5, 700), np.zeros(3)]
    reports = []
    for seconds in loads:
        process = Performance()
        process.record("1", seconds.tolist(), len(seconds))
        reports.append(process.figures())
    summary, all_ms = summarise("1", [*reports, {}]), 1000 * np.concatenate(loads)
    assert summary["avg_latency_ms"] == pytest.approx(all_ms.mean(), abs=1e-3)
    for percent in (50, 95, 99):
        assert summary[f"latency_p{percent}_ms"] == pytest.approx(np.percentile(all_ms, percent), rel=0.02)
    assert len(reports[0]["1"].model_dump_json()) < 6000


def test_latencies_of_production_cover_the_same_time_as_those_of_a_canary():
    """A backlog before the canary started is forgotten, but a change of its weight or of the shadow forgets nothing."""
    performance = Performance()
    performance.record("1", [3.0] * 100, 100)
    performance.serve("1", ["1", "2"], canary="2")
    performance.record("1", [0.04], 1)
    performance.serve("1", ["1", "2", "3"], canary="2")
    summary = summary_of(performance, "1")
    assert (summary["latency_p95_ms"], summary["inference_count"]) == (40, 101)
