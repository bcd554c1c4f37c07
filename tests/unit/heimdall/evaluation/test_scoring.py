"""Tests for evaluation metrics: scores, confidence intervals and pass/fail conditions."""

import math
import tracemalloc

import numpy as np
import pytest
from scipy import stats

from heimdall.errors import CaptureError
from heimdall.evaluation.gate import parse_gate
from heimdall.evaluation.intervals import Resamples, bootstrap, wilson
from heimdall.evaluation.report import METRICS
from heimdall.evaluation.scoring import CONFIDENCES, Scores, pit_distance


@pytest.fixture(scope="module")
def scores() -> Scores:
    """Return the scores of random errors drawn from their reported covariances."""
    rng = np.random.default_rng(1)
    factors = np.tril(rng.uniform(20.0, 200.0, (20_000, 2, 2)))
    offset_m_ = (factors @ rng.standard_normal((20_000, 2, 1)))[..., 0]
    return Scores(offset_m_, factors @ factors.swapaxes(1, 2))


def test_calibrated_ellipses_have_their_nominal_coverage(scores: Scores) -> None:
    """Calibrated errors give nominal coverage, uniform PIT values and a mean squared Mahalanobis distance of 2."""
    for confidence in CONFIDENCES:
        assert scores.covered(confidence).mean() == pytest.approx(confidence, abs=0.012)
    assert pit_distance(scores.pit) < 0.015
    assert scores.squared.mean() == pytest.approx(2.0, abs=0.06)


def test_undersized_ellipses_are_detected(scores: Scores) -> None:
    """If the reported sigmas are half their true size, the 99 % ellipse covers only 68 % of the errors.

    An ellipse of k sigmas covers 1 - exp(-k²/2), so the 99 % ellipse has k²/2 = ln(100). Halving k gives a coverage of
    1 - exp(-ln(100)/4) = 68 %.
    """
    small = Scores(scores.offset_m, scores.covariance_m2 / 4)
    assert small.covered(0.99).mean() == pytest.approx(1 - 0.01**0.25, abs=0.015)
    assert pit_distance(small.pit) > 0.2


def test_nll_matches_the_gaussian_log_density(scores: Scores) -> None:
    """The negative log-likelihood of each scene matches `scipy.stats.multivariate_normal`."""
    rows = range(0, 20_000, 4_000)
    expected = [-stats.multivariate_normal.logpdf(scores.offset_m[i], cov=scores.covariance_m2[i]) for i in rows]
    assert np.allclose(scores.nll[list(rows)], expected)


def test_pit_distance_equals_the_kolmogorov_smirnov_statistic() -> None:
    """`pit_distance` matches `scipy.stats.kstest` against the uniform distribution."""
    pit = np.random.default_rng(2).beta(2, 3, 200)
    assert pit_distance(pit) == pytest.approx(stats.kstest(pit, "uniform").statistic)


def test_wilson_interval_matches_published_values() -> None:
    """The Wilson intervals for the proportions 81/263 and 0/20 match table I of Newcombe (1998)."""
    assert wilson(81, 263) == pytest.approx((0.2553, 0.3662), abs=5e-5)
    assert wilson(0, 20) == pytest.approx((0.0, 0.1611), abs=5e-5)
    with pytest.raises(ValueError, match="one scene"):
        wilson(0, 0)


def test_block_bootstrap_widens_the_interval_for_correlated_scenes() -> None:
    """The block bootstrap gives a wider confidence interval when scenes are correlated.

    A hundred copies of each of nine scenes are as informative as nine scenes, not nine hundred.
    """
    values = np.repeat(np.arange(9.0), 100)

    def mean(rows: np.ndarray) -> float:
        return float(values[rows].mean())

    of_blocks = bootstrap(mean, Resamples(values.tolist()))
    of_scenes = bootstrap(mean, Resamples(range(900)))
    assert of_blocks[1] - of_blocks[0] > 5 * (of_scenes[1] - of_scenes[0])
    assert of_blocks[0] < 4.0 < of_blocks[1]


def test_bootstrap_resamples_whole_blocks() -> None:
    """The scenes of a block are always drawn together."""
    blocks = ["a", "b", "a", "c", "b", "a"]
    for rows in Resamples(blocks):
        counts = np.bincount(rows, minlength=6)
        assert counts[0] == counts[2] == counts[5]
        assert counts[1] == counts[4]
        assert counts[0] + counts[1] + counts[3] == 3


def test_bootstrap_holds_one_sample_at_a_time() -> None:
    """All samples of 5,000 scenes would take 40 MB."""
    values = np.arange(5000.0)
    tracemalloc.start()
    try:
        low, high = bootstrap(lambda rows: float(values[rows].mean()), Resamples(range(values.size)))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert high - low == pytest.approx(2 * 1.96 * values.std() / np.sqrt(values.size), rel=0.1)
    assert peak_bytes < 4e6


@pytest.mark.parametrize(
    ("text", "coverage90", "fails"),
    [
        ("coverage90<0.8", 0.79, True),
        ("coverage90<0.8", 0.8, False),
        (" coverage90 <= .8 ", 0.8, True),
        ("coverage90>9e-1", 0.95, True),
        ("coverage90>=0.95", 0.9, False),
        ("coverage90==0.5", 0.5, True),
        ("coverage90!=0.5", 0.5, False),
        ("coverage90<0.1", math.nan, True),
    ],
)
def test_failure_condition_supports_every_comparison_operator(text: str, coverage90: float, *, fails: bool) -> None:
    """Every comparison operator is evaluated correctly, and a NaN metric counts as a failure."""
    assert parse_gate(text, METRICS).fails({"coverage90": coverage90}) is fails


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("coverage90", "compare a metric with a number"),
        ("coverage90<p90_m", "compare a metric with a number"),
        ("coverage90<0.8; n>3", "compare a metric with a number"),
        ("__import__('os')", "compare a metric with a number"),
        ("coverage<0.8", "unknown metric 'coverage'; the metrics are n, failed, median_m"),
    ],
)
def test_malformed_failure_condition_is_rejected(text: str, message: str) -> None:
    """The error shows the expected syntax or lists the known metrics."""
    with pytest.raises(CaptureError) as caught:
        parse_gate(text, METRICS)
    assert message in str(caught.value)
