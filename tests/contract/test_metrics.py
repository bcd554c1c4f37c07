"""docs/metrics.md lists exactly the metrics that /metrics exports."""

import re

from prometheus_client.parser import text_string_to_metric_families

from docs.tables import LABELS
from tests.support.checkout import ROOT
from tests.support.metrics import UPSTREAM
from worker.telemetry.metrics import Metrics

PAGE = (ROOT / "docs/metrics.md").read_text(encoding="utf-8")
ROWS = dict(re.findall(r"^\| `([a-z_]+)(?:\{.*\})?` \| (counter|gauge|histogram) \|", PAGE, re.MULTILINE))


def test_documented_metrics_match_the_exported_metrics() -> None:
    """docs/metrics.md and /metrics agree on the name and type of every metric."""
    families = text_string_to_metric_families(Metrics().render().decode())
    exported = {
        f"{family.name}_total" if family.type == "counter" else family.name: family.type
        for family in families
        if not family.name.endswith("_created") and not family.name.startswith("process_")
    }
    assert exported == ROWS


def test_only_upstream_compatible_metrics_lack_the_heimdall_prefix() -> None:
    """The only metrics without the `heimdall_` prefix are those kept for the upstream project's dashboards."""
    assert {name for name in ROWS if not name.startswith("heimdall_")} == set(UPSTREAM)


def test_documented_labels_match_the_labels_in_use() -> None:
    """The documentation explains exactly the labels that the metrics use."""
    used = {label for labels in re.findall(r"^\| `[a-z_]+\{(.*)\}`", PAGE, re.MULTILINE) for label in labels.split(",")}
    assert used == set(LABELS)
