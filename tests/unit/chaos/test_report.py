"""Tests of the fault suite's report: its summary line, JSON, Markdown table and documentation section."""

import json
import re
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from docs.markers import release
from tests.chaos import report
from tests.chaos.oracle import Evidence, judge
from tests.chaos.publish import HEADLINE_PAGE, PAGE, headline, main, section
from tests.chaos.report import Row, finished, row, summary, table, write
from tests.chaos.scenarios import SCENARIOS
from tests.chaos.world import Check, Scale, World
from tests.support.checkout import ROOT

CHECK = Check("recovery", "3 s", "≤ 10 s", holds=True)
ROW = Row(1, "kills", "few", 100, 0, 0, 0, 3, 2, 0, 1.5, 9.0, (CHECK,))


def changed(**fields: Any) -> Row:
    """Return a copy of `ROW` with the given fields replaced."""
    return Row(**{**{name: getattr(ROW, name) for name in Row.__dataclass_fields__}, **fields})


@pytest.mark.parametrize(
    "fields",
    [
        {"lost": 1},
        {"unexpected": 1},
        {"differing": 1},
        {"left": 1},
        {"failure": "boom"},
        {"checks": (Check("recovery", "30 s", "≤ 10 s", holds=False),)},
    ],
    ids=str,
)
def test_any_violation_fails_the_scenario(fields: dict[str, Any]) -> None:
    """A single lost job, exceeded bound or exception marks a scenario's row as not clean."""
    assert ROW.clean
    assert not changed(**fields).clean


def test_scenario_without_a_verdict_counts_as_failed() -> None:
    """A scenario that aborted before the oracle ran is never reported as clean."""
    world: Any = SimpleNamespace(verdict=None, checks=[], notes=[], sizes=[])
    assert not row(1, "kills", "few", world, 1.0).clean


def test_summary_line_totals_all_scenarios() -> None:
    """The summary line adds up the job and violation counts of all scenarios."""
    line = summary([ROW, changed(number=2, lost=4, left=1)])
    assert line == "chaos: scenarios=2 confirmed=200 lost=4 unexpected=0 differing=0 left=1"


def test_report_is_written_as_json_and_markdown(tmp_path: Path) -> None:
    """Both files list every scenario, and the Markdown table highlights exceeded bounds."""
    rows = [ROW, changed(number=2, checks=(Check("recovery", "30 s", "≤ 10 s", holds=False),))]
    write(tmp_path, rows, "make chaos", Scale(), "a laptop")
    document = json.loads((tmp_path / "report.json").read_text())
    assert [found["clean"] for found in document["scenarios"]] == [True, False]
    assert document["commit"]
    text = (tmp_path / "report.md").read_text()
    assert table(rows) in text
    assert "| 2 | recovery | **broken** 30 s | ≤ 10 s |" in text
    assert "`make chaos`" in text


