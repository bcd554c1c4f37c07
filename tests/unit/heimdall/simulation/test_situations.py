"""A reduced run of the accuracy scenarios listed in the built-in model's card."""

from dataclasses import replace

import numpy as np
import pytest

from bench.accuracy.timing import situations
from bench.accuracy.timing.situations import ROWS, SituationFigures, SituationTargets, main, measure
from heimdall.numerics.geo.wgs84 import geodesic_distance_m
from heimdall.simulation.situations import Situation, simulate
from tests.support.checkout import ROOT

SCENES = 10
CASES = [ROWS[0], *(pytest.param(row, marks=pytest.mark.slow) for row in ROWS[1:])]


@pytest.mark.parametrize("row", CASES, ids=lambda row: f"{row.name}, {row.situation.receivers}")
def test_built_in_model_meets_its_accuracy_targets(row):
    """The built-in model meets its targets for the median error and the rejection rate.

    Only ten scenes are run, so the counts of flagged, covered and misleading fixes have a tolerance of one scene.
    """
    figures = measure(row, SCENES)
    assert not {"median", "refused"} & set(figures.missed(row))
    if figures.refused < 1 and not row.is_faulty:
        assert figures.flagged <= row.max_flagged + 1 / SCENES
        assert figures.covered >= row.min_covered - 1 / SCENES
        assert figures.misleading <= situations.MAX_MISLEADING + 1 / SCENES


def test_simulated_receivers_have_the_default_spacing():
    """Each receiver is 50 to 150 km from its nearest neighbour."""
    scene = simulate(Situation(duration_s=0.01), np.random.default_rng(0))
    places = np.array([(rx.geolocation.latitude, rx.geolocation.longitude) for rx in scene.capture.receivers])
    nearest_m = [np.sort(geodesic_distance_m(*place, *places.T))[1] for place in places]
    assert 49e3 < min(nearest_m) <= max(nearest_m) < 151e3


def test_command_updates_the_model_card_and_reports_missed_targets(tmp_path, monkeypatch, capsys):
    """The whole table and the card's excerpt are replaced, and the surrounding text is kept."""
    row = SituationTargets("clean", Situation(receivers=3, duration_s=0.05))
    monkeypatch.setattr(situations, "SCENES", 2)
    monkeypatch.setattr(situations, "ROWS", [row, replace(row, name="too hard", max_median_m=0.1)])
    monkeypatch.setattr(situations, "EXCERPT", {("clean", 3)})
    card, table = tmp_path / "card.md", tmp_path / "table.md"
    for page in (card, table):
        page.write_text("before\n<!-- situations -->\nold\n<!-- /situations -->\nafter\n")
    assert main(["--card", str(card), "--table", str(table)]) == 1
    assert "MISSED: median" in capsys.readouterr().out
    shown, lines = card.read_text().splitlines(), table.read_text().splitlines()
    for page in (shown, lines):
        assert (page[0], page[-1], "old" in page) == ("before", "after", False)
    assert [line.split("|")[1] for line in shown if line.startswith("|")] == ["situation", "---", "clean"]
    assert sum(line.startswith(("|clean|3|0.0%|", "|too hard|3|")) for line in lines) == 2
    assert SituationFigures(refused=1.0).missed(row) == ["refused"]


def test_manual_shows_an_excerpt_of_the_whole_table():
    """Every row that is chosen for the manual exists, and has the same figures on both pages."""
    whole, shown = (
        (ROOT / page).read_text("utf-8").split("situations -->")[1].strip().splitlines()[:-2]
        for page in (situations.WHOLE_TABLE, situations.CARD)
    )
    assert {(row.name, row.situation.receivers) for row in ROWS} >= situations.EXCERPT
    assert shown == situations.excerpt(whole)
