"""Decide from jobs with a known position whether a canary is clearly worse than production. Pure.

Each check is a bet against the canary. A pair of fixes multiplies its capital by 1 + stake * score, where the score of
a canary that is as good as production has a mean of at most 0. The capital then ever grows by a factor of `ODDS` with a
probability of at most 1 / `ODDS`, however often it is looked at (Ville's inequality; Ramdas, Grünwald, Vovk and Shafer,
Statistical Science 38, 2023). Scores only count events, so heavy tails do not matter.

A beacon repeats much of its error in every job, and either model may be unlucky with it. So three checks take one pair
per place. The fourth takes all pairs, and counts only errors that are too large to be such bad luck: those beyond the
99 % ellipse, or beyond the 80 % ellipse where production's fixes scatter, so that little of their error can be lasting.

A verdict also needs the totals that it quotes to point the same way. That only delays it, so the bound still holds.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

ODDS: Final = 1000
"""With four checks, 0.4 % of false alarms."""
PLACES: Final = 256
"""The number of places that are remembered."""
CLEARLY: Final = 2.0
"""A smaller factor between errors, or between ellipses, is left to the operator's judgement."""
_LARGER_MEAN: Final = 1.25
"""A mean error up to this factor of production's is not called clearly larger."""
_MORE_MISSES: Final = 0.1
"""So is an ellipse that misses the truth in up to this share of places more than production's."""
_TOLERATED: Final = 0.3
"""Share of gross errors. Independent fixes of equal models stay below it in simulation, whatever their ellipses."""
_FAR_BEYOND: Final = 4.0**2
"""If production's ellipse misses too, a gross error is four times as far, which adds little even with heavy tails."""
# The squared Mahalanobis distance of an honest fix stays below -2 ln(1 - p) with probability p.
_ELLIPSE_20, _ELLIPSE_80, _ELLIPSE_95, _ELLIPSE_99 = (-2 * math.log1p(-p) for p in (0.2, 0.8, 0.95, 0.99))
_SCATTER_SIGMAS: Final = 1.2
"""Independent fixes are this far apart in 70 % of cases; if nine tenths of their variance are lasting, in 3 %."""


class Score(NamedTuple):
    """A fix against the truth: its distance, the squared Mahalanobis distance, and the ellipse's mean radius."""

    error_m: float
    squared: float
    sigma_m: float

    @property
    def covered(self) -> bool:
        """Whether the 95 % ellipse holds the truth."""
        return self.squared <= _ELLIPSE_95


class Pair(NamedTuple):
    """The two fixes of one sample.

    Attributes:
        place_m: the truth, in Cartesian coordinates.
        crossed: the squared Mahalanobis distance of the canary's fix, by production's ellipse.
        offset_m: of the truth from production's fix, east and north.
        truth_sigma_m: the standard deviation of the ground truth along each axis. The ellipses include it.
        scatters: whether that offset is far from the last one at this place; set by `Comparison`.
    """

    place_m: tuple[float, ...]
    production: Score
    canary: Score
    crossed: float
    offset_m: tuple[float, ...]
    truth_sigma_m: float = 0.0
    scatters: bool = False


def _errors_m(pair: Pair) -> tuple[float, float]:
    """The errors of canary and production. Those within the ground truth's own 95 % circle cannot be told apart."""
    floor_m = math.sqrt(_ELLIPSE_95) * pair.truth_sigma_m
    return max(pair.canary.error_m, floor_m), max(pair.production.error_m, floor_m)


def _larger_error(pair: Pair) -> float:
    ours, theirs = _errors_m(pair)
    return (ours > CLEARLY * theirs) - (ours < theirs)


def _too_small(pair: Pair) -> float:
    return pair.production.covered - pair.canary.covered - _MORE_MISSES


def _too_large(pair: Pair) -> float:
    return 1 if pair.canary.sigma_m > CLEARLY * pair.production.sigma_m and pair.canary.squared < _ELLIPSE_20 else -1


def _gross_error(pair: Pair) -> float:
    ours, theirs = _errors_m(pair)
    squared = max(pair.canary.squared, pair.crossed) if ours > theirs else pair.canary.squared
    beyond = pair.production.squared * (CLEARLY if pair.production.covered else _FAR_BEYOND)
    ellipse = _ELLIPSE_80 if pair.scatters else _ELLIPSE_99
    return (squared > max(ellipse, beyond)) - _TOLERATED


