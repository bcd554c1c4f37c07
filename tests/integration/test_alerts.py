"""Alert rules are valid, tested, use existing metrics, and have a runbook."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy.local.prometheus import promtool
from worker.stack.errors import LocalStackError

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "deploy/prometheus"
ALL_RULES = yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"][0]["rules"]
RULES = [rule for rule in ALL_RULES if "alert" in rule]
TESTS = yaml.safe_load((FOLDER / "alerts.test.yml").read_text())["tests"]
RUNBOOK = (ROOT / "docs/runbook.md").read_text(encoding="utf-8")


def expectations(*, fires: bool) -> set[str]:
    """Collect the alerts that the rule tests expect to fire, or not to fire."""
    cases = [case for test in TESTS for case in test["alert_rule_test"]]
    return {case["alertname"] for case in cases if bool(case["exp_alerts"]) is fires}


def test_promtool_accepts_the_alert_rules() -> None:
    """Promtool accepts the file, and finds all rules."""
    assert f"{len(ALL_RULES)} rules found" in promtool(["check", "rules", "alerts.yml"], FOLDER)


def test_each_alert_fires_at_the_expected_time_and_not_earlier() -> None:
    """The promtool unit tests, which check when each alert fires, pass and cover every alert."""
    assert "SUCCESS" in promtool(["test", "rules", "alerts.test.yml"], FOLDER)
    names = {rule["alert"] for rule in RULES}
    assert expectations(fires=True) == names
    assert expectations(fires=False) == names


def test_rule_tests_fail_when_a_rule_is_broken(tmp_path: Path) -> None:
    """Misspelling a metric in an alert rule makes promtool's rule tests fail."""
    rules = (FOLDER / "alerts.yml").read_text().replace("heimdall_consuming", "heimdall_consumes")
    (tmp_path / "alerts.yml").write_text(rules)
    document = yaml.safe_load((FOLDER / "alerts.test.yml").read_text())
    document["tests"] = [test for test in TESTS if test["name"] == "HeimdallNobodyConsumes"]
    (tmp_path / "alerts.test.yml").write_text(yaml.safe_dump(document))
    with pytest.raises(LocalStackError, match="HeimdallNobodyConsumes"):
        promtool(["test", "rules", "alerts.test.yml"], tmp_path)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["alert"])
def test_each_alert_has_its_runbook(rule: dict[str, Any]) -> None:
    """Each alert links to a runbook section that explains what it means and how to diagnose and resolve it."""
    page, _, anchor = rule["annotations"]["runbook"].partition("#")
    assert (ROOT / page).samefile(ROOT / "docs/runbook.md")
    assert anchor == rule["alert"].lower()
    section = re.search(rf"^### {rule['alert']}\n(.*?)(?=^##|\Z)", RUNBOOK, re.MULTILINE | re.DOTALL)
    assert section is not None
    assert all(f"**{part}**" in section[1] for part in ("Means", "Look", "Do"))


def test_every_runbook_section_belongs_to_an_existing_alert() -> None:
    """The runbook has exactly one section for each alert rule."""
    sections = set(re.findall(r"^### (Heimdall[A-Z]\w+)$", RUNBOOK, re.MULTILINE))
    assert sections == {rule["alert"] for rule in RULES}
