"""The weighted least-squares fit of a position and height to times of arrival, as ONNX graph formulas.

Lengths and times are both in kilometres. Tensors have four axes: batch item, candidate position, component and
receiver.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np

from heimdall.inference.builtin.earth import (
    MEAN_RADIUS_KM,
    RADIAN,
    Paths,
    column,
    horizontal,
    moved,
    normal_at,
    surface,
    to_degrees,
    unit,
)
from heimdall.inference.builtin.fields import Candidate, Inputs, Step, Summary
from heimdall.inference.builtin.graph import Symbol, concat, loop
from heimdall.inference.builtin.within import WithinPrior
from heimdall.inference.features.propagation import MAX_PRIOR_M, PRIOR_RADII, SKY_SIGMA_M

# The model of errors and priors.
UNKNOWNS: Final = 3
"""Number of unknowns in a fix: east, north and the time of transmission.

The height is also estimated, but its prior acts as an extra measurement, so it uses up no degree of freedom.
"""
MAX_PRIOR_KM: Final = MAX_PRIOR_M / 1e3
SKY_SIGMA_KM: Final = SKY_SIGMA_M / 1e3
_MIN_SIGMA_KM: Final = 1e-5
"""Lower limit of any sigma (1 cm). It keeps weights finite if a job specifies perfect clocks or an exact height."""
_RESOLUTION: Final = 2e-6
"""Minimum range sigma, as a fraction of the network's radius. It is about 30 times float32's resolution (6e-8)."""
_MIN_RADIUS_KM: Final = 1e-3
"""Minimum network radius, which applies if all receivers are at the same position."""

# The tests.
INCONSISTENT: Final = 0.01
"""The p-value below which a fix is flagged as inconsistent. With correct sigmas, this is the false-alarm rate."""
_SAME_SITE: Final = 0.05
"""Distance, in network radii, within which receivers see a transmitter alike, and so cannot check its position."""
NOT_TESTED: Final = -1.0
"""The value that replaces the consistency p-value if a fix has too few receivers (three or fewer) to be tested.

If no position fits their times of arrival at all, the low p-value is reported instead.
"""
UNLIKELY: Final = -2 * float(np.log(0.05))
"""The increase in χ² over the best fit at which a position is 1/20 as likely as the fix.

The same increase defines the boundary of the 95 % error ellipse.
"""

# The search. These decide how soon it ends, not where.
MAX_STEPS: Final = 20
"""Maximum number of Gauss-Newton steps. Only transmitters far outside the network need more than a few."""
CONVERGED_SIGMAS: Final = 0.01
"""Step length, in sigmas, at which the solver has converged. Shorter steps lower the cost by under 0.0001."""
_RETRY_SHARE: Final = 0.25
"""Factor by which a Gauss-Newton step is scaled for another attempt if it has raised the cost.

A factor of 0.5 would need twice as many attempts to reach the same step length.
"""
_STEP_SHARE: Final = 0.5
"""Growth of the maximum Gauss-Newton step with the distance from the network's centre.

A step is limited to the network's radius plus this fraction of that distance, because the linearisation is not valid
for longer steps.
"""
_START_PRIORS: Final = 2.0
"""Maximum distance of a starting point from the network's centre, in standard deviations of the position prior.

A limit is needed because nearly parallel hyperbolas can intersect very far away.
"""
_GRACE_STEPS: Final = 2
"""Minimum number of steps before a candidate position may be abandoned."""
_GOOD_COST_PER_RECEIVER, _GOOD_COST_MARGIN = 3.0, 10.0
"""Coefficients of the threshold for a good fit. With n receivers, the cost must be below 3·n + 10.

At the correct position, noise exceeds this threshold in fewer than one case of 10,000.
"""
_HOPELESS_COST: Final = 100.0
"""Cost difference at which a candidate position is abandoned because another candidate already fits well.

A difference of 100 in χ² corresponds to ten sigmas. At best, the worse candidate would converge to the same fix.
"""

# Guards of the arithmetic.
_START_RIDGE: Final = 1e-9
"""Regularisation for the closed-form starting solution, whose 3 x 3 matrix has rank 2 with three receivers."""
_ROUNDING: Final = 1e-12
"""A small relative guard value, well above float64's rounding error and far below any measurable effect."""
_ANY_DIRECTION: Final = column(0.8, 0.5, 0.3)
"""Starting vector for inverse iteration. It is asymmetric, to avoid being orthogonal to the eigenvector."""
HUGE: Final = 1e300
TINY: Final = 1e-30


