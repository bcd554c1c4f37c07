"""The cost of explaining a fix's arrivals by another position, and the positions at which that cost is least.

The cost is -2·ln of a probability, as in the solver: the weighted sum of the squared residuals, with the time of
transmission eliminated. Positions are east and north of the fix, in an azimuthal equidistant plane. The ranges are
anchored to the solver's own residuals, so only their change from the fix to another position is approximated.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.paths import MEAN_RADIUS_M

Floats = NDArray[np.float64]
Pair = tuple[float, float]

_MOST_STEPS: Final = 15
"""Gauss-Newton steps. Each may take a position half as far again from the network, so 15 reach 400 radii."""
_CONVERGED: Final = 0.01
"""Expected fall of the cost below which a fit stops. That is a step of a tenth of a sigma."""
_PINNED_SHARE: Final = 0.02
"""Freedom of a pinned hypothesis to move along its bearing, as a share of its range."""
_LEAST_HEIGHT_SIGMAS: Final = 0.01
"""Sigma of a height that is taken as known, in sigmas of the best range. Zero would make the equations singular."""
_DAMPING: Final = 1 + 1e-12 * np.eye(3)
"""Keeps the normal equations invertible where all receivers are in line with the position."""
_NEAREST_M: Final = 1e-6
"""Shortest path, so that a position on top of a receiver still has a direction to it."""


class Ranges(NamedTuple):
    """The arrivals of a fix in metres, with one entry per receiver.

    Attributes:
        sites_m: east and north of the fix, of shape (receivers, 2).
        rises_m: the fix's height above each receiver.
        residuals_m: the measured range minus that of the fix.
    """

    sites_m: Floats
    rises_m: Floats
    residuals_m: Floats
    sigmas_m: Floats

    @property
    def centre_m(self) -> Floats:
        """The middle of the network."""
        return np.asarray(self.sites_m.mean(axis=0))

    @property
    def radius_m(self) -> float:
        """The distance from the middle to the farthest receiver."""
        return float(np.hypot(*(self.sites_m - self.centre_m).T).max())

    def weighted_residuals(self, positions_m: Floats, height_sigma_m: float) -> Floats:
        """Return the terms whose squares sum to the cost at each position (…, 2): the receivers', then the height's.

        The height is fitted at each position, with a prior of this sigma around the fix's height.
        """
        states_m = np.concatenate([positions_m, np.zeros_like(positions_m[..., :1])], axis=-1)
        rows = _Paths.of(self).linearised(states_m, self.sigmas_m**-2) / self.sigmas_m[:, np.newaxis]
        upwards, misfits = rows[..., 2], rows[..., 3]
        height_sigma_m = max(height_sigma_m, _LEAST_HEIGHT_SIGMAS * self.sigmas_m.min())
        lift_m = (np.vecdot(misfits, upwards) / (np.vecdot(upwards, upwards) + height_sigma_m**-2))[..., np.newaxis]
        return np.concatenate([misfits - upwards * lift_m, lift_m / height_sigma_m], axis=-1)


class Hypothesis(NamedTuple):
    """One account of the arrivals.

    Attributes:
        lift_m: the mean and the sigma of the transmitter's height above the fix.
        start_m: the position from which it is fitted.
        without: the indices of the receivers that it takes to be wrong by any amount.
        cost: -2·ln of its prior probability, relative to that of the solver's own account.
        is_pinned: whether the position keeps its distance from the network.
    """

    lift_m: Pair
    start_m: Pair = (0.0, 0.0)
    without: tuple[int, ...] = ()
    cost: float = 0.0
    is_pinned: bool = False


class Problem(NamedTuple):
    """The hypotheses about one fix.

    Attributes:
        reach_m: how far from the network a transmitter can be.
        spread_m: the greatest sigma of a position that the arrivals leave open. Pinned hypotheses go farther.
    """

    ranges: Ranges
    hypotheses: Sequence[Hypothesis]
    reach_m: float
    spread_m: float


class Fits(NamedTuple):
    """The best position under each hypothesis.

    Attributes:
        believed: 1 for each receiver that a hypothesis believes, and 0 for the others.
        residuals: each receiver's residual in sigmas, whether it is believed or not.
    """

    positions_m: Floats
    covariances_m2: Floats
    believed: Floats
    residuals: Floats
    chi_squares: Floats


def fit_hypotheses(problems: Sequence[Problem]) -> list[Fits]:
    """Fit all hypotheses of several fixes together, which spreads numpy's overhead. No fit depends on another."""
    alike: dict[int, list[int]] = {}
    for index, problem in enumerate(problems):
        alike.setdefault(len(problem.ranges.sigmas_m), []).append(index)
    fitted: dict[int, Fits] = {}
    for indices in alike.values():
        parts = [_Equations.of(problems[index]) for index in indices]
        fits, first = _Equations(*map(np.concatenate, zip(*parts, strict=True))).solve(), 0
        for index, part in zip(indices, parts, strict=True):
            end = first + len(part.states_m)
            fitted[index], first = Fits(*(values[first:end] for values in fits)), end
    return [fitted[index] for index in range(len(problems))]


