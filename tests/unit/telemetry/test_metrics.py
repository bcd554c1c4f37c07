import re

import pytest
from prometheus_client.parser import text_string_to_metric_families

from heimdall.wire.problems import ErrorCode
from tests.support.metrics import UPSTREAM
from worker.telemetry.metrics import Metrics

CLOSED_LABELS = {
    "cause",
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
    "le",
}


@pytest.fixture
def metrics():
    """Create a catalogue for one test."""
    return Metrics()


def families(metrics):
    """Parse the metrics as Prometheus does."""
    return {family.name: family for family in text_string_to_metric_families(metrics.render().decode())}


def samples(metrics):
    """Names of all exported series."""
    return {sample.name for family in families(metrics).values() for sample in family.samples}


@pytest.mark.parametrize("name", UPSTREAM)
def test_existing_dashboards_find_their_names(metrics, name):
    """Every metric of the Heimdall system has the same name here."""
    metrics.failed("expired")
    exported = samples(metrics)
    assert name in exported or f"{name}_count" in exported


def test_own_names_have_a_prefix_and_base_units(metrics):
    """All others start with heimdall_, and times are in seconds."""
    upstream = {name.removesuffix("_total") for name in UPSTREAM}
    own = {n.removesuffix("_created") for n in families(metrics) if not n.startswith("process_")} - upstream
    assert all(name.startswith("heimdall_") for name in own)
    assert not [name for name in own if re.search(r"_(ms|milliseconds|kb|minutes)$", name)]


def test_labels_come_from_closed_sets(metrics):
    """Jobs, sessions and receivers are never labels."""
    used = {label for value in vars(metrics).values() for label in getattr(value, "_labelnames", ())}
    assert used <= CLOSED_LABELS
    assert used


def test_every_metric_says_what_it_is(metrics):
    """Each has a help text."""
    assert all(family.documentation.endswith(".") for family in families(metrics).values())


def test_errors_are_there_from_the_start(metrics):
    """All error codes start at zero, so that the first error has a rate."""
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


def test_the_hit_rate_is_the_share_of_hits(metrics):
    """It is 0 before the first sample; counters and gauge agree."""
    assert metrics.cache_hit_rate == 0
    metrics.cache_result(3, 1)
    metrics.cache_result(0, 4)
    value = metrics.registry.get_sample_value
    assert metrics.cache_hit_rate == value("cache_hit_rate") == 3 / 8
    assert (value("cache_hits_total"), value("cache_misses_total")) == (3, 5)


def test_deliveries_and_errors_are_counted_under_both_names(metrics):
    """The second half of the catalogue repeats the first."""
    metrics.delivered(redelivered=False)
    metrics.delivered(redelivered=True)
    metrics.failed("expired")
    value = metrics.registry.get_sample_value
    assert value("heimdall_deliveries_total") == value("inference_requests_total") == 2
    assert value("heimdall_redeliveries_total") == 1
    assert value("heimdall_errors_total", {"code": "expired"}) == 1
    assert value("inference_errors_total", {"error_type": "expired"}) == 1


def test_an_accuracy_goes_with_its_version(metrics):
    """The next version may not state one, and must not seem to have that of its predecessor."""
    for stated, shown in ((7.5, 7.5), (None, 0.0), ("7 m", 0.0)):
        metrics.serving([("heimdall", "1", "production")], stated)
        assert metrics.registry.get_sample_value("model_accuracy_meters") == shown