@dataclass(frozen=True, slots=True)
class Noise:
    """The noise model that converts measured sigmas and spectral tilts into arrival-time variances.

    A reflection with random phase biases a lag by about as much as it tilts the amplitude spectrum. A single tilt says
    little about a single lag, so each receiver's multipath variance is blended with the mean over all receivers.

    Attributes:
        sigma_scale: factor applied to the measured sigmas.
        tilt_threshold: multiple of sigma² that is subtracted from tilt². Noise alone gives 1 on average.
        shared_echo: weight of the mean over all receivers in each multipath variance. It was fitted to the ellipse
            coverage under simulated multipath, which `python -m bench.accuracy.timing.evaluate` measures.
    """

    sigma_scale: float = 1.0
    tilt_threshold: float = 1.0
    shared_echo: float = 0.35


class Linearised(NamedTuple):
    """The paths from one position per candidate.

    Attributes:
        point: the position's Earth-centred coordinates.
        axes: its east and north unit vectors.
        rows: each path's derivatives to the east, north and up, and then its arrival less its length.
    """

    normal: Symbol
    height: Symbol
    point: Symbol
    axes: Symbol
    rows: Symbol


class Fit:
    """The weighted least-squares problem for each item of a batch.

    Args:
        inputs: the measurements, of shape (item, 1, field, receiver).
        noise: the model for the measurements' variances.
    """

    def __init__(self, inputs: Inputs, noise: Noise) -> None:
        heard = heard_mask(inputs)
        self._count = heard.sum()
        self._share = heard / self._count.at_least(1.0)
        # Unused rows are empty, so what all receivers have in common is read as a mean over those that hear.
        mean = Inputs(inputs.packed @ self._share.transposed())
        self._arrival, self._height = inputs.arrival - mean.arrival, mean.height

        self._origin = (mean.latitude - mean.north) * RADIAN
        normals = normal_at(self._origin + inputs.north * RADIAN, inputs.east * RADIAN)
        # Along the ground, a receiver that states no altitude is as high as the transmitter.
        unknown = (inputs.altitude.op("Abs") < TINY) & ~is_set(mean.straight)
        altitude = unknown.where(mean.height, inputs.altitude)
        self._paths = Paths.to(normals, altitude, mean.height, mean.straight.op("Round"), mean.sky.op("Round"))

        self._middle = unit(normals @ self._share.transposed() + column(TINY**0.5, 0, 0))
        self._centre = surface(self._middle)
        self._offsets = self._paths.sites - self._centre
        self._radius = (self._offsets.norm2() * heard).op("ReduceMax", axes=[-1]).at_least(_MIN_RADIUS_KM**2).sqrt()
        self._reach = (self._radius * PRIOR_RADII).at_most(MAX_PRIOR_KM)
        self._priors = 1.0 / concat(self._reach, self._reach, mean.height_sigma.at_least(_MIN_SIGMA_KM)).squared()
        self._within = WithinPrior.of(mean, self._origin)

        floor = (self._radius * _RESOLUTION).at_least(_MIN_SIGMA_KM).squared()
        variance = self._variance(inputs, noise) + inputs.clock_sigma.squared() + mean.sky * SKY_SIGMA_KM**2
        self._weight = heard / variance.at_least(floor)
        self._averaging = as_averaging(self._weight)

    def solve(self, steps: int) -> tuple[Summary, Symbol]:
        """Solve with at most `steps` iterations, and return the fix and each receiver's residual."""
        candidates, residuals = self._search(steps)
        best = lowest(candidates.cost)
        fix = Candidate(pick(candidates.packed, best))

        freedom = (self._count - UNKNOWNS).at_least(1.0)
        probability = _consistency(fix.chi_square, freedom)
        untested = fewer(self._count, UNKNOWNS + 1) & ~(probability < INCONSISTENT)
        consistency = untested.where(NOT_TESTED, probability)

        # An inconsistent fix has larger errors than its sigmas say, but none larger than the prior.
        prior_over_fix = self._reach.squared() * 2.0 / fix.covariance.dot(column(1, 0, 1))  # The ratio of the traces.
        misfit = (fix.chi_square / freedom).at_most(prior_over_fix).at_least(1.0)
        wider = is_inconsistent(consistency).where(misfit, 1.0)
        covariance = fix.covariance * wider

        # A second position lies outside the fix's ellipse, and is not much less likely.
        offsets = horizontal(fix.normal) @ (surface(candidates.normal) - surface(fix.normal))
        rival_cost = (sigmas2(offsets, covariance) > UNLIKELY).where(candidates.cost, HUGE)
        other = lowest(rival_cost)
        rival = Candidate(pick(candidates.packed, other))
        rival_fits = pick(rival_cost, other) < fix.cost + UNLIKELY

        position, cholesky = to_degrees(fix.normal, covariance, self._origin)
        second = concat(*to_degrees(rival.normal, rival.covariance * wider, self._origin))
        summary = Summary.of(
            position=position,
            cholesky=cholesky,
            second_position=rival_fits.where(second, 0.0),
            height=concat(fix.height, fix.height_variance.sqrt()) * 1e3,
            chi_square=fix.chi_square,
            consistency=consistency,
        )
        return summary, pick(residuals, best)

    def is_outside(self, fix: Summary) -> Symbol:
        """Return whether a fix is farther from the network's centre than every receiver."""
        away = surface(self._normal_of(fix)) - self._centre
        return away.dot(away) > self._radius.squared()

    def sites(self, mask: Symbol) -> Symbol:
        """Return the number of distinct sites among the masked receivers. Those that share a site share its count."""
        squares = self._offsets.norm2()
        apart = squares + squares.transposed() - self._offsets.transposed() @ self._offsets * 2.0
        sharing = mask @ (apart < (self._radius * _SAME_SITE).squared()).double()
        return (mask / sharing.at_least(1.0)).sum()

    def _normal_of(self, fix: Summary) -> Symbol:
        east, north = (fix.position * RADIAN).split(1, 1)
        return normal_at(self._origin + north, east)

    def _variance(self, inputs: Inputs, noise: Noise) -> Symbol:
        """Return the variance of each time of arrival due to noise and multipath."""
        measured = (inputs.sigma * noise.sigma_scale).squared()
        echo = (inputs.tilt.squared() - measured * noise.tilt_threshold).at_least(0.0)
        return measured + echo * (1 - noise.shared_echo) + (echo * self._share).sum() * noise.shared_echo

    def _search(self, steps: int) -> tuple[Candidate, Symbol]:
        """Run Gauss-Newton from both starting points, and return the final candidates and their residuals."""
        starts = self._starts()
        zero = starts.take([0]) * 0.0
        # The first round takes a step of zero, which is accepted because any cost is lower than this.
        unmeasured = Candidate.of(
            normal=starts,
            height=zero + self._height,
            cost=zero + HUGE,
            chi_square=zero,
            covariance=zero * np.zeros((3, 1)),
            height_variance=zero,
        )
        no_step = zero * np.zeros((Step.size, 1))
        candidates, _, residuals = loop(self._step, [unmeasured.packed, no_step, zero * self._arrival], steps)
        return Candidate(candidates), residuals

    def _starts(self) -> Symbol:
        """Compute two starting positions in closed form, as unit normals of the ellipsoid.

        The Earth is approximated by a plane, and times are expressed as distances. A signal sent from the position x at
        the time t₀ reaches a receiver at s at the time t, where (t - t₀)² = |x - s|² + rise². Here `rise` is the path's
        vertical component.

        Subtracting the mean of these equations from each one cancels the squares of the unknowns (x, t₀). The resulting
        linear system is solved in all but its least constrained direction, which leaves a line of solutions.
        Substituting that line into the mean equation gives a quadratic, whose two roots are the starting positions.

        With three receivers, the roots are the two intersections of the hyperbolas. With collinear receivers, they are
        mirror images.
        """
        # In radii of the network, each receiver's equation is row·u = right + <u, u>/2, where <u, u> = |x|² - t₀².
        axes, metric = horizontal(self._middle), column(1, 1, -1)
        rows = concat(axes @ self._offsets, self._arrival * -1.0) / self._radius
        rise = self._paths.rise(self._height) / self._radius
        right = (rows.of(metric.T) @ rows.squared() + rise.squared()) * 0.5
        mean_right = (right * self._share).sum()

        # The rows' mean is zero, so subtracting the mean equation removes <u, u>. That leaves a line of solutions.
        matrix = (rows * self._share) @ rows.transposed() + _START_RIDGE * np.eye(3)
        inverse = _inverse(matrix)
        weakest = unit(inverse @ (inverse @ _ANY_DIRECTION))
        pinned = _inverse(matrix + weakest @ weakest.transposed())
        base, along = pinned @ (rows @ ((right - mean_right) * self._share).transposed()), pinned @ weakest

        # With u = base + k·along, the mean equation is a·k² + 2·b·k + c = 0. Noise can make the discriminant negative.
        a, b = along.dot(along * metric), along.dot(base * metric)
        c = base.dot(base * metric) + mean_right * 2.0
        root = (b.squared() - a * c).op("Abs").sqrt()
        roots = (root * np.reshape([1.0, -1.0], (2, 1, 1)) - b) * a / (a.squared() + _ROUNDING)
        offset = (base + along * roots).take([0, 1]) * self._radius
        # Far outside a stated circle its pull is weak, so the search starts near it.
        near = self._within.extent(self._centre).at_least(self._radius)
        limit = self._within.is_stated.where(near, self._reach * _START_PRIORS)
        return moved(self._middle, axes, offset * _shortening(offset, limit))

    def _step(self, number: Symbol, state: Symbol, change: Symbol, residual: Symbol) -> tuple[Symbol, list[Symbol]]:
        """Try one Gauss-Newton step for each candidate position.

        A step that lowers the cost is accepted, and the next step is computed. Any other step is shortened for a retry.

        Args:
            number: the iteration number, starting at 0.
            state: a packed `Candidate`.
            change: a packed `Step`.
            residual: each receiver's current residual.
        """
        best, step = Candidate(state), Step(change)
        at = self._linearise(unit(best.normal + step.normal), best.height + step.height)
        tried, planned, tried_residual = self._gauss_newton(at, self._weight, self._averaging)
        better = tried.cost < best.cost
        best = Candidate(better.where(tried.packed, best.packed))
        step = Step(better.where(planned.packed, step.packed * _RETRY_SHARE))

        least = best.cost.op("ReduceMin", axes=[1])
        has_good_fit = least < self._count * _GOOD_COST_PER_RECEIVER + _GOOD_COST_MARGIN
        beaten = ~fewer(number, _GRACE_STEPS) & has_good_fit & (best.cost > least + _HOPELESS_COST)
        moving = (step.sigmas > CONVERGED_SIGMAS) & ~beaten
        return moving.any(), [best.packed, step.packed * moving.double(), better.where(tried_residual, residual)]

    def _linearise(self, normal: Symbol, height: Symbol) -> Linearised:
        """Linearise the path lengths at a position."""
        point, axes = surface(normal), horizontal(normal)
        length, slopes = self._paths.lengths(normal, point, axes, height)
        return Linearised(normal, height, point, axes, concat(slopes, self._arrival - length))

    def _gauss_newton(self, at: Linearised, weight: Symbol, averaging: Symbol) -> tuple[Candidate, Step, Symbol]:
        """Return the candidate at a position, its Gauss-Newton step and its residuals.

        Args:
            weight: each arrival's inverse variance.
            averaging: the weights as a column that adds up to 1.
        """
        normal, height, point, axes, rows = at
        length = self._arrival - rows.take([3])
        # Subtracting the weighted mean over the receivers eliminates the time of transmission.
        rows = rows - rows @ averaging
        _, residual = rows.split(3, 1)

        # One product of the rows [J r] gives JᵀWJ, JᵀWr and rᵀWr.
        with_slopes, with_residual = ((rows * weight) @ rows.transposed()).split(3, 1, axis=-1)
        information, _ = with_slopes.split(3, 1)
        gradient, residual_square = with_residual.split(3, 1)

        # The priors pull towards the receivers' middle and the expected height.
        inwards, lower = self._centre - point, self._height - height
        gradient = gradient + concat(axes @ inwards, lower) * self._priors
        distance2 = inwards.dot(inwards)
        chi_square = residual_square + lower.squared() * self._priors.take([2])

        # A stated circle pulls towards its centre, with a weight that falls with the distance.
        within_cost, within_weight, to_centre = self._within.at(point)
        gradient = gradient + concat(axes @ to_centre, lower * 0.0) * within_weight
        priors = self._priors + within_weight * column(1, 1, 0)
        # Rounding must not make the matrix singular if the receivers determine only one direction.
        covariance = _inverse(information * (1 + _ROUNDING * np.eye(3)) + priors * np.eye(3))

        step = _with_curvature(covariance @ gradient, covariance, (residual * weight / length).sum())
        level, up = step.split(2, 1)
        planned = Step.of(
            normal=axes.transposed() @ level / MEAN_RADIUS_KM, height=up, sigmas=step.dot(gradient).op("Abs").sqrt()
        )
        longest = self._radius + distance2.sqrt() * _STEP_SHARE
        candidate = Candidate.of(
            normal=normal,
            height=height,
            cost=chi_square + distance2 / self._reach.squared() + within_cost,
            chi_square=chi_square,
            covariance=_entries(covariance, (0, 0), (0, 1), (1, 1)),
            height_variance=_entries(covariance, (2, 2)),
        )
        return candidate, Step(planned.packed * _shortening(level, longest)), residual