class _Paths(NamedTuple):
    """The receivers as the far ends of paths. Leading axes, if any, are those of the positions."""

    sites_m: Floats
    on_sphere_m: Floats
    rises_m: Floats
    measured_m: Floats

    @classmethod
    def of(cls, ranges: Ranges) -> _Paths:
        at_fix_m = np.hypot(np.hypot(*ranges.sites_m.T), ranges.rises_m)
        return cls(ranges.sites_m, _on_sphere_m(ranges.sites_m), ranges.rises_m, at_fix_m + ranges.residuals_m)

    def linearised(self, states_m: Floats, weights: Floats) -> Floats:
        """Return for each receiver the slopes of its range towards east, north and up, and its residual.

        `states_m` holds east, north and the height above the fix. Subtracting the weighted means over the receivers
        eliminates the time of transmission.
        """
        positions_m = states_m[..., np.newaxis, :2]
        chords_m = _on_sphere_m(positions_m) - self.on_sphere_m
        chords_m2 = np.vecdot(chords_m, chords_m)
        arcs_m2 = chords_m2 * (1 + chords_m2 / (12 * MEAN_RADIUS_M**2))  # The first two terms of the arcsine's series.
        rises_m = states_m[..., 2:] + self.rises_m
        lengths_m = np.maximum(np.sqrt(arcs_m2 + rises_m**2), _NEAREST_M)
        rows = np.empty((*lengths_m.shape, 4))
        rows[..., :2], rows[..., 2] = positions_m - self.sites_m, rises_m
        rows[..., :3] /= lengths_m[..., np.newaxis]
        rows[..., 3] = self.measured_m - lengths_m
        shares = weights / weights.sum(axis=-1, keepdims=True)
        return np.asarray(rows - shares[..., np.newaxis, :] @ rows)


def _on_sphere_m(positions_m: Floats) -> Floats:
    """Convert positions (…, 2) of the plane to points (…, 3) on the Earth: east, north and up from the fix."""
    angles = np.hypot(positions_m[..., :1], positions_m[..., 1:]) / MEAN_RADIUS_M
    drops_m = 2 * MEAN_RADIUS_M * np.sin(angles / 2) ** 2
    return np.concatenate([positions_m * np.sinc(angles / np.pi), -drops_m], axis=-1)


