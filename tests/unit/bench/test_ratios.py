"""Ratios and targets, computed from medians."""

import pytest

from bench.ratios import TARGETS, Target, fastest, judged, last_line, ratios, two_workers
from tests.unit.bench.reports import report


def test_every_ratio_is_what_its_name_says() -> None:
    """Each ratio divides the two medians in its name."""
    found = ratios(report())["network"]
    assert found == {
        "cpu_per_job_over_plain_script": pytest.approx(200 / 250),
        "cpu_per_job_over_floors": pytest.approx(200 / (70 + 120 + 10)),
        "throughput_over_best_queue_peer": pytest.approx(3000 / 1000),
        "throughput_over_best_serving_peer": pytest.approx(3000 / 1500),
        "idle_p50_over_floor": pytest.approx(2.0 / (0.5 + 0.8 + 0.2)),
        "idle_p50_over_best_peer": pytest.approx(2.0 / 1.0),
        "p95_ms_at_70_percent": 10.0,
        "p99_ms_at_70_percent": 10.0,
        "success": 1.0,
        "batching_gain": None,
        "hit_cpu_over_miss": 0.4,
    }


def test_what_was_not_measured_has_no_ratio() -> None:
    """Without peers, lower bounds and service level, their ratios are None, and targets on them are not judged."""
    bare = report()
    workload = bare["workloads"]["network"]
    bare["workloads"] = {"network": {"title": "", "subjects": {"heimdall": workload["subjects"]["heimdall"]}}}
    bare["hits"] = bare["scale"] = {}
    bare["ratios"] = ratios(bare)
    assert set(bare["ratios"]["network"].values()) == {None}
    assert {target["held"] for target in judged(bare)} == {None}


def test_a_failed_worker_holds_no_target() -> None:
    """There is no division by a missing value."""
    broken = report()
    broken["workloads"]["network"]["subjects"]["heimdall"] = {"kind": "worker", "settings": {}, "failed": "ended"}
    assert ratios(broken)["network"]["cpu_per_job_over_plain_script"] is None


def test_the_bare_worker_is_shown_but_not_judged() -> None:
    """It is neither a peer nor the script, and does not meet a target for the worker."""
    targets = {target["name"]: target for target in judged(report())}
    assert targets["network throughput_over_best_queue_peer"]["bare"] == pytest.approx(4000 / 1000)
    lone = targets["network idle_p50_over_floor"]
    assert (lone["bare"], lone["held"]) == (pytest.approx(1.2 / 1.5), False)
    assert targets["network success"]["bare"] is None


def test_targets_are_judged_on_their_own_side() -> None:
    """There are lower and upper bounds, which are inclusive."""
    upper, lower = Target("tiny", "x", maximum=1.0), Target("tiny", "x", minimum=2.0)
    assert [upper.judge(value) for value in (0.9, 1.0, 1.01, None)] == [True, True, False, None]
    assert [lower.judge(value) for value in (1.99, 2.0, 3.0, None)] == [False, True, True, None]


def test_every_target_names_a_ratio_that_is_computed() -> None:
    """A target with a misspelt name would never be checked."""
    computed = set(ratios(report())["network"]) | {"hit_rate", "two_workers"}
    assert {target.ratio for target in TARGETS} <= computed


def test_last_line_counts_and_names() -> None:
    """Targets held, missed and not measured add up to all, and missed ones are named."""
    targets = judged(report())
    line = last_line(targets)
    held, missed = sum(t["held"] is True for t in targets), sum(t["held"] is False for t in targets)
    assert line.startswith(f"bench: targets={len(targets)} held={held} missed={missed} not_measured=")
    assert "network.idle_p50_over_best_peer" in line
    assert held >= 8
    assert "network.idle_p50_over_floor" in line
    assert missed == 2


@pytest.mark.parametrize(
    ("cores", "rates", "cpu", "held"),
    [
        (8, (100.0, 180.0), (50.0, 80.0), 1.0),
        (8, (100.0, 160.0), (50.0, 50.0), 0.0),
        (2, (100.0, 110.0), (50.0, 54.0), 1.0),
        (2, (100.0, 190.0), (50.0, 56.0), 0.0),
    ],
)
def test_two_workers(cores: int, rates: tuple[float, float], cpu: tuple[float, float], held: float) -> None:
    """With enough cores the throughput is compared, with fewer the processor time per job."""
    workers = {str(n + 1): {"jobs_per_s": {"median": rates[n]}, "cpu_us": {"median": cpu[n]}} for n in range(2)}
    assert two_workers({"cores": cores, "workers": workers}) == held


def test_fastest_peer_of_a_kind() -> None:
    """Failed peers are ignored, and a kind may have no peer."""
    workload = report()["workloads"]["network"]
    assert fastest(workload, "queue") == "fast"
    assert fastest(workload, "serving") == "http"
    assert fastest({"subjects": {}}, "queue") is None
