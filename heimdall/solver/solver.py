"""The solver: a position and a height from times of arrival at known places, as an ONNX graph.

docs/methods.md, "Solver", has the equations. In short:

    starts      = both roots of the closed solution on a plane
    position    = Gauss-Newton steps from each start, with the time of transmission eliminated; the best is the fix
    covariance  = (JᵀWJ + priors)⁻¹, times χ²/(n - 3) if the fix is inconsistent
    consistency = P(χ² with n - 3 degrees of freedom ≥ Σ w·residual² + (h - h₀)²/var(h₀))

If a fix of five or more receivers is inconsistent, it is solved without each suspect in turn, and replaced if that
makes it consistent. All lengths are kilometres, and so are times: 3,335.64 ns, in which light covers 1 km of vacuum.
Inputs and outputs are float32; the graph computes in float64. An item that has converged stops, so its result does not
depend on its batch.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import onnx

from heimdall.model.propagation import MAX_PRIOR_M, PRIOR_RADII, SKY_SIGMA_M
from heimdall.solver.earth import (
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
from heimdall.solver.fields import COLUMNS, NS_PER_KM, Candidate, Inputs, Step, Summary
from heimdall.solver.graph import Graph, Symbol, concat, loop
from heimdall.solver.within import WithinPrior

INPUT: Final = "receivers"

# The model of errors and priors.
UNKNOWNS: Final = 3
"""East, north and the time of transmission. The height is a fourth, but its prior counts as a measurement."""
MAX_PRIOR_KM: Final = MAX_PRIOR_M / 1e3
SKY_SIGMA_KM: Final = SKY_SIGMA_M / 1e3
_MIN_SIGMA_KM: Final = 1e-5
"""1 cm: keeps the weights finite if a job states perfect clocks or an exact height."""
_RESOLUTION: Final = 2e-6
"""Least sigma of a path, as a share of the network's radius: some tens of steps of the float32 inputs (6e-8 each)."""
_MIN_RADIUS_KM: Final = 1e-3
"""Stands in for the radius of receivers that share one place."""

# The tests.
INCONSISTENT: Final = 0.01
"""A fix with a lower consistency is flagged, so this is the share of false alarms if the sigmas are right."""
NOT_TESTED: Final = -1.0
"""Consistency with three receivers or fewer, which can disagree only if no position fits them at all."""
_UNLIKELY: Final = -2 * float(np.log(0.05))
"""Sum of squares at which a position is a twentieth as likely as the fix; also the limit of the 95 % ellipse."""
FAULT_SIGMAS: Final = 4.5
"""A receiver is left out only if χ² falls by the square of this. Less is more often due to optimistic sigmas."""
_FEWEST_TO_LEAVE_OUT: Final = UNKNOWNS + 2
"""The receivers that remain must still be able to disagree."""
_MORE_PER_LEFT_OUT: Final = 3
"""One receiver of five may be left out, two of eight, three of eleven: chosen so that a large majority remains."""
MAX_LEFT_OUT: Final = 3
"""Bounds the time that a hopeless fix takes."""
_SUSPECTS: Final = 6
"""The receivers with the largest residuals, which are tried in each round. Also a bound on time."""

# The search. These decide how soon it ends, not where.
MAX_STEPS: Final = 20
"""Bounds the time for a transmitter far outside; one among the receivers takes a few steps."""
_TRIAL_STEPS: Final = 6
"""Without the receiver at fault, a start is close to the fix; the other trials are not worth more steps."""
_CONVERGED_SIGMAS: Final = 0.01
"""A shorter step would lower the cost by less than 0.0001."""
_RETRY_SHARE: Final = 0.25
"""A step that raises the cost is tried again this much shorter. Halving would take twice as many rounds."""
_STEP_SHARE: Final = 0.5
"""A step is at most the network's radius plus this share of the distance from it: slopes hold no farther."""
_START_PRIORS: Final = 2.0
"""A start is drawn in to this many sigmas of the prior, because nearly parallel hyperbolas meet anywhere."""
_GRACE_STEPS: Final = 2
"""No candidate is given up before it has had this many steps."""
_GOOD_COST_PER_RECEIVER, _GOOD_COST_MARGIN = 3.0, 10.0
"""A cost below 3·n + 10 is a good fit: χ² exceeds it in fewer than one case in 10,000, whatever n is."""
_HOPELESS_COST: Final = 100.0
"""A candidate this far (10 sigmas) behind a good fit is given up: it would at best arrive at the same place."""

