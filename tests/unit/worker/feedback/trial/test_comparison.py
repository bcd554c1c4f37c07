"""Tests of the detection speed and false-alarm rate of the canary comparison, on simulated errors."""

import operator
import re
from dataclasses import dataclass

import numpy as np
import pytest

from worker.feedback.trial.comparison import PLACES, Blunders, Comparison, Pair, Score

SIGMA_M = 100.0


@dataclass(frozen=True)
class World:
    """A simulation of position errors whose 95 % ellipses are calibrated by default.

    Attributes:
        beacons: number of beacons, which are 10 km apart and transmit in turn.
        lasting: fraction of the variance that is a fixed bias at each beacon, drawn separately for each model.
        freedom: degrees of freedom of Student's t for heavy-tailed errors, or None for Gaussian errors.
        long: ratio of the ellipse's major axis to its minor axis.
        overconfidence: factor by which the ellipses of both models are too small.
    """

    beacons: int = 1
    lasting: float = 0.0
    freedom: int | None = None
    long: float = 1.0
    overconfidence: float = 1.0

    def errors(self, rng, jobs):
        """Draw one model's east and north errors for `jobs` jobs, in standard deviations."""
        bias = rng.standard_normal((self.beacons, 2))[np.arange(jobs) % self.beacons]
        noise = rng.standard_normal((jobs, 2))
        if self.freedom:
            at_95 = np.sqrt(self.freedom * (20 ** (2 / self.freedom) - 1) / (2 * np.log(20)))
            noise /= at_95 * np.sqrt(rng.chisquare(self.freedom, (jobs, 1)) / self.freedom)
        return np.sqrt(self.lasting) * bias + np.sqrt(1 - self.lasting) * noise

    def verdict(self, seed, jobs, *, shift=0.0, error=1.0, ellipse=1.0, is_lost_at_times=False, with_blunders=True):
        """Simulate one canary rollout, and return the reason for its rollback, or None if it survives.

        If `shift` is given, each canary fix is the production model's fix moved by `shift` times the median error.
        If it `is_lost_at_times`, the canary misses every tenth beacon by ten sigmas.
        """
        rng, axes_m = np.random.default_rng(seed), SIGMA_M * np.array([self.long, 1.0])
        theirs = self.errors(rng, jobs) * axes_m
        usual_m = np.median(np.hypot(*(self.errors(rng, 1000) * axes_m).T)) if not self.lasting else 1.1774 * SIGMA_M
        angle = rng.uniform(0, 2 * np.pi)
        moved = theirs + shift * usual_m * np.array([np.cos(angle), np.sin(angle)])
        ours = moved if shift else error * self.errors(rng, jobs) * axes_m
        ours[::10] += [10 * SIGMA_M * is_lost_at_times, 0]
        axes_m /= self.overconfidence
        columns = scores(theirs, axes_m), scores(ours, ellipse * axes_m), scores(ours, axes_m), theirs.tolist()
        comparison, blunders = Comparison(), Blunders()
        for job, (production, canary, crossed, offset_m) in enumerate(zip(*columns, strict=True)):
            pair = Pair((1e4 * (job % self.beacons), 0), production, canary, crossed.squared, offset_m)
            if reason := comparison.observe(pair) or (with_blunders and blunders.observe(pair)):
                return reason
        return None


def scores(errors_m, axes_m):
    """Return a `Score` for each position error, given the semi-axes of the 1-sigma ellipse."""
    squared, sigma_m = ((errors_m / axes_m) ** 2).sum(axis=1), float(np.sqrt(axes_m.prod()))
    return [Score(*both, sigma_m) for both in zip(np.hypot(*errors_m.T).tolist(), squared.tolist(), strict=True)]


def share_failed(world, runs, jobs, **canary):
    """Return the fraction of simulated rollouts in which the canary is rolled back."""
    return np.mean([world.verdict(seed, jobs, **canary) is not None for seed in range(runs)])


@pytest.mark.parametrize("world", [World(), World(5), World(50), World(50, freedom=3), World(50, long=3)], ids=str)
def test_bias_of_three_median_errors_is_detected_within_50_jobs(world):
    """At least 95 % of biased canaries are rolled back, whether there is one beacon or many."""
    assert share_failed(world, 100, 50, shift=3) >= 0.95


@pytest.mark.parametrize(
    ("canary", "finding"),
    [({"error": 3, "ellipse": 3}, "its error"), ({"ellipse": 1 / 3}, "ellipse"), ({"ellipse": 4}, "far larger")],
)
def test_canary_with_larger_errors_or_miscalibrated_ellipses_fails(canary, finding):
    """A canary is rolled back if its position errors are larger or its ellipses are miscalibrated.

    The rollback reason gives the mean error and the coverage of both versions.
    """
    for seed in range(20):
        reason = World(200).verdict(seed, 200, with_blunders=False, **canary)
        assert finding in reason
        assert re.search(r"\d+ of \d+ .* mean error is [\d.]+ m \(production: [\d.]+ m\).* truth \d+ times", reason)


@pytest.mark.parametrize("world", [World(10, lasting=0.5), World(300)], ids=str)
def test_a_canary_that_is_far_off_at_a_tenth_of_the_places_is_rolled_back_within_300_jobs(world):
    """Its rate of gross errors is tested against production's, which has none."""
    reasons = [world.verdict(seed, 300, is_lost_at_times=True) for seed in range(20)]
    assert None not in reasons
    assert any(
        re.fullmatch(r".* over 4.3 sigmas .* in \d+ of \d+ fixes \(production's .*: 0\)", text) for text in reasons
    )


