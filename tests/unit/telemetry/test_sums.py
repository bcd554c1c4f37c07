from dataclasses import replace
from math import isnan

import orjson
import pytest
from prometheus_client import Gauge
from prometheus_client.parser import text_string_to_metric_families

from worker.telemetry.metrics import Metrics
from worker.telemetry.sums import ACROSS, Snapshot, Sums, snapshot


@pytest.fixture
def sums():
    """What adds up."""
    return Sums()


def sent(metrics, pid):
    """A snapshot as another process gets it."""
    return replace(Snapshot(**orjson.loads(orjson.dumps(snapshot(metrics.registry)))), pid=pid)


def read(text):
    """Name and labels → value."""
    families = text_string_to_metric_families(text.decode())
    return {(s.name, *sorted(s.labels.values())): s.value for family in families for s in family.samples}


def counted(jobs, hits=0):
    """Metrics of a process that has done something."""
    metrics = Metrics()
    metrics.ended(results=jobs, errors=1)
    metrics.cache_result(hits, 1)
    for _ in range(jobs):
        metrics.batch_size.observe(4)
    metrics.consuming.set(1)
    metrics.store_up.set(1)
    metrics.serving([("heimdall", "1", "production")], 100.0)
    return metrics


def test_a_single_process_is_shown_as_it_is(sums):
    """Every series but the times of creation, with the same value."""
    metrics = counted(3, hits=3)
    alone = {series: value for series, value in read(metrics.render()).items() if not series[0].endswith("_created")}
    shown = read(sums.render({"a": sent(metrics, 1)}))
    changing = {series for series in alone if series[0].startswith("process_")}
    assert {s: v for s, v in shown.items() if s not in changing} == {
        s: v for s, v in alone.items() if s not in changing
    }
    assert shown.keys() == alone.keys()


def test_counters_and_histograms_add_up(sums):
    """Buckets too."""
    found = read(sums.render({"a": sent(counted(3), 1), "b": sent(counted(2), 2)}))
    assert found["heimdall_jobs_total", "result"] == 5
    assert found["heimdall_jobs_total", "error"] == 2
    assert found["heimdall_batch_size_count",] == 5
    assert found["heimdall_batch_size_sum",] == 20
    assert (found["heimdall_batch_size_bucket", "2.0"], found["heimdall_batch_size_bucket", "4.0"]) == (0, 5)


def test_gauges_are_what_they_mean(sums):
    """Jobs held add up, a model is the same in both, and Redis is away for whoever cannot reach it."""
    one, other = counted(1, hits=1), counted(1, hits=0)
    one.in_flight.set(3)
    other.in_flight.set(4)
    other.store_up.set(0)
    found = read(sums.render({"a": sent(one, 1), "b": sent(other, 2)}))
    assert found["heimdall_in_flight",] == 7
    assert found["heimdall_consuming",] == 2
    assert found["heimdall_store_up",] == 0
    assert found["heimdall_model_info", "1", "heimdall", "production"] == 1
    assert found["cache_hit_rate",] == pytest.approx(1 / 3)


def test_what_a_dead_process_counted_stays(sums):
    """Prometheus would take a sum that falls for a restart, and count all of it once more."""
    other = counted(10)
    sums.render({"a": sent(counted(5), 1), "b": sent(other, 2)})
    assert read(sums.render({"b": sent(other, 2)}))["heimdall_jobs_total", "result"] == 15
    for pid, jobs in ((3, 1), (3, 2), (4, 1)):
        found = read(sums.render({"a": sent(counted(jobs), pid), "b": sent(other, 2)}))
    assert found["heimdall_jobs_total", "result"] == 5 + 2 + 1 + 10


def test_a_retired_version_is_gone(sums):
    """Its series go from the sum as from each process, though a dead one had counted it."""
    metrics = counted(1)
    metrics.samples.labels("retired").inc(5)
    assert ("heimdall_samples_total", "retired") in read(sums.render({"a": sent(metrics, 1)}))
    assert ("heimdall_samples_total", "retired") not in read(sums.render({"a": sent(counted(1), 2)}))


def test_a_version_that_one_process_retires_first(sums):
    """What it counted stays in the sum while another still serves that version, and also if it comes back."""
    one, other = counted(1), counted(1)
    shown = []
    for number in (5, 0, 0, 2):
        if number:
            one.samples.labels("1").inc(number)
        else:
            one.retire("1")
        other.samples.labels("1").inc(1)
        found = read(sums.render({"a": sent(one, 1), "b": sent(other, 2)}))
        shown.append(found["heimdall_samples_total", "1"])
    assert shown == [5 + 1, 5 + 2, 5 + 3, 5 + 2 + 4]


def test_a_value_that_json_does_not_know(sums):
    """A gauge may be no number."""
    metrics = counted(1)
    metrics.up_redis_memory.set(float("nan"))
    assert isnan(read(sums.render({"a": sent(metrics, 1)}))["redis_memory_bytes",])


def test_every_gauge_with_its_own_way_exists():
    """By the name under which it is exported."""
    described = {metric._name for metric in vars(Metrics()).values() if isinstance(metric, Gauge)}
    assert {name for name in ACROSS if not name.startswith("process_")} <= described