# Guards of the arithmetic.
_START_RIDGE: Final = 1e-9
"""Makes the starts' matrix, whose entries are near 1, invertible although three receivers give it a rank of 2."""
_ROUNDING: Final = 1e-12
"""Well above the relative rounding error of float64, and far below anything that is measured."""
_ANY_DIRECTION: Final = column(0.8, 0.5, 0.3)
"""Inverse iteration starts here. Any vector serves that no symmetric network makes orthogonal to the result."""
_HUGE: Final = 1e300
_TINY: Final = 1e-30


@dataclass(frozen=True, slots=True)
class Noise:
    """How measured sigmas and tilts determine the variances.

    An echo of random phase shifts a lag about as much as it tilts the amplitude over frequency. But one tilt says
    little about one lag, so each receiver's echo variance is mixed with the mean over all receivers.

    Attributes:
        sigma_scale: factor on the measured sigmas.
        tilt_threshold: only the part of tilt² above this multiple of sigma² counts. Noise alone gives 1 on average.
        shared_echo: weight of the mean over all receivers in each receiver's echo variance. Fitted to the coverage
            with simulated echoes, which `python -m bench.accuracy.timing.evaluate` measures.
    """

    sigma_scale: float = 1.0
    tilt_threshold: float = 1.0
    shared_echo: float = 0.35


VOICE: Final = Noise(sigma_scale=0.9, tilt_threshold=3.0)
"""Fitted to simulated voice (48 kHz, 85 ms), where lags are slightly more accurate than their sigmas say.

`python -m bench.accuracy.timing.evaluate` measures the coverage that they give."""


def build(receivers: int, noise: Noise) -> onnx.ModelProto:
    """Build the solver for up to this many receivers.

    Returns:
        A model from `receivers` (B, R, `COLUMNS`) to `position` and `cholesky` (longitude and latitude, degrees from
        the origin of the input), `consistency`, and the outputs that the contract's `details` describe.
    """
    graph = Graph()
    given = Symbol(graph, INPUT).double().permuted(0, 2, 1).reshape(0, 1, Inputs.size, receivers)
    # Rows after the last one that is heard in the batch would only cost time.
    numbers = _is_set(Inputs(given).heard).double() * np.arange(1.0, receivers + 1)
    used = numbers.op("ReduceMax", keepdims=0).at_least(1.0).op("Cast", to=onnx.TensorProto.INT64).reshape(1)
    rows, identity = (
        one.op("Slice", given.integers([0]), used, given.integers([-1])) for one in (given, given.of(np.eye(receivers)))
    )
    inputs, widen = Inputs(rows), identity.permuted(1, 0)
    of_all, residual = _Fit(inputs, noise).solve(MAX_STEPS)
    summary, residual, left_out = _leave_out(inputs, of_all, residual, widen @ identity, noise)
    for field in Summary.fields:
        # The flag `inconsistent` is raised even if leaving out a receiver has mended the fix.
        getattr(of_all if field.name == "consistency" else summary, field.name).output(field.name)
    (residual * _heard(inputs) @ widen * NS_PER_KM).output("residuals")
    (left_out @ widen).output("left_out")
    sizes = {field.name: field.size for field in Summary.fields} | {"residuals": receivers, "left_out": receivers}
    shapes: dict[str, list[int | str]] = {name: ["batch", size] for name, size in sizes.items()}
    return graph.model("solver", {INPUT: ["batch", receivers, len(COLUMNS)]}, shapes)


