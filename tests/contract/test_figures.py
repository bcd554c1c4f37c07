"""Tests of `make figures`, which regenerates the measurements and pictures in the documentation."""

import json
from importlib.util import find_spec

import pytest

from docs import figures


@pytest.fixture(autouse=True)
def runs(tmp_path, monkeypatch):
    """Make `make figures` record the durations of its steps in a temporary file."""
    copy = tmp_path / "figures.json"
    copy.write_text('{"fuzz": {"minutes": 7, "commit": "abc1234"}}')
    monkeypatch.setattr(figures, "RUNS", copy)
    return copy


@pytest.mark.parametrize("part", figures.PARTS.values(), ids=figures.PARTS)
def test_each_step_refers_to_an_existing_page_and_modules(part):
    """Each step of `make figures` runs existing modules and updates an existing documentation page."""
    assert part.page is None or (figures.ROOT / part.page).is_file()
    assert all(find_spec(module.split()[0]) for module in part.modules)


def test_expected_durations_are_printed_and_actual_durations_recorded(runs, capsys):
    """Expected durations are printed before the first command runs, and new durations are saved afterwards."""
    shown = []

    def run(module):
        shown.append((module, capsys.readouterr().out))
        return True

    assert figures.main(["fuzz", "map"], run) == 0
    assert [module for module, _ in shown] == ["tests.fuzz", "examples.map.pictures", "examples.kiwi.picture"]
    assert "7 min, last run on abc1234" in shown[0][1]
    assert "duration not known yet" in shown[0][1]
    assert json.loads(runs.read_text())["map"]["minutes"] == 1


def test_failed_step_does_not_stop_the_other_steps(runs, capsys):
    """If one step of `make figures` fails, the other steps still run and the exit code is 1.

    The record of the failed step's previous run is kept.
    """
    assert figures.main(["fuzz", "map"], lambda module: module != "tests.fuzz") == 1
    assert "fuzz: failed" in capsys.readouterr().err
    assert json.loads(runs.read_text())["fuzz"]["minutes"] == 7
    assert "map" in json.loads(runs.read_text())


def test_step_is_recorded_in_a_copy_without_git(runs, tmp_path, monkeypatch):
    """Outside a repository, the duration is recorded without a commit."""
    monkeypatch.setenv("GIT_DIR", str(tmp_path / "missing"))
    assert figures.main(["fuzz"], lambda _: True) == 0
    assert json.loads(runs.read_text())["fuzz"] == {"minutes": 1, "commit": ""}


def test_unknown_step_name_is_rejected(capsys):
    """The error message for an unknown step lists the valid names."""
    with pytest.raises(SystemExit):
        figures.main(["benchmark"])
    assert "choose from benchmarks, load, large, reliability" in capsys.readouterr().err
