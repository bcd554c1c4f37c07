"""docs/metrics.md lists exactly the metrics that /metrics exports."""

import re

from prometheus_client.parser import text_string_to_metric_families

from docs.tables import LABELS
from tests.contract.examples import ROOT
from tests.support.metrics import UPSTREAM
from worker.telemetry.metrics import Metrics

PAGE = (ROOT / "docs/metrics.md").read_text(encoding="utf-8")
ROWS = dict(re.findall(r"^\| `([a-z_]+)(?:\{.*\})?` \| (counter|gauge|histogram) \|", PAGE, re.MULTILINE))


def test_documented_metrics_are_the_exported_ones() -> None:
    """Compares name and type of each metric."""
    families = text_string_to_metric_families(Metrics().render().decode())
    exported = {
        f"{family.name}_total" if family.type == "counter" else family.name: family.type
        for family in families
        if not family.name.endswith("_created") and not family.name.startswith("process_")
    }
    assert exported == ROWS


def test_the_names_that_other_dashboards_use_are_there() -> None:
    """Exactly these names exist in addition to our own."""
    assert {name for name in ROWS if not name.startswith("heimdall_")} == set(UPSTREAM)


def test_every_label_that_is_used_is_explained_and_no_other() -> None:
    """Labels have fixed sets of values, which the page lists."""
    used = {label for labels in re.findall(r"^\| `[a-z_]+\{(.*)\}`", PAGE, re.MULTILINE) for label in labels.split(",")}
    assert used == set(LABELS)
