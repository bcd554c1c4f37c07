"""The solver: a position and a height from times of arrival at known places, as an ONNX graph.

    variance    = (k·sigma)² + clock² + (1 - s)·e_r + s·mean(e),  e = max(tilt² - t·(k·sigma)², 0)
    starts      = both roots of the closed solution on a plane
    position    = Gauss-Newton steps from each start, with the time of transmission eliminated; the best is the fix
    covariance  = (JᵀWJ + priors)⁻¹, times χ²/(n - 3) if the fix is inconsistent
    consistency = P(χ² with n - 3 degrees of freedom ≥ Σ w·residual² + (h - h₀)²/var(h₀))

If a fix of five or more receivers is inconsistent, it is solved without each suspect in turn, and replaced if that
makes it consistent. All lengths are kilometres; an arrival 1 km later is 3,335.64 ns later. Inputs and outputs are
float32; the graph computes in float64. An item that has converged stops, so its result does not depend on its batch.

An echo of random phase shifts a lag about as much as it tilts the amplitude over frequency. But one tilt says little
about one lag, so each receiver's echo variance is mixed with the mean over all receivers.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import onnx
from scipy.constants import speed_of_light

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
from heimdall.solver.graph import Graph, Symbol, concat, loop

NS_PER_KM: Final = 1e12 / speed_of_light
INPUT: Final = "receivers"
COLUMNS: Final = {
    "arrival_ns": NS_PER_KM,
    "arrival_sigma_ns": NS_PER_KM,
    "arrival_tilt_ns": NS_PER_KM,
    "time_sigma_ns": NS_PER_KM,
    "arrival_heard": 1.0,
    "lat": 1.0,
    "delta_lat": 1.0,
    "delta_lon": 1.0,
    "alt": 1e3,
    "path_line_of_sight": 1.0,
    "path_sky": 1.0,
    "path_height_m": 1e3,
    "path_height_sigma_m": 1e3,
}
"""The input's columns, each with the scale that gives kilometres or degrees."""
_SUMMARY: Final = {"position": 2, "cholesky": 3, "second_position": 5, "height": 2, "chi_square": 1, "consistency": 1}
"""The outputs that do not depend on the number of receivers, with their sizes."""
_SIGMAS: Final = [1, 2, 3]
_HEARD: Final = 4

NOT_TESTED: Final = -1.0
"""Consistency with three receivers or fewer, which can disagree only if no position fits them at all."""
INCONSISTENT: Final = 0.01
UNKNOWNS: Final = 3
MAX_STEPS: Final = 20
_TRIAL_STEPS: Final = 6
"""Without the receiver at fault, a start is close to the fix; the other trials are not worth more steps."""
_SUSPECTS: Final = 6
MAX_LEFT_OUT: Final = 3
"""One receiver of five may be left out, two of eight, three of eleven."""
FAULT_SIGMAS: Final = 4.5
"""A receiver is left out only if χ² falls by the square of this. Less is more often due to optimistic sigmas."""
PRIOR_RADII: Final = 10.0
"""Standard deviation of transmitters about the receivers' middle, in distances from there to the farthest receiver."""
MAX_PRIOR_KM: Final = 3000.0
SKY_SIGMA_KM: Final = 17.0
"""Of each path of a sky wave: reflection heights differ by about 10 km, and a path has both legs longer."""
_MIN_SIGMA_KM: Final = 1e-5
_RESOLUTION: Final = 2e-6
"""Of a path's length, as a share of the network's radius: the inputs are float32."""
_CONVERGED_SIGMAS: Final = 0.01
_UNLIKELY: Final = -2 * float(np.log(0.05))
"""Sum of squares at which a position is a twentieth as likely as the fix; also the limit of the 95 % ellipse."""
_HUGE: Final = 1e300
_TINY: Final = 1e-30


@dataclass(frozen=True, slots=True)
class Noise:
    """How measured sigmas and tilts determine the variances.

    Attributes:
        sigma_scale: factor on the measured sigmas.
        tilt_threshold: only the part of tilt² above this multiple of sigma² counts.
        shared_echo: weight of the mean over all receivers in each receiver's echo variance.
    """

    sigma_scale: float = 1.0
    tilt_threshold: float = 1.0
    shared_echo: float = 0.35


