"""Alert rules are valid, tested, use existing metrics, and have a runbook."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy.local.prometheus import promtool
from heimdall_apps.stack.errors import LocalStackError
from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow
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


def expanded(values: str) -> list[float | str]:
    """Expand promtool's notation, such as `0+60x20`, to single samples."""
    samples: list[float | str] = []
    for term in values.split():
        if found := re.fullmatch(r"(_|-?[\d.e]+?)([+-][\d.e]+)?x(\d+)", term):
            start, step, count = found[1], float(found[2] or 0), int(found[3])
            samples += ["_"] * count if start == "_" else [float(start) + step * n for n in range(count + 1)]
        else:
            samples.append(term if term in {"_", "stale"} else float(term))
    return samples


def rescraped(test: dict[str, Any], interval_s: int) -> dict[str, Any]:
    """Return a rule test as Prometheus would see it at another scrape interval. Counters rise evenly."""
    given_s = int(test["interval"][:-1]) * {"s": 1, "m": 60}[test["interval"][-1]]
    inputs = []
    for series in test.get("input_series") or ():
        samples, values = expanded(series["values"]), []
        is_counter = series["series"].partition("{")[0].endswith(("_total", "_bucket", "_count"))
        for at_s in range(0, given_s * (len(samples) - 1) + 1, interval_s):
            index, rest_s = divmod(at_s, given_s)
            value, following = samples[index], samples[min(index + 1, len(samples) - 1)]
            if is_counter and isinstance(value, float) and isinstance(following, float) and following > value:
                value += (following - value) * rest_s / given_s
            values.append(value)
        inputs.append(series | {"values": " ".join(map(str, values))})
    return test | {"interval": f"{interval_s}s", "input_series": inputs}


@pytest.mark.parametrize("interval_s", [15, 60])
def test_each_alert_works_at_the_common_scrape_intervals(interval_s: int, tmp_path: Path) -> None:
    """Rules are evaluated between the scrapes, as they are in practice. A window may then hold one sample fewer."""
    as_text = yaml.load((FOLDER / "alerts.test.yml").read_text(), yaml.BaseLoader)  # Otherwise `0x60` is 96.
    tests = [rescraped(test, interval_s) for test in as_text["tests"]]
    document = {"rule_files": [str(FOLDER / "alerts.yml")], "evaluation_interval": "59s", "tests": tests}
    (tmp_path / "alerts.test.yml").write_text(yaml.safe_dump(document))
    assert "SUCCESS" in promtool(["test", "rules", "alerts.test.yml"], tmp_path)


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
    """Each alert links to a row of the runbook that says what it means and what to do."""
    page, _, anchor = rule["annotations"]["runbook"].partition("#")
    assert (ROOT / page).samefile(ROOT / "docs/runbook.md")
    assert anchor == rule["alert"].lower()
    assert re.search(rf'^\| <a id="{anchor}"></a>{rule["alert"]} \| [^|]+\. \| [^|]+\. \|$', RUNBOOK, re.MULTILINE)


def test_every_runbook_row_belongs_to_an_existing_alert() -> None:
    """The runbook has exactly one row for each alert rule."""
    rows = re.findall(r"</a>(Heimdall[A-Z]\w+) \|", RUNBOOK)
    assert sorted(rows) == sorted({rule["alert"] for rule in RULES})