def as_averaging(weight: Symbol) -> Symbol:
    """Return the column whose product with a row is that row's weighted mean."""
    return (weight / weight.sum().at_least(TINY)).transposed()


def _consistency(chi_square: Symbol, freedom: Symbol) -> Symbol:
    """Return the p-value of `chi_square`, using the cube-root approximation of Wilson and Hilferty (1931)."""
    variance = (2 / 9) / freedom
    from_mean = (chi_square / freedom).at_least(TINY).op("Pow", 1 / 3) - 1.0 + variance
    return (0.5 - (from_mean / (variance * 2.0).sqrt()).single("Erf") * 0.5).at_least(0.0)


def is_inconsistent(consistency: Symbol) -> Symbol:
    """Return whether a fix was tested for consistency, and failed."""
    return (consistency < INCONSISTENT) & (consistency > NOT_TESTED)


def heard_mask(inputs: Inputs) -> Symbol:
    """Return a mask that is 1 for each receiver that detects the signal, and 0 otherwise."""
    return is_set(inputs.heard).double()


def is_set(switch: Symbol) -> Symbol:
    """Convert a flag that is stored as a floating-point 0 or 1 to a boolean."""
    return switch > 1 / 2


def fewer(count: Symbol, limit: Symbol | int) -> Symbol:
    """Return `count < limit` for integers stored as floats, tolerating rounding errors."""
    return count < limit - 1 / 2


