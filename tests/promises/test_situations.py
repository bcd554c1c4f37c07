"""Tests that no ordinary use of timestamps is clearly worse than it was in the last release."""

import json
from functools import cache

import pytest

from heimdall.client.in_process import file_model
from tests.promises.breaks import accepted_aspects
from tests.promises.record import LAST_RELEASE
from tests.promises.situations import SITUATIONS, TRANSMISSIONS, figures

pytestmark = pytest.mark.slow

RECORDED = json.loads((LAST_RELEASE / "corpus/situations.json").read_bytes())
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
def test_situation_is_not_clearly_worse_than_in_the_last_release(name, tmp_path, monkeypatch):
    """Each exception needs a reason in breaks.toml, and each reason there must still apply."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(file_model, "FileModel", _one_model)  # Loading the model takes longer than locating.
    new, old = figures(SITUATIONS[name]), RECORDED[name]
    accepted = {aspect for case, aspect in accepted_aspects("situation") if case == name}
    assert worsened(old, new) == accepted, f"now: {new}; released: {old}"


def test_breaks_name_real_situations():
    """A misspelt entry would never be noticed as outdated."""
    assert {case for case, _ in accepted_aspects("situation")} <= SITUATIONS.keys()