def test_resumed_run_reuses_only_passed_scenarios_of_the_same_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A resumed fault suite reuses only the results of scenarios that passed on the same commit.

    Results obtained with a different scale setting or a modified working tree are not reused.
    """
    monkeypatch.setattr(report, "_commit", lambda: "abc")
    assert finished(tmp_path, Scale()) == []
    write(tmp_path, [ROW, changed(number=2, lost=1)], "make chaos", Scale(), "a laptop")
    assert finished(tmp_path, Scale()) == [ROW]
    assert finished(tmp_path, Scale(jobs=1)) == []
    monkeypatch.setattr(report, "_commit", lambda: "abc-dirty")
    write(tmp_path, [ROW], "make chaos", Scale(), "a laptop")
    assert finished(tmp_path, Scale()) == []


def test_routine_checks_are_listed_only_if_they_fail() -> None:
    """Passing routine checks are omitted, so that they do not bury the scenario-specific checks."""
    held, broken = (Check("without an event", "3", "0", holds=holds) for holds in (True, False))
    assert "without an event" not in table([changed(checks=(held,))])
    assert "without an event" in table([changed(checks=(broken,))])


def part(number: int, commit: str = "abc") -> dict[str, Any]:
    """Return the report of a single scenario that took one minute."""
    about = {"command": f"run {number}", "commit": commit, "scale": asdict(Scale(rate=70.0)), "setting": "a laptop"}
    return {**about, "scenarios": [asdict(changed(number=number, took_s=60.0))]}


def test_docs_section_starts_with_release_duration_and_commands() -> None:
    """The generated section names the release, the total duration, the commands and their summary."""
    text = section([part(2), part(1)])
    assert text.startswith(f"Measured with Heimdall {release()}, a laptop.\nThe scenarios took 2 minutes in total. ")
    assert "The usual load was 70 jobs a second." in text
    assert "$ run 2\n$ run 1\nchaos: scenarios=2 confirmed=200 " in text


def test_reports_from_different_commits_cannot_be_merged() -> None:
    """The documentation section must describe a single commit."""
    with pytest.raises(ValueError, match="one commit"):
        section([part(1), part(2, "def")])


def test_rerun_does_not_hide_an_earlier_failure() -> None:
    """A scenario that fails and then passes is listed as repeated, and counts as one scenario."""
    text = section([part(1) | {"scenarios": [asdict(changed(lost=1))]}, part(1)])
    assert "scenarios=1 confirmed=100 lost=0" in text
    assert "Repeated after a failure: 1." in text


def test_failed_scenario_is_named_in_the_manual() -> None:
    """A scenario that lost a job is listed as failed."""
    assert "**Failed: 1.**" in section([part(1) | {"scenarios": [asdict(changed(lost=1))]}, part(2)])


def test_headline_counts_a_failure_that_was_repeated() -> None:
    """The headline has no room for a remark, so a rerun must not clear a scenario."""
    text = headline([part(1) | {"scenarios": [asdict(changed(lost=1))]}, part(1), part(2)])
    assert "1 of 2 scenarios passed, and 1 of 300 confirmed jobs were lost." in text


def test_both_pages_get_the_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The table goes beside the scenarios, and the headline into the manual."""
    monkeypatch.chdir(tmp_path)
    for page in (PAGE, HEADLINE_PAGE):
        page.parent.mkdir(parents=True)
        page.write_text((ROOT / page).read_text(encoding="utf-8"))
    Path("report.json").write_text(json.dumps(part(1)))
    assert main(["report.json"]) == 0
    assert section([part(1)]) in PAGE.read_text()
    assert headline([part(1)]) in HEADLINE_PAGE.read_text()


def test_manual_lists_every_scenario() -> None:
    """The table in tests/chaos/README.md matches the scenarios in the code."""
    page = (ROOT / PAGE).read_text(encoding="utf-8")
    listed = re.findall(r"^\|(\d+)\|([^|]+)\|", page, re.MULTILINE)
    assert listed == [(str(number), scenario.name) for number, scenario in SCENARIOS.items()]


@pytest.mark.parametrize(("scale", "size"), [(Scale(quick=True), "900 jobs"), (Scale(), "100,000 jobs")])
def test_manual_gets_the_size_that_a_scenario_ran(scale: Scale, size: str, tmp_path: Path) -> None:
    """The size that a scenario chose reaches the manual through the JSON report. Other scenarios are marked."""
    unused: Any = None
    world = World(unused, scale, tmp_path, unused, "", "")
    for _ in range(2):
        assert f"{world.size('{:,} jobs', 900, 100_000):,} jobs" == size
    world.report_size("3 kills")
    world.verdict = judge(Evidence(frozenset(), frozenset()))
    write(tmp_path, [row(36, "varied", "level", world, 1.0)], "make chaos", scale, "a laptop")
    text = section([json.loads((tmp_path / "report.json").read_text())])
    assert f"|36|{SCENARIOS[36].name}|{size}; 3 kills|0|\n" in text
    assert f"|37|{SCENARIOS[37].name}|not run||\n" in text