VOICE: Final = Noise(sigma_scale=0.9, tilt_threshold=3.0)
"""Fitted to simulated voice (48 kHz, 85 ms), where lags are slightly more accurate than their sigmas say."""


def build(receivers: int, noise: Noise) -> onnx.ModelProto:
    """Build the solver for up to this many receivers.

    Returns:
        A model from `receivers` (B, R, `COLUMNS`) to `position` and `cholesky` (longitude and latitude, degrees from
        the origin of the input), `consistency`, and the outputs that the contract's `details` describe.
    """
    graph = Graph()
    given = Symbol(graph, INPUT).double().op("Transpose", perm=[0, 2, 1]).reshape(0, 1, len(COLUMNS), receivers)
    before, heard, after = given.split(_HEARD, 1, len(COLUMNS) - _HEARD - 1)
    given = concat(before, (heard > 0.5).double(), after)
    # Rows after the last one that is heard in the batch would only cost time.
    last = (given.take([_HEARD]) * np.arange(1.0, receivers + 1)).op("ReduceMax", keepdims=0).at_least(1.0)
    used = last.op("Cast", to=onnx.TensorProto.INT64).reshape(1)
    rows, identity = (
        one.op("Slice", given.integers([0]), used, given.integers([-1])) for one in (given, given.of(np.eye(receivers)))
    )
    widen = identity.op("Transpose")
    plain, residual = _Fit(rows, noise).solve(MAX_STEPS)
    summary, residual, left_out = _leave_out(rows, plain, residual, widen @ identity, noise)
    *parts, _ = summary.split(*_SUMMARY.values())
    for name, part in zip(_SUMMARY, [*parts, plain.take([-1])], strict=True):
        part.output(name)
    (residual * rows.take([_HEARD]) @ widen * NS_PER_KM).output("residuals")
    (left_out @ widen).output("left_out")
    sizes = _SUMMARY | {"residuals": receivers, "left_out": receivers}
    shapes: dict[str, list[int | str]] = {name: ["batch", size] for name, size in sizes.items()}
    return graph.model("solver", {INPUT: ["batch", receivers, len(COLUMNS)]}, shapes)


