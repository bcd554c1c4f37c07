"""Tests that no ordinary use of timestamps is clearly worse than it was in a past release."""

import json
import tomllib
from functools import cache
from pathlib import Path

import pytest

from heimdall.locating import file_model
from tests.promises.record import RELEASED
from tests.promises.situations import SITUATIONS, TRANSMISSIONS, figures

pytestmark = pytest.mark.slow

CORRECTIONS = tomllib.loads(Path(__file__).with_name("corrections.toml").read_text("utf-8"))["situation"]
RECORDED = {file.parents[1].name: json.loads(file.read_bytes()) for file in RELEASED.glob("*/corpus/situations.json")}
ERROR_FACTORS = {"median_m": 1.3, "p90_m": 1.5}
"""Growth of an error that is clearly worse. Between equally good estimators, the tail differs more than the median."""
MORE_FIXES = 0.1
"""Share of the fixes that must have changed for the worse, for the coverage and for the counts."""
COUNTS = "right_but_flagged", "wrong_but_silent", "blames_healthy"
NOMINAL_COVERAGE = 0.95

_one_model = cache(file_model.FileModel)


def worsened(old, new):
    """Return the names of the figures that are clearly worse. More than the nominal coverage is no merit."""
    if old["exit_code"] or new["exit_code"]:
        return {"exit_code"} if new["exit_code"] > old["exit_code"] else set()
    is_worse = {name: new[name] > factor * old[name] for name, factor in ERROR_FACTORS.items()}
    is_worse |= {name: new[name] > old[name] + MORE_FIXES * TRANSMISSIONS for name in COUNTS}
    is_worse["coverage"] = new["coverage"] < min(old["coverage"], NOMINAL_COVERAGE) - MORE_FIXES
    is_worse["lost"] = new["lost"] > old["lost"]
    return {name for name in is_worse if is_worse[name]}


@pytest.mark.parametrize("name", SITUATIONS)
def test_situation_is_not_clearly_worse_than_in_any_release(name, tmp_path, monkeypatch):
    """Each exception needs a reason in corrections.toml, and each reason there must still apply."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(file_model, "FileModel", _one_model)  # Loading the model takes longer than locating.
    new, old = figures(SITUATIONS[name]), {release: recorded[name] for release, recorded in RECORDED.items()}
    worse = {(release, aspect) for release in old for aspect in worsened(old[release], new)}
    accepted = {
        (release, aspect)
        for correction in CORRECTIONS
        if name in correction["cases"] and correction["reason"]
        for release in correction["releases"]
        for aspect in correction["aspects"]
    }
    assert worse == accepted, f"now: {new}; released: {old}"


def test_releases_are_recorded_and_corrections_name_real_situations():
    """Without records, nothing would be compared. A misspelt correction would never be noticed as outdated."""
    assert RECORDED.keys() >= {"eacea27", "b609ba7"}
    assert {case for correction in CORRECTIONS for case in correction["cases"]} <= SITUATIONS.keys()