def _errs_more(totals: "Comparison") -> bool:
    return totals.errors_m[0] > _LARGER_MEAN * totals.errors_m[1]


def _covers_less(totals: "Comparison") -> bool:
    return totals.covered[0] < totals.covered[1]


def _covers_less_without_erring_less(totals: "Comparison") -> bool:
    """A far more accurate model also leaves its ellipse in every fix, if one beacon's position is a little off."""
    return _covers_less(totals) and CLEARLY * totals.errors_m[0] >= totals.errors_m[1]


class _Check(NamedTuple):
    score: Callable[[Pair], float]
    stake: float  # Near the one that grows fastest if the fixes are shifted by three times the median error.
    per_place: bool
    findings: Mapping[str, Callable[["Comparison"], bool]]  # The first one that the totals support is reported.


_CHECKS: Final = (
    _Check(_larger_error, 0.7, per_place=True, findings={"its error was more than twice production's": _errs_more}),
    _Check(
        _too_small,
        0.7,
        per_place=True,
        findings={"its 95 % ellipse missed the truth and production's did not": _covers_less},
    ),
    _Check(
        _too_large,
        0.6,
        per_place=True,
        findings={"its ellipse was far larger than its error and than production's": lambda _: True},
    ),
    _Check(
        _gross_error,
        1.7,
        per_place=False,
        findings={
            "its error clearly exceeded production's and an ellipse": _errs_more,
            "its ellipse missed the truth by far": _covers_less_without_erring_less,
        },
    ),
)


@dataclass(slots=True)
class Comparison:
    """The evidence against one canary, in plain values that workers share as JSON.

    Attributes:
        known_m: the latest places, each with production's last offset there.
        capital, losses: for each check, the logarithm of its capital, and its number of positive scores.
        errors_m, covered: sums over all pairs, for the canary and for production.
    """

    pairs: int = 0
    places: int = 0
    known_m: list[list[tuple[float, ...]]] = field(default_factory=list)
    capital: list[float] = field(default_factory=lambda: [0.0] * len(_CHECKS))
    losses: list[int] = field(default_factory=lambda: [0] * len(_CHECKS))
    errors_m: list[float] = field(default_factory=lambda: [0.0, 0.0])
    covered: list[int] = field(default_factory=lambda: [0, 0])

    def observe(self, pair: Pair) -> str | None:
        """Record a pair. Returns the reason if the canary has failed, else None."""
        # Places that the models cannot tell apart are one. The radius treats both alike, so it favours neither.
        radius_m = min(pair.canary.error_m, pair.production.error_m)
        known = next((one for one in self.known_m if math.dist(pair.place_m, one[0]) <= radius_m), None)
        if known is None:
            self.known_m = [[pair.place_m, pair.offset_m], *self.known_m[: PLACES - 1]]
            self.places += 1
        else:
            moved_m, known[1] = math.dist(pair.offset_m, known[1]), pair.offset_m
            pair = pair._replace(scatters=moved_m > _SCATTER_SIGMAS * pair.production.sigma_m)
        self.pairs += 1
        for side, fix in enumerate((pair.canary, pair.production)):
            self.errors_m[side] += fix.error_m
            self.covered[side] += fix.covered
        for index, check in enumerate(_CHECKS):
            if known is None or not check.per_place:
                score = check.score(pair)
                self.capital[index] += math.log1p(check.stake * score)
                self.losses[index] += score > 0
            if self.capital[index] >= math.log(ODDS) and (reason := self._reason(check, self.losses[index])):
                return reason
        return None

    def _reason(self, check: _Check, losses: int) -> str | None:
        finding = next((text for text, supported in check.findings.items() if supported(self)), None)
        if finding is None:
            return None
        count = f"at {losses} of {self.places} places" if check.per_place else f"in {losses} of {self.pairs} fixes"
        ours_m, theirs_m = (round(total / self.pairs, 1) for total in self.errors_m)
        return (
            f"{finding} {count}; over {self.pairs} fixes with a truth, its mean error is {ours_m} m "
            f"(production: {theirs_m} m), and its 95 % ellipse held {self.covered[0]} (production: {self.covered[1]})"
        )