class _Fit:
    """The least-squares problem of each item.

    Args:
        rows: the input as (item, 1, column, receiver).
        noise: how variances are computed.
    """

    def __init__(self, rows: Symbol, noise: Noise) -> None:
        arrival, sigma, tilt, clock, heard, _, north, east, altitude, _ = rows.split(*[1] * 9, 4)
        self._count = heard.sum()
        self._share = heard / self._count.at_least(1.0)
        # Unused rows are empty, so what all receivers have in common is read as a mean over those that hear.
        means = rows @ self._share.transposed()
        mean_arrival, _, latitude, mean_north, _, straight, sky, height, height_sigma = means.split(
            1, 4, 1, 1, 2, *[1] * 4
        )
        self._arrival, self._height = arrival - mean_arrival, height
        self._origin = (latitude - mean_north) * RADIAN
        normals = normal_at(self._origin + north * RADIAN, east * RADIAN)
        # Along the ground, a receiver that states no altitude is as high as the transmitter.
        unknown = (altitude.op("Abs") < _TINY) & (straight < 0.5)
        self._paths = Paths.to(normals, unknown.where(height, altitude), straight.op("Round"), sky.op("Round"))
        self._middle = unit(normals @ self._share.transposed() + column(_TINY**0.5, 0, 0))
        self._centre = surface(self._middle)
        self._offsets = self._paths.sites - self._centre
        self._radius = (self._offsets.norm2() * heard).op("ReduceMax", axes=[-1]).at_least(1e-6).sqrt()
        self._reach = (self._radius * PRIOR_RADII).at_most(MAX_PRIOR_KM)
        self._priors = 1.0 / concat(self._reach, self._reach, height_sigma.at_least(_MIN_SIGMA_KM)).squared()
        floor = (self._radius * _RESOLUTION).at_least(_MIN_SIGMA_KM).squared()
        variance = self._variance(sigma, tilt, noise) + clock.squared() + sky * SKY_SIGMA_KM**2
        self._weight = heard / variance.at_least(floor)
        self._averaging = (self._weight / self._weight.sum().at_least(_TINY)).transposed()

    def solve(self, steps: int) -> tuple[Symbol, Symbol]:
        """The `_SUMMARY` as a column, and each receiver's residual."""
        starts = self._starts()
        zero = starts.take([0]) * 0.0
        state = concat(starts, zero + self._height, zero + _HUGE, zero * np.zeros((5, 1)))
        state, _, residuals = loop(self._step, [state, zero * np.zeros((5, 1)), zero * self._arrival], steps)
        normals, _, cost, _ = state.split(3, 1, 1, 5)
        best = _lowest(cost)
        normal, height, least, square, covariance, height_variance = _pick(state, best).split(3, 1, 1, 1, 3, 1)
        freedom = (self._count - UNKNOWNS).at_least(1.0)
        probability = _consistency(square, freedom)
        untested = (self._count < UNKNOWNS + 0.5) & ~(probability < INCONSISTENT)
        consistency = untested.where(NOT_TESTED, probability)
        # An inconsistent fix has larger errors than its sigmas say, but none larger than the prior.
        limit = self._reach.squared() * 2.0 / covariance.dot(column(1, 0, 1))
        wider = _inconsistent(consistency).where((square / freedom).at_most(limit).at_least(1.0), 1.0)
        covariance = covariance * wider
        apart = _sigmas2(horizontal(normal) @ (surface(normals) - surface(normal)), covariance) > _UNLIKELY
        rival = apart.where(cost, _HUGE)
        other = _lowest(rival)
        second, _, second_covariance, _ = _pick(state, other).split(3, 3, 3, 1)
        fits = _pick(rival, other) < least + _UNLIKELY
        summary = concat(
            to_degrees(normal, covariance, self._origin),
            fits.where(to_degrees(second, second_covariance * wider, self._origin), 0.0),
            concat(height, height_variance.sqrt()) * 1e3,
            square,
            consistency,
        )
        return summary, _pick(residuals, best)

    def _variance(self, sigma: Symbol, tilt: Symbol, noise: Noise) -> Symbol:
        """Variance of each arrival from noise and echoes."""
        measured = (sigma * noise.sigma_scale).squared()
        echo = (tilt.squared() - measured * noise.tilt_threshold).at_least(0.0)
        return measured + echo * (1 - noise.shared_echo) + (echo * self._share).sum() * noise.shared_echo

    def _starts(self) -> Symbol:
        """Two places to start from, as normals.

        On a plane, (t - t₀)² = |x - s|² + rise² for each receiver at s. Differences of these equations are linear in
        u = (x, t₀), and determine it except along their weakest direction. There, the mean equation is a quadratic.
        Its roots are the two intersections of three receivers' hyperbolas, or the mirror images of receivers on a line.
        """
        axes, metric = horizontal(self._middle), column(1, 1, -1)
        rows = concat(axes @ self._offsets, self._arrival * -1.0) / self._radius
        right = (rows.of(metric.T) @ rows.squared() + (self._paths.rise(self._height) / self._radius).squared()) * 0.5
        mean = (right * self._share).sum()
        matrix = (rows * self._share) @ rows.transposed() + 1e-9 * np.eye(3)
        inverse = _inverse(matrix)
        weakest = unit(inverse @ (inverse @ column(0.8, 0.5, 0.3)))
        inverse = _inverse(matrix + weakest @ weakest.transposed())
        base, along = inverse @ (rows @ ((right - mean) * self._share).transposed()), inverse @ weakest
        a, b, c = (one.dot(other * metric) for one, other in ((along, along), (along, base), (base, base)))
        root = (b.squared() - a * (c + mean * 2.0)).op("Abs").sqrt()
        roots = (root * np.reshape([1.0, -1.0], (2, 1, 1)) - b) * a / (a.squared() + 1e-12)
        offset = (base + along * roots).take([0, 1]) * self._radius
        return moved(self._middle, axes, offset * _shortening(offset, self._reach * 2.0))

    def _step(self, number: Symbol, state: Symbol, step: Symbol, residual: Symbol) -> tuple[Symbol, list[Symbol]]:
        """Try a step of each candidate. If it lowers the cost, take it and plan the next; otherwise shorten it.

        Args:
            number: of the round, from 0.
            state: normal (3), height, cost, χ², covariance (ee, en, nn), the height's variance.
            step: change of the normal (3) and of the height, and the step's length in sigmas.
            residual: of each receiver.
        """
        before, _ = step.split(4, 1)
        place, cost, _ = state.split(4, 1, 5)
        normal, height = (place + before).split(3, 1)
        tried, planned, tried_residual = self._linearise(unit(normal), height)
        better = tried.take([4]) < cost
        state, step = better.where(tried, state), better.where(planned, step * 0.25)
        cost = state.take([4])
        least = cost.op("ReduceMin", axes=[1])
        # A candidate that lags far behind a good fit would at best arrive at the same place.
        beaten = (number > 1.5) & (least < self._count * 3.0 + 10.0) & (cost > least + 100.0)
        moving = (step.take([4]) > _CONVERGED_SIGMAS) & ~beaten
        return moving.any(), [state, step * moving.double(), better.where(tried_residual, residual)]

    def _linearise(self, normal: Symbol, height: Symbol) -> tuple[Symbol, Symbol, Symbol]:
        """State, Gauss-Newton step and residuals at a place, as in `_step`."""
        point, axes = surface(normal), horizontal(normal)
        length, slopes = self._paths.lengths(normal, point, axes, height)
        rows = concat(slopes, self._arrival - length)
        rows = rows - rows @ self._averaging
        products, last = ((rows * self._weight) @ rows.transposed()).split(3, 1, axis=-1)
        gradient, square = last.split(3, 1)
        inwards, lower = self._centre - point, self._height - height
        gradient = gradient + concat(axes @ inwards, lower) * self._priors
        # Rounding must not make the matrix singular if the receivers determine only one direction.
        covariance = _inverse(products.take([0, 1, 2]) * (1 + 1e-12 * np.eye(3)) + self._priors * np.eye(3))
        step = covariance @ gradient
        level, up = step.split(2, 1)
        distance2 = inwards.dot(inwards)
        square = square + lower.squared() * self._priors.take([2])
        cost = square + distance2 / self._reach.squared()
        sigmas = step.dot(gradient).op("Abs").sqrt()
        planned = concat(axes.transposed() @ level / MEAN_RADIUS_KM, up, sigmas)
        state = concat(normal, height, cost, square, covariance.reshape(0, 0, 9, 1).take([0, 1, 4, 8]))
        return state, planned * _shortening(level, self._radius + distance2.sqrt() * 0.5), rows.take([3])


