"""Sequential tests that use ground truth to decide whether a canary model is clearly worse than the production model.

Both models locate the same items, which gives pairs of fixes. Four checks look for larger errors, ellipses that are
too small, ellipses that are too large, and frequent gross errors. A fifth, `Blunders`, looks for rare but huge ones.

Each check gives every pair a score, whose mean is at most 0 if the canary is as good as the production model. The check
keeps a running product, called an e-value, of the factors 1 + stake * score, where the stake is a fixed weight. For a
good canary, the probability that this product ever reaches `ODDS` is at most 1 / `ODDS`, however often it is inspected
(Ville's inequality; Ramdas, Grünwald, Vovk and Shafer, Statistical Science 38, 2023). A score depends only on whether
thresholds are exceeded, so heavy-tailed errors do not matter.

For a stationary beacon, much of the error is a bias that repeats in every job and may favour either model by chance.
The first three checks therefore use only one pair per position. The fourth uses all pairs, but counts only errors
outside the 99 % ellipse, which are too large to be such a bias. If the production model's fixes vary from job to job,
the bias must be small, and the 80 % ellipse is used instead.

Before a canary is rejected, the overall error or coverage statistics must also support the check's finding. This extra
condition can only delay a rejection, so the false-alarm bound still holds.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

ODDS: Final = 1000
"""Evidence threshold (e-value) at which a sequential test rejects the canary model.

By Ville's inequality, a good canary reaches this threshold with a probability of at most 1/1000. There are five tests,
so the total false-alarm probability is at most 0.5 %.
"""
PLACES: Final = 256
"""Maximum number of distinct transmitter positions that are remembered."""
CLEARLY: Final = 2.0
"""Ratio of canary to production model, in position error or ellipse size, above which the canary is clearly worse.

Smaller differences are left to the operator's judgement.
"""
_LARGER_MEAN: Final = 1.25
"""Factor by which the canary model's mean position error must exceed the production model's to count as larger."""
_MORE_MISSES: Final = 0.1
"""Tolerated drop in ellipse coverage from the production model to the canary model (0.1 is 10 percentage points).

Coverage is the fraction of fixes whose 95 % ellipse contains the true position.
"""
_LEAST_WIDENING: Final = 1.05
"""Smallest factor on the sigmas that is worth naming. A smaller one would be rounded to 1."""
_TOLERATED: Final = 0.3
"""Tolerated fraction of the canary's fixes that are gross errors.

In simulations with independent fixes, a canary as good as the production model stays below this fraction, regardless of
the size of the ellipses.
"""
_FAR_BEYOND: Final = 4.0**2
"""Ratio of squared Mahalanobis distances (canary to production model) above which a canary fix is a gross error.

The ratio applies if the production model's ellipse also misses the true position. The canary's distance from the true
position must then be four times the production model's. Such a large margin adds few false alarms, even with
heavy-tailed errors.
"""
_BLUNDER: Final = -2 * math.log(1e-4)
"""Squared Mahalanobis distance beyond which a fix is a blunder: outside the 99.99 % ellipse, or 4.3 sigmas away.

A calibrated model's bias at one beacon hardly ever gets that far.
"""
_BLUNDER_FLOOR: Final = 0.01
"""Rate of blunders that any canary is allowed on top of twice production's, which is only an estimate."""
_PRIOR_PAIRS: Final = 30
"""Production's rate is estimated as if this many earlier fixes had held half a blunder."""
_SAME_BLUNDER_SIGMAS: Final = 1.5
"""A moving transmitter repeats a blunder until it has left the place, so it counts once within this radius.

Counting each made the test reject 4 % of the honestly retrained networks on real walks.
"""
_BLUNDER_STAKE: Final = 0.12
"""The e-value grows fastest for a canary that blunders in about this share of its fixes."""
# The squared Mahalanobis distance of a calibrated fix stays below -2 ln(1 - p) with probability p.
_ELLIPSE_20, _ELLIPSE_80, _ELLIPSE_95, _ELLIPSE_99 = (-2 * math.log1p(-p) for p in (0.2, 0.8, 0.95, 0.99))
_SCATTER_SIGMAS: Final = 1.2
"""Distance between successive fixes of a beacon, in standard deviations, that indicates noise rather than bias.

If the errors are pure noise, two fixes are more than d standard deviations apart with probability exp(-d²/4), which is
70 % for d = 1.2. A constant bias shifts both fixes equally, so it does not separate them. If bias accounts for 90 % of
the error variance, only a tenth is noise, and the probability drops to exp(-10 d²/4), or 3 %.
"""


class Score(NamedTuple):
    """The accuracy of one fix relative to the ground truth.

    Attributes:
        error_m: distance from the true position.
        squared: squared Mahalanobis distance from the true position.
        sigma_m: mean radius of the 1-sigma ellipse.
    """

    error_m: float
    squared: float
    sigma_m: float

    @property
    def covered(self) -> bool:
        """Whether the 95 % ellipse contains the true position."""
        return self.squared <= _ELLIPSE_95


