"""A reduced run of the accuracy scenarios listed in the built-in model's card."""

from dataclasses import replace

import numpy as np
import pytest

from bench.accuracy.timing import situations
from bench.accuracy.timing.situations import ROWS, SituationFigures, SituationTargets, main, measure
from heimdall.numerics.geo.wgs84 import geodesic_distance_m
from heimdall.simulation.situations import Situation, simulate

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
    """The results table in the model card is replaced, and the surrounding text is kept."""
    row = SituationTargets("clean", Situation(receivers=3, duration_s=0.05))
    monkeypatch.setattr(situations, "SCENES", 2)
    monkeypatch.setattr(situations, "ROWS", [row, replace(row, name="too hard", max_median_m=0.1)])
    card = tmp_path / "card.md"
    card.write_text("before\n<!-- situations -->\nold\n<!-- /situations -->\nafter\n")
    assert main(["--card", str(card)]) == 1
    assert "MISSED: median" in capsys.readouterr().out
    lines = card.read_text().splitlines()
    assert (lines[0], lines[-1], "old" in lines) == ("before", "after", False)
    assert sum(line.startswith(("|clean|3|0.0%|", "|too hard|3|")) for line in lines) == 2
    assert SituationFigures(refused=1.0).missed(row) == ["refused"]
