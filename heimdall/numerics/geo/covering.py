"""Widen an ellipse until it covers every position that explains the arrivals nearly as well as the best one.

A cost is -2·ln of a probability. For one Gaussian, the ellipse of the confidence p is the contour at -2·ln(1 - p) above
the least cost. The same contour is drawn here around each hypothesis, above the least cost of them all. The position
stays as it is, so a fix without a competing hypothesis does not change.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np

from heimdall.numerics.geo.ellipse import Covariance
from heimdall.numerics.geo.range_fit import Fits, Floats, Pair, Problem
from heimdall.numerics.geo.sites import UNKNOWNS

FAULT_COST: Final = 8.0
"""Prior cost of a fault: one wrong receiver, sigmas that are all too small, or an unstated height. That is 1 in 55."""
_COST_95, _COST_68 = -2 * math.log(0.05), -2 * math.log(0.32)
"""The contours of the two default ellipses. The smaller must hold a position that is about as likely as the fix."""
_TOLERANCE: Final = 1.2
"""Squared factor by which a point may lie beyond the ellipse, because the solver's cost function differs slightly."""
_MOST_WIDENINGS: Final = 12
"""Each widening takes in the farthest point. Three or four usually take in all."""
_ANGLES: Final = np.arange(12) * math.tau / 12
_RING: Final = np.array([np.cos(_ANGLES), np.sin(_ANGLES)])
_MOST_CANDIDATES: Final = 4
"""Number of candidate positions that are listed, so that a result stays small. The ellipse covers all."""


class Bound(NamedTuple):
    """A circle that the transmitter is known to be in."""

    centre_m: Pair
    radius_m: float


class Candidate(NamedTuple):
    """A likely position, east and north of the fix, with its own covariance."""

    position_m: Pair
    covariance_m2: Covariance


class Alternatives(NamedTuple):
    """What else fits the arrivals.

    Attributes:
        points_m: points (n, 2) that the 95 % ellipse must contain.
        candidates: the likely positions, the likeliest first.
    """

    points_m: Floats
    candidates: Sequence[Candidate]


def alternatives(problem: Problem, fits: Fits, bounds: Sequence[Bound], *, trusts_sigmas: bool) -> Alternatives:
    """Weigh the fitted hypotheses against each other, and outline those that are nearly as likely as the best."""
    ranges, hypotheses, reach_m, _ = problem
    costs, scales = _costs(problem, fits, trusts_sigmas=trusts_sigmas)
    covariances_m2 = fits.covariances_m2 * scales[:, np.newaxis, np.newaxis]
    for bound in bounds:
        costs += _cost_of_leaving(bound, fits.positions_m, covariances_m2)
    costs -= costs.min()
    are_free = np.array([not hypothesis.is_pinned for hypothesis in hypotheses])
    likely, close = costs < _COST_95, (costs < _COST_68) & are_free
    # The network's reach is a bound too, unless the fix itself lies beyond it.
    east_m, north_m = ranges.centre_m.tolist()
    bounds = [Bound((east_m, north_m), max(reach_m, math.hypot(east_m, north_m))), *bounds]
    outer_m = contours_m(fits.positions_m[likely], covariances_m2[likely], _COST_95 - costs[likely], bounds)
    inner_m = contours_m(fits.positions_m[close], covariances_m2[close], _COST_68 - costs[close], bounds)
    best_first = [index for index in costs.argsort().tolist() if likely[index] and are_free[index]]
    candidates = [Candidate(_pair(fits.positions_m[i]), _covariance(covariances_m2[i])) for i in best_first]
    # The 68 % ellipse alone must not drive the 95 % one beyond the network's reach.
    inner_m = _drawn_in(inner_m * math.sqrt(_COST_95 / _COST_68), bounds[:1])
    return Alternatives(np.vstack([outer_m, inner_m]), candidates)


def around(candidate: Candidate, bounds: Sequence[Bound]) -> Alternatives:
    """Outline one position that is as likely as the fix."""
    position_m, covariance_m2 = np.array([candidate.position_m]), np.array([candidate.covariance_m2])
    inner_m = contours_m(position_m, covariance_m2, np.array([_COST_68]), bounds)
    return Alternatives(inner_m * math.sqrt(_COST_95 / _COST_68), [candidate])


def contours_m(positions_m: Floats, covariances_m2: Floats, costs: Floats, bounds: Sequence[Bound] = ()) -> Floats:
    """Return points (n, 2) on the contours at these costs above each position's own, drawn in to the bounds."""
    variances_m2, axes = np.linalg.eigh(covariances_m2 * costs[:, np.newaxis, np.newaxis])
    rings_m = positions_m[:, :, np.newaxis] + (axes * np.sqrt(variances_m2.clip(0))[:, np.newaxis, :]) @ _RING
    return _drawn_in(rings_m.mT.reshape(-1, 2), bounds)