class Pair(NamedTuple):
    """The scores of two fixes for one transmission: production's and the canary's.

    Attributes:
        place_m: the true position, in Cartesian coordinates.
        crossed: squared Mahalanobis distance of the canary's fix, computed with production's covariance.
        offset_m: east and north offset of the true position from production's fix.
        truth_sigma_m: standard deviation of the ground truth along each axis. The ellipses include it.
        scatters: whether `offset_m` is far from the previous offset at this position. Set by `Comparison`.
    """

    place_m: tuple[float, ...]
    production: Score
    canary: Score
    crossed: float
    offset_m: tuple[float, ...]
    truth_sigma_m: float = 0.0
    scatters: bool = False


def _errors_m(pair: Pair) -> tuple[float, float]:
    """Return the position errors of the canary and the production model.

    Errors smaller than the ground truth's own 95 % uncertainty radius are raised to that radius.
    """
    floor_m = math.sqrt(_ELLIPSE_95) * pair.truth_sigma_m
    return max(pair.canary.error_m, floor_m), max(pair.production.error_m, floor_m)


def _larger_error(pair: Pair) -> float:
    canary_m, production_m = _errors_m(pair)
    if canary_m > CLEARLY * production_m:
        return 1
    return -1 if canary_m < production_m else 0


def _ellipse_too_small(pair: Pair) -> float:
    return int(pair.production.covered) - int(pair.canary.covered) - _MORE_MISSES


def _ellipse_too_large(pair: Pair) -> float:
    return 1 if pair.canary.sigma_m > CLEARLY * pair.production.sigma_m and pair.canary.squared < _ELLIPSE_20 else -1


def _gross_error(pair: Pair) -> float:
    canary_m, production_m = _errors_m(pair)
    squared = max(pair.canary.squared, pair.crossed) if canary_m > production_m else pair.canary.squared
    beyond = pair.production.squared * (CLEARLY if pair.production.covered else _FAR_BEYOND)
    ellipse = _ELLIPSE_80 if pair.scatters else _ELLIPSE_99
    is_gross = squared > max(ellipse, beyond)
    return int(is_gross) - _TOLERATED


def _errs_more(totals: Comparison) -> bool:
    return totals.errors_m[0] > _LARGER_MEAN * totals.errors_m[1]


def _covers_less(totals: Comparison) -> bool:
    return totals.covered[0] < totals.covered[1]


def _covers_less_without_erring_less(totals: Comparison) -> bool:
    """Return whether the canary model's ellipses miss the true position more often than the production model's.

    Return False if the canary's position errors are far smaller. Such a model has small ellipses, which would always
    miss a beacon whose surveyed position is slightly off.
    """
    return _covers_less(totals) and CLEARLY * totals.errors_m[0] >= totals.errors_m[1]


def widening_advice(coverage95: float) -> str:
    """Say how to calibrate a version that is accurate enough, but whose 95 % ellipses have only this coverage."""
    # Gaussian errors that are k times as large as stated give the coverage 1 - 0.05^(1/k²).
    factor = math.sqrt(_ELLIPSE_95 / (-2 * math.log1p(-coverage95))) if 0 < coverage95 < 1 else 0.0
    change = (
        f"multiply uncertainty/scale by about {factor:.1f}" if factor > _LEAST_WIDENING else "raise uncertainty/scale"
    )
    return (
        f"It is accurate enough, but its ellipses are too small: {change} in its contract, check the "
        "coverage with `heimdall evaluate`, and register it again"
    )


class _Check(NamedTuple):
    score: Callable[[Pair], float]
    stake: float  # Chosen for near-optimal e-value growth if the fixes are shifted by three times the median error.
    per_place: bool
    findings: Mapping[str, Callable[[Comparison], bool]]  # The first one that the totals support is reported.


_CHECKS: Final = (
    _Check(_larger_error, 0.7, per_place=True, findings={"its error was more than twice production's": _errs_more}),
    _Check(
        _ellipse_too_small,
        0.7,
        per_place=True,
        findings={"its 95 % ellipse missed the ground truth, while production's contained it,": _covers_less},
    ),
    _Check(
        _ellipse_too_large,
        0.6,
        per_place=True,
        findings={"its ellipse was far larger than both its error and production's ellipse": lambda _: True},
    ),
    _Check(
        _gross_error,
        1.7,
        per_place=False,
        findings={
            "its error clearly exceeded production's": _errs_more,
            "it was too far off for its own or production's ellipse": _covers_less_without_erring_less,
        },
    ),
)


