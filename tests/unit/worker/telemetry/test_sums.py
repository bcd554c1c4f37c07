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
    """Return the aggregator that sums the metrics of several processes."""
    return Sums()


def sent(metrics, pid):
    """Return a metrics snapshot after a JSON round trip, attributed to process `pid`."""
    return replace(Snapshot(**orjson.loads(orjson.dumps(snapshot(metrics.registry)))), pid=pid)


def read(text):
    """Parse Prometheus text into a mapping from (name, *label values) to value."""
    families = text_string_to_metric_families(text.decode())
    return {(s.name, *sorted(s.labels.values())): s.value for family in families for s in family.samples}


def counted(jobs, hits=0):
    """Return the metrics of a process that has located `jobs` jobs and had one error."""
    metrics = Metrics()
    metrics.ended(results=jobs, errors=1)
    metrics.cache_result(hits, 1)
    for _ in range(jobs):
        metrics.batch_size.observe(4)
    metrics.consuming.set(1)
    metrics.store_up.set(1)
    metrics.serving([("heimdall", "1", "production")], 100.0)
    return metrics


def test_metrics_of_a_single_process_are_unchanged(sums):
    """Every series is kept with its value."""
    metrics = counted(3, hits=3)
    alone = read(metrics.render())
    shown = read(sums.render({"a": sent(metrics, 1)}))
    changing = {series for series in alone if series[0].startswith("process_")}
    assert {s: v for s, v in shown.items() if s not in changing} == {
        s: v for s, v in alone.items() if s not in changing
    }
    assert shown.keys() == alone.keys()


def test_counters_and_histograms_add_up(sums):
    """Counters and histogram counts, sums and buckets are summed over processes."""
    found = read(sums.render({"a": sent(counted(3), 1), "b": sent(counted(2), 2)}))
    assert found["heimdall_jobs_total", "result"] == 5
    assert found["heimdall_jobs_total", "error"] == 2
    assert found["heimdall_batch_size_count",] == 5
    assert found["heimdall_batch_size_sum",] == 20
    assert (found["heimdall_batch_size_bucket", "2.0"], found["heimdall_batch_size_bucket", "4.0"]) == (0, 5)


def test_each_gauge_is_aggregated_according_to_its_meaning(sums):
    """Jobs in flight are summed, model info is not, and Redis is down if any process says so."""
    first, second = counted(1, hits=1), counted(1, hits=0)
    first.in_flight.set(3)
    second.in_flight.set(4)
    second.store_up.set(0)
    found = read(sums.render({"a": sent(first, 1), "b": sent(second, 2)}))
    assert found["heimdall_in_flight",] == 7
    assert found["heimdall_consuming",] == 2
    assert found["heimdall_store_up",] == 0
    assert found["heimdall_model_info", "1", "heimdall", "production"] == 1
    assert found["cache_hit_rate",] == pytest.approx(1 / 3)


def test_counts_of_a_dead_process_are_kept(sums):
    """The counts of a dead process stay in the totals.

    If a total fell, Prometheus would assume a counter reset and count the remaining total a second time.
    """
    other = counted(10)
    sums.render({"a": sent(counted(5), 1), "b": sent(other, 2)})
    assert read(sums.render({"b": sent(other, 2)}))["heimdall_jobs_total", "result"] == 15
    for pid, jobs in ((3, 1), (3, 2), (4, 1)):
        found = read(sums.render({"a": sent(counted(jobs), pid), "b": sent(other, 2)}))
    assert found["heimdall_jobs_total", "result"] == 5 + 2 + 1 + 10


def test_series_of_a_retired_version_is_removed(sums):
    """The summed metrics omit a model version once no running process reports it."""
    metrics = counted(1)
    metrics.samples.labels("retired").inc(5)
    assert ("heimdall_samples_total", "retired") in read(sums.render({"a": sent(metrics, 1)}))
    assert ("heimdall_samples_total", "retired") not in read(sums.render({"a": sent(counted(1), 2)}))


def test_total_does_not_drop_when_one_process_retires_a_version_first(sums):
    """A process's count stays in the total while another process still serves that version."""
    first, second = counted(1), counted(1)
    shown = []
    for number in (5, 0, 0, 2):
        if number:
            first.samples.labels("1").inc(number)
        else:
            first.retire("1")
        second.samples.labels("1").inc(1)
        found = read(sums.render({"a": sent(first, 1), "b": sent(second, 2)}))
        shown.append(found["heimdall_samples_total", "1"])
    assert shown == [5 + 1, 5 + 2, 5 + 3, 5 + 2 + 4]


def test_nan_gauge_survives_aggregation(sums):
    """A NaN value is preserved even though snapshots are sent as JSON."""
    metrics = counted(1)
    metrics.up_redis_memory.set(float("nan"))
    assert isnan(read(sums.render({"a": sent(metrics, 1)}))["redis_memory_bytes",])


def test_every_aggregation_rule_names_an_existing_gauge():
    """The keys of `ACROSS` match the exported gauge names."""
    described = {metric._name for metric in vars(Metrics()).values() if isinstance(metric, Gauge)}
    assert {name for name in ACROSS if not name.startswith("process_")} <= described