def _drawn_in(points_m: Floats, bounds: Sequence[Bound]) -> Floats:
    for centre_m, radius_m in bounds:
        away_m = points_m - centre_m
        points_m = centre_m + away_m * (radius_m / np.maximum(np.hypot(*away_m.T), radius_m))[:, np.newaxis]
    return points_m


def covering(covariance_m2: Covariance, points_m: Floats) -> Covariance:
    """Return the covariance, widened just enough for its 95 % ellipse to contain the points.

    Each step stretches the ellipse towards the farthest point, and leaves the conjugate diameter as it is. If all
    points are inside already, the given object is returned.
    """
    east_m, north_m = points_m.T
    for _ in range(_MOST_WIDENINGS if len(points_m) else 0):
        costs = cost_of(east_m, north_m, covariance_m2)
        farthest = int(costs.argmax())
        if not costs[farthest] > _COST_95 * _TOLERANCE:
            break
        (ee, en), (_, nn) = covariance_m2
        (east, north), share = _pair(points_m[farthest]), float(1 / _COST_95 - 1 / costs[farthest])
        en += share * east * north
        covariance_m2 = (ee + share * east * east, en), (en, nn + share * north * north)
    return covariance_m2


def covers(covariance_m2: Covariance, point_m: Pair) -> bool:
    """Return whether the 95 % ellipse contains a point, with the tolerance of `covering`."""
    return bool(cost_of(*point_m, covariance_m2) <= _COST_95 * _TOLERANCE)


def covering_both(first_m2: Covariance, second_m2: Covariance) -> Covariance:
    """Return the smallest covariance whose ellipse contains those of both: in each direction, the larger one."""
    root = np.linalg.cholesky(first_m2)
    whitening = np.linalg.inv(root)
    ratios, axes = np.linalg.eigh(whitening @ second_m2 @ whitening.T)
    return _covariance(root @ axes * np.maximum(ratios, 1.0) @ (root @ axes).T)


def distinct(candidates: Sequence[Candidate]) -> list[Candidate]:
    """Return the first few candidates, without those that lie in the 95 % ellipse of an earlier one."""
    kept: list[Candidate] = []
    for candidate in candidates:
        east_m, north_m = candidate.position_m
        if all(cost_of(east_m - at[0], north_m - at[1], covariance_m2) > _COST_95 for at, covariance_m2 in kept):
            kept.append(candidate)
    return kept[:_MOST_CANDIDATES]


def _costs(problem: Problem, fits: Fits, *, trusts_sigmas: bool) -> tuple[Floats, Floats]:
    """Return each hypothesis's cost, and the factor by which its covariance must grow."""
    priors = np.array([hypothesis.cost for hypothesis in problem.hypotheses])
    # The size of a fault is unknown, so every order of magnitude is equally likely.
    priors += ((FAULT_COST + np.log1p(fits.residuals**2)) * (1 - fits.believed)).sum(axis=1)
    costs = priors + fits.chi_squares
    if trusts_sigmas:
        return costs, np.ones(len(costs))
    # All variances may be too small by one factor, whose likeliest value is the reduced χ².
    degrees = np.maximum(fits.believed.sum(axis=1) - UNKNOWNS, 1.0)
    factors = np.maximum(fits.chi_squares / degrees, 1.0)
    if_understated = priors + FAULT_COST + degrees * np.log(factors) + fits.chi_squares / factors
    # The factor rests on a few residuals, so the contour is that of Student's t.
    student = (degrees + 1) * np.expm1(_COST_95 / (degrees + 1)) / _COST_95
    return np.minimum(costs, if_understated), np.where(if_understated < costs, factors * student, 1.0)


def _cost_of_leaving(bound: Bound, positions_m: Floats, covariances_m2: Floats) -> Floats:
    """Return the squared distance of each position beyond a circle, in its own sigmas in that direction."""
    away_m = positions_m - bound.centre_m
    distances_m = np.maximum(np.hypot(*away_m.T), bound.radius_m)
    variances_m2 = np.vecdot(away_m, (covariances_m2 @ away_m[:, :, np.newaxis])[:, :, 0]) / distances_m**2
    return np.asarray((distances_m - bound.radius_m) ** 2 / (variances_m2 + np.finfo(float).tiny))


def cost_of(east_m: Floats | float, north_m: Floats | float, covariance_m2: Covariance) -> Floats:
    """Return the squared Mahalanobis distance of offsets."""
    (ee, en), (_, nn) = covariance_m2
    # A needle's determinant can round to zero.
    determinant = max(ee * nn - en * en, np.finfo(float).eps * ee * nn)
    return np.asarray((nn * east_m**2 - 2 * en * east_m * north_m + ee * north_m**2) / determinant)


def _pair(values: Floats) -> Pair:
    first, second = values.tolist()
    return first, second


def _covariance(matrix_m2: Floats) -> Covariance:
    (ee, en), (_, nn) = matrix_m2.tolist()
    return (ee, en), (en, nn)