class _Fit:
    """The least-squares problem of each item.

    Args:
        inputs: as (item, 1, field, receiver).
        noise: how variances are computed.
    """

    def __init__(self, inputs: Inputs, noise: Noise) -> None:
        heard = _heard(inputs)
        self._count = heard.sum()
        self._share = heard / self._count.at_least(1.0)
        # Unused rows are empty, so what all receivers have in common is read as a mean over those that hear.
        mean = Inputs(inputs.packed @ self._share.transposed())
        self._arrival, self._height = inputs.arrival - mean.arrival, mean.height

        self._origin = (mean.latitude - mean.north) * RADIAN
        normals = normal_at(self._origin + inputs.north * RADIAN, inputs.east * RADIAN)
        # Along the ground, a receiver that states no altitude is as high as the transmitter.
        unknown = (inputs.altitude.op("Abs") < _TINY) & ~_is_set(mean.straight)
        altitude = unknown.where(mean.height, inputs.altitude)
        self._paths = Paths.to(normals, altitude, mean.height, mean.straight.op("Round"), mean.sky.op("Round"))

        self._middle = unit(normals @ self._share.transposed() + column(_TINY**0.5, 0, 0))
        self._centre = surface(self._middle)
        self._offsets = self._paths.sites - self._centre
        self._radius = (self._offsets.norm2() * heard).op("ReduceMax", axes=[-1]).at_least(_MIN_RADIUS_KM**2).sqrt()
        self._reach = (self._radius * PRIOR_RADII).at_most(MAX_PRIOR_KM)
        self._priors = 1.0 / concat(self._reach, self._reach, mean.height_sigma.at_least(_MIN_SIGMA_KM)).squared()
        self._within = WithinPrior.of(mean, self._origin)

        floor = (self._radius * _RESOLUTION).at_least(_MIN_SIGMA_KM).squared()
        variance = self._variance(inputs, noise) + inputs.clock_sigma.squared() + mean.sky * SKY_SIGMA_KM**2
        self._weight = heard / variance.at_least(floor)
        self._averaging = (self._weight / self._weight.sum().at_least(_TINY)).transposed()

    def solve(self, steps: int) -> tuple[Summary, Symbol]:
        """The fix, and each receiver's residual."""
        candidates, residuals = self._search(steps)
        best = _lowest(candidates.cost)
        fix = Candidate(_pick(candidates.packed, best))

        freedom = (self._count - UNKNOWNS).at_least(1.0)
        probability = _consistency(fix.chi_square, freedom)
        untested = _fewer(self._count, UNKNOWNS + 1) & ~(probability < INCONSISTENT)
        consistency = untested.where(NOT_TESTED, probability)

        # An inconsistent fix has larger errors than its sigmas say, but none larger than the prior.
        prior_over_fix = self._reach.squared() * 2.0 / fix.covariance.dot(column(1, 0, 1))  # The ratio of the traces.
        misfit = (fix.chi_square / freedom).at_most(prior_over_fix).at_least(1.0)
        wider = _inconsistent(consistency).where(misfit, 1.0)
        covariance = fix.covariance * wider

        # A second position lies outside the fix's ellipse, and is not much less likely.
        offsets = horizontal(fix.normal) @ (surface(candidates.normal) - surface(fix.normal))
        rival_cost = (_sigmas2(offsets, covariance) > _UNLIKELY).where(candidates.cost, _HUGE)
        other = _lowest(rival_cost)
        rival = Candidate(_pick(candidates.packed, other))
        rival_fits = _pick(rival_cost, other) < fix.cost + _UNLIKELY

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
        return summary, _pick(residuals, best)

    def _variance(self, inputs: Inputs, noise: Noise) -> Symbol:
        """Variance of each arrival from noise and echoes."""
        measured = (inputs.sigma * noise.sigma_scale).squared()
        echo = (inputs.tilt.squared() - measured * noise.tilt_threshold).at_least(0.0)
        return measured + echo * (1 - noise.shared_echo) + (echo * self._share).sum() * noise.shared_echo

    def _search(self, steps: int) -> tuple[Candidate, Symbol]:
        """Where the search from each start ends, and the residuals there."""
        starts = self._starts()
        zero = starts.take([0]) * 0.0
        # The first round takes a step of zero, which is accepted because any cost is lower than this.
        unmeasured = Candidate.of(
            normal=starts,
            height=zero + self._height,
            cost=zero + _HUGE,
            chi_square=zero,
            covariance=zero * np.zeros((3, 1)),
            height_variance=zero,
        )
        no_step = zero * np.zeros((Step.size, 1))
        candidates, _, residuals = loop(self._step, [unmeasured.packed, no_step, zero * self._arrival], steps)
        return Candidate(candidates), residuals

    def _starts(self) -> Symbol:
        """Two places to start from, as normals.

        On a plane, (t - t₀)² = |x - s|² + rise² for each receiver at s. Differences of these equations are linear in
        u = (x, t₀), and determine it except along their weakest direction. There, the mean equation is a quadratic.
        Its roots are the two intersections of three receivers' hyperbolas, or the mirror images of receivers on a line.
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
        """Try a step of each candidate. If it lowers the cost, take it and plan the next; otherwise shorten it.

        Args:
            number: of the round, from 0.
            state: a packed `Candidate`.
            change: a packed `Step`.
            residual: of each receiver.
        """
        best, step = Candidate(state), Step(change)
        tried, planned, tried_residual = self._linearise(unit(best.normal + step.normal), best.height + step.height)
        better = tried.cost < best.cost
        best = Candidate(better.where(tried.packed, best.packed))
        step = Step(better.where(planned.packed, step.packed * _RETRY_SHARE))

        least = best.cost.op("ReduceMin", axes=[1])
        has_good_fit = least < self._count * _GOOD_COST_PER_RECEIVER + _GOOD_COST_MARGIN
        beaten = ~_fewer(number, _GRACE_STEPS) & has_good_fit & (best.cost > least + _HOPELESS_COST)
        moving = (step.sigmas > _CONVERGED_SIGMAS) & ~beaten
        return moving.any(), [best.packed, step.packed * moving.double(), better.where(tried_residual, residual)]

    def _linearise(self, normal: Symbol, height: Symbol) -> tuple[Candidate, Step, Symbol]:
        """The candidate at a place, its Gauss-Newton step, and its residuals."""
        point, axes = surface(normal), horizontal(normal)
        length, slopes = self._paths.lengths(normal, point, axes, height)
        # Subtracting the weighted mean over the receivers eliminates the time of transmission.
        rows = concat(slopes, self._arrival - length)
        rows = rows - rows @ self._averaging
        _, residual = rows.split(3, 1)

        # One product of the rows [J r] gives JᵀWJ, JᵀWr and rᵀWr.
        with_slopes, with_residual = ((rows * self._weight) @ rows.transposed()).split(3, 1, axis=-1)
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

        step = covariance @ gradient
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


def _leave_out(
    inputs: Inputs, summary: Summary, residual: Symbol, identity: Symbol, noise: Noise
) -> tuple[Summary, Symbol, Symbol]:
    """Leave out the receivers that make fixes inconsistent. Returns summary, residuals, and 1 for each left out.

    Each round adds one suspect to those of the rounds before, even if they alone did not make the fix consistent.
    """
    heard = _heard(inputs)

    def fall(number: Symbol | float) -> Symbol:
        """How far χ² must fall for the receivers that a round leaves out."""
        return (heard.of(number) + 1.0) * FAULT_SIGMAS**2

    def pending(summary: Summary, number: Symbol | float) -> Symbol:
        enough = ~_fewer(heard.sum(), heard.of(number) * _MORE_PER_LEFT_OUT + _FEWEST_TO_LEAVE_OUT)
        return _inconsistent(summary.consistency) & (summary.chi_square > fall(number)) & enough

    def attempt(number: Symbol, suspects: Symbol, *known: Symbol) -> tuple[Symbol, list[Symbol]]:
        items = pending(Summary(known[0]), number).reshape(-1).op("NonZero").reshape(-1, 1)
        some, absent = Inputs(inputs.packed.op("GatherND", items)), suspects.op("GatherND", items)
        before = old_summary, old_residual, _ = [one.op("GatherND", items) for one in known]
        after = new_summary, _, without = _best_without_one(some, absent, old_residual, identity, noise)
        gain = Summary(old_summary).chi_square - Summary(new_summary).chi_square
        accepted = (Summary(new_summary).consistency > INCONSISTENT) & (gain > fall(number))
        kept = [accepted.where(new, old) for old, new in zip(before, after, strict=True)]
        known = tuple(whole.op("ScatterND", items, part) for whole, part in zip(known, kept, strict=True))
        return pending(Summary(known[0]), number + 1.0).any(), [suspects.op("ScatterND", items, without), *known]

    nobody = heard * 0.0
    state = [nobody, summary.packed, residual, nobody]
    _, packed, residual, left_out = loop(attempt, state, MAX_LEFT_OUT, pending(summary, 0.0).any())
    return Summary(packed), residual, left_out


def _best_without_one(inputs: Inputs, absent: Symbol, residual: Symbol, identity: Symbol, noise: Noise) -> list[Symbol]:
    """Solve without each suspect in turn. Returns the packed summary, residuals and absent receivers of the best."""
    # Only the receivers with the largest residuals are tried; those that are not in use come last.
    present = _heard(inputs) - absent
    variance = concat(inputs.sigma, inputs.tilt, inputs.clock_sigma).norm2().at_least(_TINY)
    suspicion = (residual.squared() / variance + 1.0) * present
    size = identity.op("Shape", end=1).op("Min", absent.integers([_SUSPECTS]))
    tried = identity.op("Gather", suspicion.reshape(0, -1).largest(size)).op("Unsqueeze", absent.integers([2]))
    without = (absent + tried).at_most(1.0)

    # Each trial is solved as an item of its own, then the trials become the candidates of their item.
    trials = (inputs.packed * (1.0 - without * Inputs.marks("heard"))).op("Flatten", axis=2)
    summary, residuals = _Fit(Inputs(trials.reshape(0, 1, Inputs.size, -1)), noise).solve(_TRIAL_STEPS)
    summary = Summary(summary.packed.op("Reshape", concat(size.integers([-1]), size, size.integers([0, 1]), axis=0)))
    residuals = residuals.op("Reshape", without.op("Shape"))
    best = _lowest(_is_set((tried * present).sum()).where(summary.chi_square, _HUGE))
    return [_pick(one, best) for one in (summary.packed, residuals, without)]


def _consistency(chi_square: Symbol, freedom: Symbol) -> Symbol:
    """P(χ² ≥ chi_square): the cube root of χ²/freedom is nearly normal (Wilson and Hilferty, 1931)."""
    variance = (2 / 9) / freedom
    from_mean = (chi_square / freedom).at_least(_TINY).op("Pow", 1 / 3) - 1.0 + variance
    return (0.5 - (from_mean / (variance * 2.0).sqrt()).single("Erf") * 0.5).at_least(0.0)


def _inconsistent(consistency: Symbol) -> Symbol:
    return (consistency < INCONSISTENT) & (consistency > NOT_TESTED)


def _heard(inputs: Inputs) -> Symbol:
    """1 for each receiver that hears the signal, else 0."""
    return _is_set(inputs.heard).double()


def _is_set(switch: Symbol) -> Symbol:
    """Whether a number that stands for 0 or 1 is 1."""
    return switch > 1 / 2


def _fewer(count: Symbol, limit: Symbol | int) -> Symbol:
    """Compare whole numbers that are held as floats."""
    return count < limit - 1 / 2


def _sigmas2(offset: Symbol, covariance: Symbol) -> Symbol:
    """Squared Mahalanobis length of east and north, for a covariance ee, en, nn."""
    (east, north), (ee, en, nn) = offset.split(1, 1), covariance.split(1, 1, 1)
    north_given_east, its_variance = north - east * en / ee, nn - en.squared() / ee
    return east.squared() / ee + north_given_east.squared() / its_variance.at_least(_TINY)


def _shortening(vector: Symbol, limit: Symbol) -> Symbol:
    """The factor that keeps a vector within a length."""
    return limit / vector.dot(vector).sqrt().at_least(limit)


def _lowest(cost: Symbol) -> Symbol:
    """Index of each item's candidate with the lowest cost, for `_pick`."""
    return cost.op("ArgMin", axis=1).reshape(-1, 1, 1)


