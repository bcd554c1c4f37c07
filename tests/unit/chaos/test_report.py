"""The report: a row per scenario, one line, a table, and its place in the page."""

import json
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from docs.markers import release
from tests.chaos import report
from tests.chaos.publish import PAGE, scenario_table, section
from tests.chaos.report import Row, finished, row, summary, table, write
from tests.chaos.world import Check, Scale

CHECK = Check("recovery", "3 s", "≤ 10 s", holds=True)
ROW = Row(1, "kills", "few", 100, 0, 0, 0, 3, 2, 0, 1.5, 9.0, (CHECK,))


def changed(**fields: Any) -> Row:
    """The row with some fields changed."""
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
def test_what_is_not_clean(fields: dict[str, Any]) -> None:
    """One lost job, one broken bound or one failure is enough; without any the row is clean."""
    assert ROW.clean
    assert not changed(**fields).clean


def test_a_world_that_was_never_judged_is_not_clean() -> None:
    """A scenario that broke off counts as failed, never as clean."""
    world: Any = SimpleNamespace(verdict=None, checks=[], notes=[])
    assert not row(1, "kills", "few", world, 1.0).clean


def test_the_line() -> None:
    """The last line sums up all scenarios."""
    line = summary([ROW, changed(number=2, lost=4, left=1)])
    assert line == "chaos: scenarios=2 confirmed=200 lost=4 unexpected=0 differing=0 left=1"


def test_the_files(tmp_path: Path) -> None:
    """The JSON has every figure; the table is made of it and shows broken bounds."""
    rows = [ROW, changed(number=2, checks=(Check("recovery", "30 s", "≤ 10 s", holds=False),))]
    write(tmp_path, rows, "make chaos", Scale())
    document = json.loads((tmp_path / "report.json").read_text())
    assert [found["clean"] for found in document["scenarios"]] == [True, False]
    assert document["commit"]
    text = (tmp_path / "report.md").read_text()
    assert table(rows) in text
    assert "| 2 | recovery | **broken** 30 s | ≤ 10 s |" in text
    assert "`make chaos`" in text


def test_a_run_is_resumed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clean rows are kept for the same commit and size; failed ones and those of changed files are not."""
    monkeypatch.setattr(report, "_commit", lambda: "abc")
    assert finished(tmp_path, Scale()) == []
    write(tmp_path, [ROW, changed(number=2, lost=1)], "make chaos", Scale())
    assert finished(tmp_path, Scale()) == [ROW]
    assert finished(tmp_path, Scale(jobs=1)) == []
    monkeypatch.setattr(report, "_commit", lambda: "abc-dirty")
    write(tmp_path, [ROW], "make chaos", Scale())
    assert finished(tmp_path, Scale()) == []


def test_routine_checks_are_listed_only_if_they_fail() -> None:
    """They would bury the scenario's own."""
    held, broken = (Check("without an event", "3", "0", holds=holds) for holds in (True, False))
    assert "without an event" not in table([changed(checks=(held,))])
    assert "without an event" in table([changed(checks=(broken,))])


def part(number: int, commit: str = "abc") -> dict[str, Any]:
    """A report of one scenario that took a minute."""
    return {"command": f"run {number}", "commit": commit, "scenarios": [asdict(changed(number=number, took_s=60.0))]}


def test_its_part_of_the_page() -> None:
    """It starts with the release, the time that the scenarios took, the commands and their sum."""
    text = section([part(2), part(1)])
    assert text.startswith(f"Measured with {release()}; the scenarios took 2 minutes in total:\n")
    assert "$ run 2\n$ run 1\nchaos: scenarios=2 confirmed=200 " in text


def test_reports_of_two_commits_are_refused() -> None:
    """The page shows one."""
    with pytest.raises(ValueError, match="one commit"):
        section([part(1), part(2, "def")])


def test_a_repeat_does_not_hide_a_failure() -> None:
    """The scenario counts once, and is named."""
    text = section([part(1) | {"scenarios": [asdict(changed(lost=1))]}, part(1)])
    assert "scenarios=1 confirmed=100 lost=0" in text
    assert "Repeated after a failure: 1." in text


def test_failed_scenario_is_named_in_the_manual() -> None:
    """A scenario that lost a job is listed as failed."""
    assert "**Failed: 1.**" in section([part(1) | {"scenarios": [asdict(changed(lost=1))]}, part(2)])


def test_manual_lists_every_scenario() -> None:
    """The table in docs/reliability.md matches the scenarios in the code."""
    assert scenario_table() in (Path(__file__).parents[3] / PAGE).read_text(encoding="utf-8")