@dataclass(slots=True)
class Comparison:
    """Running state of the sequential tests for one canary. This is a part of its trial's record.

    Attributes:
        known_m: the most recently added true positions, each with production's last offset there.
        capital: the logarithm of each check's e-value.
        losses: the number of pairs that counted against the canary in each check.
        errors_m: summed errors of the canary and of production.
        covered: number of 95 % ellipses that contained the true position, for the canary and for production.
    """

    pairs: int = 0
    places: int = 0
    known_m: list[list[tuple[float, ...]]] = field(default_factory=list)
    capital: list[float] = field(default_factory=lambda: [0.0] * len(_CHECKS))
    losses: list[int] = field(default_factory=lambda: [0] * len(_CHECKS))
    errors_m: list[float] = field(default_factory=lambda: [0.0, 0.0])
    covered: list[int] = field(default_factory=lambda: [0, 0])

    @property
    def favours_canary(self) -> bool:
        """Whether the canary's mean error is clearly smaller than the production model's."""
        return _LARGER_MEAN * self.errors_m[0] < self.errors_m[1]

    def observe(self, pair: Pair) -> str | None:
        """Update the tests with one pair of fixes. Return the reason if the canary is rejected, or else None."""
        # Merge positions that neither model can resolve. The radius is symmetric, so it favours neither model.
        radius_m = min(pair.canary.error_m, pair.production.error_m)
        known = next((entry for entry in self.known_m if math.dist(pair.place_m, entry[0]) <= radius_m), None)
        if known is None:
            self.known_m = [[pair.place_m, pair.offset_m], *self.known_m[: PLACES - 1]]
            self.places += 1
        else:
            moved_m = math.dist(pair.offset_m, known[1])
            known[1] = pair.offset_m
            pair = pair._replace(scatters=moved_m > _SCATTER_SIGMAS * pair.production.sigma_m)
        self.pairs += 1
        for side, fix in enumerate((pair.canary, pair.production)):
            self.errors_m[side] += fix.error_m
            self.covered[side] += fix.covered
        for index, check in enumerate(_CHECKS):
            if known is None or not check.per_place:
                score = check.score(pair)
                self.capital[index] += math.log1p(check.stake * score)
                if score > 0:
                    self.losses[index] += 1
            if self.capital[index] >= math.log(ODDS):
                reason = self._reason(check, self.losses[index])
                if reason:
                    return reason
        return None

    def _reason(self, check: _Check, losses: int) -> str | None:
        finding = next((text for text, supported in check.findings.items() if supported(self)), None)
        if finding is None:
            return None
        count = f"at {losses} of {self.places} positions" if check.per_place else f"in {losses} of {self.pairs} fixes"
        return f"{finding} {count}; {self.totals}"

    @property
    def totals(self) -> str:
        """Both versions' mean error and coverage, as text for a verdict, with advice if only the coverage is worse."""
        is_only_narrow = _covers_less(self) and not _errs_more(self)
        remedy = f". {widening_advice(self.covered[0] / self.pairs)}" if is_only_narrow else ""
        canary_m, production_m = (round(total / max(self.pairs, 1), 1) for total in self.errors_m)
        return (
            f"over {self.pairs} fixes with a ground truth, its mean error is {canary_m} m (production: {production_m} "
            f"m), and its 95 % ellipse contained the ground truth {self.covered[0]} times (production: "
            f"{self.covered[1]}){remedy}"
        )


@dataclass(slots=True)
class Blunders:
    """Running state of the sequential test of a canary's rate of blunders against production's own rate.

    It finds a canary that is far off in one region, or for one set of receivers, and right elsewhere.

    Attributes:
        canary: the number of the canary's blunders where production was far closer.
        production: the number of production's blunders.
        capital: the logarithm of the e-value.
        last_m: the true position at the last of the canary's blunders.
    """

    pairs: int = 0
    canary: int = 0
    production: int = 0
    capital: float = 0.0
    last_m: Sequence[float] | None = None

    def observe(self, pair: Pair) -> str | None:
        """Update the test with one pair of fixes. Return the reason if the canary is rejected, or else None."""
        # From earlier pairs only, as the e-value requires.
        tolerated = min(1.0, _BLUNDER_FLOOR + CLEARLY * (self.production + 0.5) / (self.pairs + _PRIOR_PAIRS))
        canary_m, production_m = _errors_m(pair)
        is_blunder = canary_m > CLEARLY * production_m and max(pair.canary.squared, pair.crossed) > _BLUNDER
        if is_blunder:
            moved_m = math.inf if self.last_m is None else math.dist(pair.place_m, self.last_m)
            if 0 < moved_m <= _SAME_BLUNDER_SIGMAS * pair.production.sigma_m:
                return None
            self.last_m = pair.place_m
        self.capital += math.log1p(_BLUNDER_STAKE * (is_blunder / tolerated - 1))
        self.pairs += 1
        self.canary += is_blunder
        self.production += pair.production.squared > _BLUNDER
        if self.capital < math.log(ODDS):
            return None
        return (
            f"its error was more than twice production's, and over {math.sqrt(_BLUNDER):.1f} sigmas of its own or "
            f"production's ellipse, in {self.canary} of {self.pairs} fixes (production's errors of so many sigmas: "
            f"{self.production})"
        )
