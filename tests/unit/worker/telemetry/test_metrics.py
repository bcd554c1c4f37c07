import re

import pytest
from prometheus_client.parser import text_string_to_metric_families

from heimdall.wire.problems import ErrorCode
from tests.support.metrics import UPSTREAM
from worker.telemetry.metrics import Metrics

CLOSED_LABELS = {
    "cause",
    "message",
    "publisher",
    "outcome",
    "version",
    "code",
    "error_type",
    "stage",
    "flag",
    "level",
    "result",
    "name",
    "alias",
    "worker",
    "provider",
    "queue",
    "priority",
    "receiver",
    "kind",
    "le",
}


@pytest.fixture
def metrics():
    """Create a fresh set of worker metrics."""
    return Metrics()


def families(metrics):
    """Parse the metrics as Prometheus does."""
    return {family.name: family for family in text_string_to_metric_families(metrics.render().decode())}


def samples(metrics):
    """Return the names of all exported series."""
    return {sample.name for family in families(metrics).values() for sample in family.samples}


@pytest.mark.parametrize("name", UPSTREAM)
def test_upstream_metric_names_are_exported(metrics, name):
    """Every metric of the upstream Heimdall system is exported, so existing dashboards keep working."""
    metrics.failed("expired")
    exported = samples(metrics)
    assert name in exported or f"{name}_count" in exported


def test_native_metrics_have_a_prefix_and_base_units(metrics):
    """Metrics that do not come from upstream start with `heimdall_` and use seconds and bytes."""
    upstream = {name.removesuffix("_total") for name in UPSTREAM}
    own = {n.removesuffix("_created") for n in families(metrics) if not n.startswith("process_")} - upstream
    assert all(name.startswith("heimdall_") for name in own)
    assert not [name for name in own if re.search(r"_(ms|milliseconds|kb|minutes)$", name)]


def test_labels_have_bounded_cardinality(metrics):
    """Jobs and sessions are never labels. The number of receivers is bounded where they are followed."""
    used = {label for value in vars(metrics).values() for label in getattr(value, "_labelnames", ())}
    assert used <= CLOSED_LABELS
    assert used


def test_every_metric_has_help_text(metrics):
    """Each metric's help text is a sentence that ends with a full stop."""
    assert all(family.documentation.endswith(".") for family in families(metrics).values())


def test_error_counters_are_initialised_to_zero(metrics):
    """The counter of each error code starts at zero, so that Prometheus sees the first error as an increase."""
    for name in ("heimdall_errors_total", "heimdall_dead_letters_total"):
        counted = {
            sample.labels["code"]: sample.value
            for sample in families(metrics)[name.removesuffix("_total")].samples
            if sample.name == name
        }
        assert counted == dict.fromkeys(map(str, ErrorCode), 0.0)


def test_retiring_a_version_removes_its_series(metrics):
    """The series of a retired version are removed, and the others stay."""
    for version in ("1", "2"):
        metrics.samples.labels(version).inc()
        metrics.runs.labels(version).inc()
        metrics.job.labels(version).observe(0.1)
    metrics.retire("1")
    text = metrics.render().decode()
    assert 'version="1"' not in text
    assert text.count('version="2"') > 2
    metrics.retire("1")
    metrics.retire("never")


def test_cache_hit_rate_is_the_fraction_of_hits(metrics):
    """The hit rate starts at 0, and the gauge agrees with the hit and miss counters."""
    assert metrics.cache_hit_rate == 0
    metrics.cache_result(3, 1)
    metrics.cache_result(0, 4)
    value = metrics.registry.get_sample_value
    assert metrics.cache_hit_rate == value("cache_hit_rate") == 3 / 8
    assert (value("cache_hits_total"), value("cache_misses_total")) == (3, 5)


def test_deliveries_and_errors_are_counted_under_native_and_upstream_names(metrics):
    """Each upstream-compatible counter matches its `heimdall_*` counterpart."""
    metrics.delivered(redelivered=False)
    metrics.delivered(redelivered=True)
    metrics.failed("expired")
    value = metrics.registry.get_sample_value
    assert value("heimdall_deliveries_total") == value("inference_requests_total") == 2
    assert value("heimdall_redeliveries_total") == 1
    assert value("heimdall_errors_total", {"code": "expired"}) == 1
    assert value("inference_errors_total", {"error_type": "expired"}) == 1


def test_accuracy_gauge_is_reset_for_a_version_without_accuracy(metrics):
    """A version that declares no numeric accuracy must not inherit its predecessor's value."""
    for stated, shown in ((7.5, 7.5), (None, 0.0), ("7 m", 0.0)):
        metrics.serving([("heimdall", "1", "production")], stated)
        assert metrics.registry.get_sample_value("model_accuracy_meters") == shown