class _Equations(NamedTuple):
    """Least-squares problems with equally many receivers. The first axis of every array is the hypothesis."""

    states_m: Floats
    lifts_m: Floats
    priors: Floats
    believed: Floats
    sigmas_m: Floats
    networks_m: Floats
    """East and north of the network's middle, and its radius."""
    sites_m: Floats
    on_sphere_m: Floats
    rises_m: Floats
    measured_m: Floats

    @classmethod
    def of(cls, problem: Problem) -> _Equations:
        ranges, hypotheses, _, spread_m = problem
        centre_m, radius_m = ranges.centre_m, ranges.radius_m
        east_m, north_m, lifts_m, lift_sigmas_m, are_pinned = np.array(
            [(*each.start_m, *each.lift_m, each.is_pinned) for each in hypotheses]
        ).T
        states_m = np.column_stack([east_m, north_m, lifts_m])
        believed = np.ones((len(hypotheses), len(ranges.sigmas_m)))
        for row, hypothesis in zip(believed, hypotheses, strict=True):
            if hypothesis.without:
                row[list(hypothesis.without)] = 0.0
        # A pin is a narrow prior along the bearing, whose inverse sigma is this vector.
        outwards_m = states_m[:, :2] - centre_m
        squares_m2 = np.maximum(np.vecdot(outwards_m, outwards_m), (_PINNED_SHARE * radius_m) ** 2 + _NEAREST_M)
        pins = outwards_m * (are_pinned / (_PINNED_SHARE * squares_m2))[:, np.newaxis]
        priors = np.zeros((len(hypotheses), 3, 3))
        priors[:, :2, :2] = np.eye(2) / spread_m**2 + pins[:, :, np.newaxis] * pins[:, np.newaxis, :]
        priors[:, 2, 2] = np.maximum(lift_sigmas_m, _LEAST_HEIGHT_SIGMAS * ranges.sigmas_m.min()) ** -2
        shared = (ranges.sigmas_m, np.append(centre_m, radius_m), *_Paths.of(ranges))
        return cls(states_m, lifts_m, priors, believed, *(each[np.newaxis].repeat(len(believed), 0) for each in shared))

    def solve(self) -> Fits:
        """Run Gauss-Newton steps, and take each hypothesis out once it has converged."""
        count, active = len(self.states_m), self
        fits = Fits(
            np.empty((count, 2)), np.empty((count, 2, 2)), self.believed, np.empty_like(self.believed), np.empty(count)
        )
        indices = np.arange(count)
        for _ in range(_MOST_STEPS):
            weights = active.believed / active.sigmas_m**2
            paths = _Paths(active.sites_m, active.on_sphere_m, active.rises_m, active.measured_m)
            rows = paths.linearised(active.states_m, weights)
            # One product gives the normal matrix JᵀWJ, the gradient JᵀWr and χ² = rᵀWr.
            products = (rows * weights[:, :, np.newaxis]).mT @ rows
            below_prior_m, height_weights = active.lifts_m - active.states_m[:, 2], active.priors[:, 2, 2]
            products[:, 2, 3] += below_prior_m * height_weights
            covariances_m2 = np.linalg.inv(products[:, :3, :3] * _DAMPING + active.priors)
            fits.positions_m[indices], fits.covariances_m2[indices] = active.states_m[:, :2], covariances_m2[:, :2, :2]
            fits.residuals[indices] = rows[:, :, 3] / active.sigmas_m
            fits.chi_squares[indices] = products[:, 3, 3] + below_prior_m**2 * height_weights
            steps_m = (covariances_m2 @ products[:, :3, 3:])[:, :, 0]
            goes_on = np.vecdot(steps_m, products[:, :3, 3]) >= _CONVERGED
            if not goes_on.any():
                break
            active = active._replace(states_m=active.states_m + active.limited(steps_m))
            if not goes_on.all():
                active, indices = _Equations(*(values[goes_on] for values in active)), indices[goes_on]
        return fits

    def limited(self, steps_m: Floats) -> Floats:
        """Shorten the steps to half the distance from the network's far side, over which the slopes hold roughly."""
        longest_m = (self.networks_m[:, 2] + np.hypot(*(self.states_m[:, :2] - self.networks_m[:, :2]).T)) / 2
        longest_m = np.maximum(longest_m, _NEAREST_M)
        return np.asarray(steps_m * (longest_m / np.maximum(np.hypot(*steps_m[:, :2].T), longest_m))[:, np.newaxis])