def test_reason_does_not_blame_an_ellipse_that_contains_every_beacon():
    """The canary is less accurate than production, and says so."""
    blunders = Blunders()
    scored = Score(5.0, 0.25, 10.0), Score(60.0, 2.25, 40.0), 36.0, (5.0, 0.0)
    reason = next(filter(None, (blunders.observe(Pair((100.0 * place,), *scored)) for place in range(60))))
    assert reason.startswith("its error was more than twice production's, and over 4.3 sigmas of its own or production")


@pytest.mark.parametrize(("error", "ellipse", "is_advised"), [(0.6, 0.3, True), (3, 1, False), (1, 4, False)])
def test_reason_names_the_scale_only_if_wider_ellipses_are_the_cure(error, ellipse, is_advised):
    """Neither a canary with larger errors nor one with far too large ellipses is told to widen them."""
    reason = World(200).verdict(0, 200, with_blunders=False, error=error, ellipse=ellipse)
    assert ("uncertainty/scale" in reason) is is_advised


def test_gross_errors_that_production_makes_as_often_are_tolerated():
    """With such heavy tails, both versions are far off in about one fix of fifty."""
    assert share_failed(World(300, freedom=2), 20, 600) == 0


def test_single_beacon_detects_a_smaller_bias_within_200_jobs():
    """With one beacon, a canary bias of 2.2 times the median error is usually detected within 200 jobs.

    The production model's fixes scatter as its ellipses predict, which rules out the beacon's site as the cause of the
    bias.
    """
    assert share_failed(World(), 20, 200, shift=2.2) >= 0.8


def test_biased_canary_is_rolled_back_even_if_the_production_model_is_overconfident():
    """A large canary bias is detected with one beacon, even if the production model's ellipses are far too small."""
    assert share_failed(World(overconfidence=4), 20, 50, shift=20) == 1


@pytest.mark.parametrize("canary", [{"error": 0.3}, {"error": 0.3, "ellipse": 0.3}, {"error": 1.2, "ellipse": 1.2}])
def test_better_or_slightly_worse_canary_is_not_rolled_back(canary):
    """A more accurate canary survives even if its ellipses have not shrunk with its errors."""
    assert share_failed(World(200), 10, 400, **canary) == 0


@pytest.mark.slow
@pytest.mark.parametrize("world", [World(1, lasting=0.9), World(10, lasting=0.5, freedom=2)], ids=str)
def test_equally_good_canary_is_rolled_back_in_at_most_1_of_100_simulated_rollouts(world):
    """The false-alarm rate holds over 10,000 sequential checks, with heavy tails and per-beacon bias."""
    assert share_failed(world, 100, 10_000) <= 0.01


def test_number_of_remembered_beacon_positions_is_bounded():
    """A moving beacon does not make the comparison's state grow without limit."""
    comparison, fix = Comparison(), Score(1.0, 1.0, 1.0)
    for place in range(2 * PLACES):
        comparison.observe(Pair((10.0 * place,), fix, fix, 1.0, (1.0, 0.0)))
    assert (comparison.places, len(comparison.known_m)) == (2 * PLACES, PLACES)


def test_one_misplaced_beacon_does_not_fail_a_far_better_canary():
    """A far more accurate canary is not rolled back because of one beacon with a wrong position.

    The beacon's given position is 150 m from the canary's fixes, far outside their ellipses. However, it is 1.5 km from
    the production model's fixes.
    """
    comparison = Comparison()
    pair = Pair((0.0,), Score(1500.0, 1.0, 1500.0), Score(150.0, 100.0, 15.0), 0.01, (1500.0, 0.0))
    assert not any(comparison.observe(pair) for _ in range(1000))


@pytest.mark.parametrize("world", [World(), World(50), World(3, long=10), World(300, freedom=2)], ids=str)
@pytest.mark.parametrize(("error", "ellipse"), [(0.7, 0.05), (1, 0.2), (4, 1)])
def test_rollback_reason_is_consistent_with_its_statistics(world, error, ellipse):
    """A rollback for accuracy quotes a larger error, and a rollback for calibration quotes lower coverage."""
    for seed in range(10):
        finding, figures = world.verdict(seed, 300, error=error, ellipse=ellipse, with_blunders=False).split(";")
        errors_m, covered = (
            map(float, pair) for pair in re.findall(r"([\d.]+)(?: m| times)? \(production: ([\d.]+)", figures)
        )
        assert operator.gt(*errors_m) if finding.startswith("its error") else operator.lt(*covered)


@pytest.mark.parametrize(("truth_sigma_m", "fails"), [(0.0, True), (50.0, False)])
def test_error_differences_below_ground_truth_uncertainty_are_ignored(truth_sigma_m, fails):
    """Errors of 10 m and 40 m cannot be told apart if the ground truth is only known to 50 m."""
    comparison, production, canary = Comparison(), Score(10.0, 0.1, 60.0), Score(40.0, 0.5, 60.0)
    pairs = [Pair((1e4 * place,), production, canary, 0.5, (10.0, 0.0), truth_sigma_m) for place in range(50)]
    assert any(map(comparison.observe, pairs)) is fails