def _leave_out(rows: Symbol, summary: Symbol, residual: Symbol, identity: Symbol, noise: Noise) -> list[Symbol]:
    """Leave out the receivers that make fixes inconsistent. Returns summary, residuals, and 1 for each left out."""
    heard_column = np.eye(len(COLUMNS))[:, [_HEARD]]
    heard = rows.take([_HEARD])

    def fall(number: Symbol | float) -> Symbol:
        """How far χ² must fall for the receivers that a round leaves out."""
        return (heard.of(number) + 1.0) * FAULT_SIGMAS**2

    def pending(summary: Symbol, number: Symbol | float) -> Symbol:
        enough = heard.sum() > heard.of(number) * 3.0 + 4.5
        return _inconsistent(summary.take([-1])) & (summary.take([-2]) > fall(number)) & enough

    def attempt(number: Symbol, suspects: Symbol, *known: Symbol) -> tuple[Symbol, list[Symbol]]:
        items = pending(known[0], number).reshape(-1).op("NonZero").reshape(-1, 1)
        some, absent, misfit = (one.op("GatherND", items) for one in (rows, suspects, known[1]))
        # Only the receivers with the largest residuals are tried; those that are not in use come last.
        present = some.take([_HEARD]) - absent
        suspicion = (misfit.squared() / some.take(_SIGMAS).norm2().at_least(_TINY) + 1.0) * present
        size = identity.op("Shape", end=1).op("Min", rows.integers([_SUSPECTS]))
        tried = identity.op("Gather", suspicion.reshape(0, -1).largest(size)).op("Unsqueeze", rows.integers([2]))
        without = (absent + tried).at_most(1.0)
        trials = (some * (1.0 - without * heard_column)).op("Flatten", axis=2)
        summaries, residuals = _Fit(trials.reshape(0, 1, len(COLUMNS), -1), noise).solve(_TRIAL_STEPS)
        summaries = summaries.op("Reshape", concat(rows.integers([-1]), size, rows.integers([0, 1]), axis=0))
        residuals = residuals.op("Reshape", without.op("Shape"))
        best = _lowest(((tried * present).sum() > 0.5).where(summaries.take([-2]), _HUGE))
        picked = [_pick(one, best) for one in (summaries, residuals, without)]
        gain = (known[0].op("GatherND", items) - picked[0]).take([-2])
        accepted = (picked[0].take([-1]) > INCONSISTENT) & (gain > fall(number))
        known = tuple(
            old.op("ScatterND", items, accepted.where(new, old.op("GatherND", items)))
            for old, new in zip(known, picked, strict=True)
        )
        return pending(known[0], number + 1.0).any(), [suspects.op("ScatterND", items, picked[2]), *known]

    nobody = heard * 0.0
    return loop(attempt, [nobody, summary, residual, nobody], MAX_LEFT_OUT, pending(summary, 0.0).any())[1:]