def _pick(candidates: Symbol, index: Symbol) -> Symbol:
    return candidates.op("GatherND", index, batch_dims=1)


def _entries(matrix: Symbol, *places: tuple[int, int]) -> Symbol:
    """Entries of 3 x 3 matrices by row and column, as a column."""
    return matrix.reshape(0, 0, 9, 1).take([3 * row + across for row, across in places])


def _inverse(matrix: Symbol) -> Symbol:
    """Of positive definite 3 x 3 matrices, by eliminating the last unknown: cofactors would lose twice the digits."""
    upper, pivot = matrix.take([2], -1).split(2, 1)
    eliminate = matrix.of(np.eye(2, 3)) - upper / pivot * np.array([0.0, 0.0, 1.0])
    rest = eliminate @ matrix @ eliminate.transposed()  # The pivot's Schur complement, 2 x 2.
    adjugate = rest.reshape(0, 0, 4).take([3, 1, 2, 0], -1).reshape(0, 0, 2, 2) * np.array([[1.0, -1.0], [-1.0, 1.0]])
    inverse = adjugate * (2.0 / adjugate.dot(rest))  # The scalar product is twice the determinant.
    return eliminate.transposed() @ inverse @ eliminate + matrix.of(np.diag([0.0, 0.0, 1.0])) / pivot
