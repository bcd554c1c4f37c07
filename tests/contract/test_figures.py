"""`make figures` names commands and pages that exist, and says beforehand how long they take."""

import json
from importlib.util import find_spec

import pytest

from docs import figures


@pytest.fixture(autouse=True)
def runs(tmp_path, monkeypatch):
    """Runs are recorded in a copy."""
    copy = tmp_path / "figures.json"
    copy.write_text('{"fuzz": {"minutes": 7, "commit": "abc1234"}}')
    monkeypatch.setattr(figures, "RUNS", copy)
    return copy


@pytest.mark.parametrize("part", figures.PARTS.values(), ids=figures.PARTS)
def test_pages_and_modules_exist(part):
    """Every part runs modules of the project and belongs to a page of it."""
    assert part.page is None or (figures.ROOT / part.page).is_file()
    assert all(find_spec(module.split()[0]) for module in part.modules)


def test_a_run_is_announced_and_recorded(runs, capsys):
    """Durations are printed before the first command runs; afterwards the commit is known."""
    shown = []

    def run(module):
        shown.append((module, capsys.readouterr().out))
        return True

    assert figures.main(["fuzz", "map"], run) == 0
    assert [module for module, _ in shown] == ["tests.fuzz", "examples.map.pictures", "examples.kiwi.picture"]
    assert "7 min, last run on abc1234" in shown[0][1]
    assert "duration not known yet" in shown[0][1]
    assert json.loads(runs.read_text())["map"]["minutes"] == 1


def test_a_failure_does_not_stop_the_other_parts(runs, capsys):
    """The failed part keeps its record, and the exit code is 1."""
    assert figures.main(["fuzz", "map"], lambda module: module != "tests.fuzz") == 1
    assert "fuzz: failed" in capsys.readouterr().err
    assert json.loads(runs.read_text())["fuzz"]["minutes"] == 7
    assert "map" in json.loads(runs.read_text())


def test_an_unknown_part_is_refused(capsys):
    """The message lists the parts."""
    with pytest.raises(SystemExit):
        figures.main(["benchmark"])
    assert "choose from benchmarks, reliability" in capsys.readouterr().err
