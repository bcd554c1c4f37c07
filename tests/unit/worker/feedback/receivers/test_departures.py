"""The limit for a change across places keeps its stated rate of false alarms."""

import numpy as np
import pytest

from worker.feedback.receivers.departures import FIRST_BLOCKS, Figure, History, Where, judge_block

BLOCK = 30
PAST = 3


def departure(figure, rng, shift=0.0):
    """Judge one block after the shortest possible past. Each reading is standard normal, at a place of its own."""
    history = History(figure)
    values = rng.normal(size=(PAST + 1, BLOCK))
    values[PAST] += shift
    for number, block in enumerate(values.tolist()):
        for index, value in enumerate(block):
            history.add(Where((number, index), (number, index)), value, least=0.0)
        judge_block([history], now=0.0)
    return history.departure


@pytest.mark.slow
@pytest.mark.covered
@pytest.mark.parametrize("has_outliers", [False, True])
def test_scatter_between_places_is_no_departure_but_a_shift_is(has_outliers):
    """At one false alarm in 150,000 blocks, these 5,000 should have none. Medians scatter more than means."""
    figure, rng = Figure(sign=0, has_outliers=has_outliers), np.random.default_rng(0)
    assert [amount for _ in range(5000) if (amount := departure(figure, rng)) is not None] == []
    assert all(departure(figure, rng, shift=3.0) == pytest.approx(3.0, abs=1.0) for _ in range(100))


def test_a_past_that_averages_many_visits_does_not_make_noise_a_departure():
    """After many visits, the past of each place has hardly any noise left. A new block has all of it."""
    history, rng, found = History(Figure(sign=0)), np.random.default_rng(0), []
    for _ in range(FIRST_BLOCKS + 500):
        for place, value in enumerate(rng.normal(size=BLOCK).tolist()):
            history.add(Where(place, place), value, least=0.0)
        judge_block([history], now=0.0)
        found.append(history.departure)
    assert set(found) == {None}