def _consistency(square: Symbol, freedom: Symbol) -> Symbol:
    """P(χ² ≥ square), by the Wilson-Hilferty approximation."""
    spread = (2 / 9) / freedom
    z = ((square / freedom).at_least(_TINY).op("Pow", 1 / 3) - 1.0 + spread) / (spread * 2.0).sqrt()
    return (0.5 - z.single("Erf") * 0.5).at_least(0.0)


def _inconsistent(consistency: Symbol) -> Symbol:
    return (consistency < INCONSISTENT) & (consistency > NOT_TESTED)


def _sigmas2(offset: Symbol, covariance: Symbol) -> Symbol:
    """Squared Mahalanobis length of east and north, for a covariance ee, en, nn."""
    (east, north), (ee, en, nn) = offset.split(1, 1), covariance.split(1, 1, 1)
    return east.squared() / ee + (north - east * en / ee).squared() / (nn - en.squared() / ee).at_least(_TINY)


def _shortening(vector: Symbol, limit: Symbol) -> Symbol:
    """The factor that keeps a vector within a length."""
    return limit / vector.dot(vector).sqrt().at_least(limit)


def _lowest(cost: Symbol) -> Symbol:
    """Index of each item's candidate with the lowest cost, for `_pick`."""
    return cost.op("ArgMin", axis=1).reshape(-1, 1, 1)


def _pick(candidates: Symbol, index: Symbol) -> Symbol:
    return candidates.op("GatherND", index, batch_dims=1)


def _inverse(matrix: Symbol) -> Symbol:
    """Of positive definite 3 x 3 matrices, by eliminating the last unknown: cofactors would lose twice the digits."""
    upper, pivot = matrix.take([2], -1).split(2, 1)
    eliminate = matrix.of(np.eye(2, 3)) - upper / pivot * np.array([0.0, 0.0, 1.0])
    rest = eliminate @ matrix @ eliminate.transposed()
    adjugate = rest.reshape(0, 0, 4).take([3, 1, 2, 0], -1).reshape(0, 0, 2, 2) * np.array([[1.0, -1.0], [-1.0, 1.0]])
    inverse = adjugate * (2.0 / adjugate.dot(rest))
    return eliminate.transposed() @ inverse @ eliminate + matrix.of(np.diag([0.0, 0.0, 1.0])) / pivot
