"""Tests of the paired comparison of two evaluations."""

import math

import numpy as np
import pytest
from scipy import stats

from heimdall.errors import CaptureError
from heimdall.evaluation.comparison import COMPARISON_METRICS, compare
from heimdall.evaluation.report import evaluate
from heimdall.evaluation.scenes import FailedScene, LocatedScene

METRES_PER_DEGREE = 111_319.4908
"""Along the equator."""
MODEL = {"name": "net", "version": "1", "digest": "sha256:" + "0" * 64, "alias": "local"}


def scene(name, error_m, block=None, longitude=0.0):
    """Return a scene whose fix is east of the truth, or a failed one for NaN."""
    if math.isnan(error_m):
        return FailedScene(name=name, sample=0, code="no_signal", detail="")
    return LocatedScene(
        name=name,
        sample=0,
        block=block,
        truth={"type": "Point", "coordinates": [longitude, 0.0]},
        position={"latitude": 0.0, "longitude": error_m / METRES_PER_DEGREE},
        covariance_m2=[[1e4, 0.0], [0.0, 1e4]],
        model=MODEL,
    )


def evaluation(errors_m, per_block=None):
    """Evaluate scenes that are named by their index."""
    blocks = [per_block and str(index // per_block) for index in range(len(errors_m))]
    return evaluate([scene(str(index), error_m, blocks[index]) for index, error_m in enumerate(errors_m)])


def test_pairing_finds_a_difference_that_the_separate_intervals_hide():
    """The interval agrees with that of the paired t-test."""
    rng = np.random.default_rng(1)
    baseline_m = rng.uniform(100, 2000, 200)
    candidate_m = baseline_m + rng.normal(10, 20, 200)
    found = compare(evaluation(baseline_m), evaluation(candidate_m))
    assert found.candidate.estimates["mean_m"].low < found.baseline.estimates["mean_m"].high
    figures, wanted = found.figures, stats.ttest_rel(candidate_m, baseline_m).confidence_interval()
    assert tuple(figures) == COMPARISON_METRICS
    assert (figures["mean_difference_low_m"], figures["mean_difference_high_m"]) == pytest.approx(wanted, abs=0.4)
    assert figures["median_difference_m"] == pytest.approx(np.median(candidate_m - baseline_m))
    assert [int(pair.name) for pair in found.regressions] == list(np.argsort(baseline_m - candidate_m)[:10])


def test_repeats_within_a_block_do_not_narrow_the_interval():
    """Nine copies of each scene would make it a third as wide."""
    candidate_m = np.random.default_rng(2).uniform(50, 150, 20)
    once = compare(evaluation([100] * 20), evaluation(candidate_m))
    repeated = compare(evaluation([100] * 180, 9), evaluation(candidate_m.repeat(9), 9))
    assert repeated.blocks == 20
    assert repeated.figures["mean_difference_low_m"] == pytest.approx(once.figures["mean_difference_low_m"])


def test_scenes_are_paired_by_name_when_either_model_fails():
    """An improvement is no regression, and one pair gives no interval."""
    found = compare(evaluation([math.nan, 200, 300, math.nan]), evaluation([10, math.nan, 250, math.nan]))
    assert [(pair.name, round(pair.difference_m)) for pair in found.pairs] == [("2", -50)]
    assert ([each.name for each in found.lost], [each.name for each in found.gained]) == (["1"], ["0"])
    assert found.regressions == []
    assert math.isnan(found.figures["mean_difference_high_m"])
    assert math.isnan(compare(evaluation([1]), evaluation([math.nan])).figures["mean_difference_m"])


@pytest.mark.parametrize(
    ("others", "words"),
    [
        ([scene("b", 1)], "only one has a"),
        ([scene("a", 1), scene("a", 2)], "several recordings are named a"),
        ([scene("a", 1, longitude=1.0)], "different ground truths for a"),
    ],
)
def test_evaluations_of_other_recordings_are_refused(others, words):
    """Their difference would mean nothing."""
    with pytest.raises(CaptureError, match=words):
        compare(evaluate([scene("a", 1)]), evaluate(others))
