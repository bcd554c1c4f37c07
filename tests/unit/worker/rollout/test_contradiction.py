"""Tests of the rule that withdraws a canary without ground truth, on simulated fixes."""

import numpy as np
import pytest

from tests.support.verdicts import Area, differences, estimates, observations, withdrawn_after
from worker.rollout.contradiction import PLACES, Contradictions, Difference, contradict_together, difference

AREAS = [
    Area(shared=0.9),
    Area(freedom=2),
    Area(1, lasting=0.9, freedom=2),
    Area(12, lasting=1.0, freedom=2),
    Area(40, lasting=0.5, shared=-0.5),
]


def fix(east_m, sigma_m):
    """Return a fix with a round ellipse."""
    return estimates(np.array([[east_m, 0.0]]), np.array([[sigma_m]]))[0]


def test_distance_is_measured_by_both_ellipses():
    """Sigmas of 300 and 400 m combine to 500 m."""
    found = difference([fix(0, 300)], [fix(1000, 400)])
    assert (found.distance_m, found.width_ratio, found.sigma_m) == pytest.approx((1000, 4 / 3, 300), rel=1e-4)
    assert found.offset_sigmas == pytest.approx((2, 0), abs=1e-3)
    assert [difference([fix(0, 300)], [fix(east_m, 400)]).contradicts for east_m in (1850, 1870)] == [False, True]


@pytest.mark.parametrize("candidate", ["equal", "far better", "swapped"])
def test_differences_on_the_ellipsoid_are_those_of_the_simulations_plane(candidate):
    """The long simulations use the plane, which is much faster."""
    trial = Area(), candidate, 0, 50
    for real, seen in zip(differences(*trial), observations(*trial), strict=True):
        for name in ("distance_m", "sigmas", "width_ratio", "sigma_m"):
            assert getattr(real, name) == pytest.approx(getattr(seen.difference, name), rel=1e-4)


def test_an_ambiguous_fix_agrees_if_either_position_does():
    """Two versions may put the two positions of three receivers in another order."""
    near, far = fix(0, 100), fix(9000, 100)
    assert difference([near], [far]).contradicts
    assert not difference([near, far], [far]).contradicts
    assert not difference([near], [far, near]).contradicts


@pytest.mark.parametrize("candidate", ["swapped", "shifted by 10 sigmas"])
def test_a_grossly_wrong_canary_is_withdrawn_within_40_comparisons(candidate):
    """It takes eight places."""
    counts = [withdrawn_after(Area(shared=0.9), candidate, seed, 40) for seed in range(20)]
    assert None not in counts
    assert min(counts) >= 8


@pytest.mark.slow
@pytest.mark.parametrize("area", AREAS, ids=str)
@pytest.mark.parametrize("candidate", ["equal", "far better"])
def test_a_calibrated_canary_is_never_withdrawn(area, candidate):
    """Neither heavy tails nor errors that repeat make two calibrated models contradict each other persistently."""
    assert [seed for seed in range(100) if withdrawn_after(area, candidate, seed, 300)] == []


def test_one_transmitter_is_no_evidence():
    """Production may be the version that misses it."""
    assert withdrawn_after(Area(1, lasting=0.9), "shifted by 10 sigmas", 0, 500) is None


def test_a_fault_that_begins_late_is_found():
    """Places that have agreed for long do not outweigh what happens now."""
    area, contradictions = Area(20, lasting=0.95), Contradictions()
    for found in differences(area, "equal", 0, 1000):
        contradictions.observe(found)
    assert contradictions.finding() is None
    for found in differences(area, "shifted by 10 sigmas", 0, 160):
        contradictions.observe(found)
    assert contradictions.finding().startswith("its fixes contradict production's at ")


def test_number_of_places_is_bounded():
    """A moving transmitter does not make the state grow without limit."""
    contradictions = Contradictions()
    for place in range(2 * PLACES):
        contradictions.observe(Difference(0.0, (0.0, 0.0), 1.0, (10.0 * place,), 1.0))
    assert len(contradictions.places) == PLACES


@pytest.mark.parametrize(
    ("sigmas", "contradict"), [([], False), ([1.2, 2.5, 0.4], False), ([2.5] * 3, True), ([0.1] * 9 + [4.0], True)]
)
def test_a_few_recordings_are_judged_together(sigmas, contradict):
    """Several large distances count even if none is a contradiction by itself."""
    assert contradict_together(sigmas) is contradict