def sigmas2(offset: Symbol, covariance: Symbol) -> Symbol:
    """Return the squared Mahalanobis length of an (east, north) offset, given the covariance as (ee, en, nn)."""
    (east, north), (ee, en, nn) = offset.split(1, 1), covariance.split(1, 1, 1)
    north_given_east, its_variance = north - east * en / ee, nn - en.squared() / ee
    return east.squared() / ee + north_given_east.squared() / its_variance.at_least(TINY)


def _shortening(vector: Symbol, limit: Symbol) -> Symbol:
    """Return the factor, at most 1, that scales a vector to a length of at most `limit`."""
    return limit / vector.dot(vector).sqrt().at_least(limit)


def lowest(cost: Symbol) -> Symbol:
    """Return the index of each batch item's lowest-cost candidate, in the shape that `pick` expects."""
    return cost.op("ArgMin", axis=1).reshape(-1, 1, 1)


def pick(candidates: Symbol, index: Symbol) -> Symbol:
    """Select one candidate of each batch item."""
    return candidates.op("GatherND", index, batch_dims=1)


def _with_curvature(step: Symbol, covariance: Symbol, slack: Symbol) -> Symbol:
    """Add the second derivative in height to a Gauss-Newton step, by the Sherman-Morrison formula.

    Level with the receivers, the paths have no slope in height. A fit that wants shorter paths would swing about there.

    Args:
        slack: the weighted sum of residual / length. It is negative if shorter paths would fit better.
    """
    curvature, upwards = (0.0 - slack).at_least(0.0), covariance.take([2], -1)
    return step - upwards * (step.take([2]) * curvature / (upwards.take([2]) * curvature + 1.0))


def _entries(matrix: Symbol, *places: tuple[int, int]) -> Symbol:
    """Gather the given (row, column) entries of 3 x 3 matrices into column vectors."""
    return matrix.reshape(0, 0, 9, 1).take([3 * row + across for row, across in places])


def _inverse(matrix: Symbol) -> Symbol:
    """Invert positive definite 3 x 3 matrices via the Schur complement. Cofactors would lose twice as many digits."""
    upper, pivot = matrix.take([2], -1).split(2, 1)
    eliminate = matrix.of(np.eye(2, 3)) - upper / pivot * np.array([0.0, 0.0, 1.0])
    rest = eliminate @ matrix @ eliminate.transposed()  # The pivot's Schur complement, 2 x 2.
    adjugate = rest.reshape(0, 0, 4).take([3, 1, 2, 0], -1).reshape(0, 0, 2, 2) * np.array([[1.0, -1.0], [-1.0, 1.0]])
    inverse = adjugate * (2.0 / adjugate.dot(rest))  # The scalar product is twice the determinant.
    return eliminate.transposed() @ inverse @ eliminate + matrix.of(np.diag([0.0, 0.0, 1.0])) / pivot
