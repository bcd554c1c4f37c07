"""Estimate clock wander, the deviation of each clock from its linear fit, and its uncertainty at any time.

Each clock's frequency is a random walk of its own strength q. The unknowns are each clock's phase and frequency at some
knots. Between two knots, the most probable phase is the cubic through them, so the fit is a smoothing spline whose
normal matrix is block-tridiagonal. Times are in seconds and phases in nanoseconds; q is in ns²/s³, which is ppb²/s.
See docs/methods.md, "Clocks".
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from scipy import linalg, sparse

from heimdall.inputs.calibration.lines import Lines
from heimdall.inputs.calibration.observations import Indices, Mask, Observations, Scatter
from heimdall.inputs.calibration.variances import Floats, Overrelaxation, Prior, allowance, own_variances, rescaled
from heimdall.wire.time import NANOSECONDS

MOST_WANDER_PPB: Final = 300.0
"""The largest plausible frequency change in one second. A larger one means that the clock has jumped.

The value corresponds to a crystal of 1 ppm/K whose temperature changes by 0.3 K in a second.
"""
_WANDER: Final = Prior(lower=1, higher=1)
"""Prior on the strength q of the random walk in a clock's frequency. It is a half-Cauchy distribution of √q.

With this prior, a clock is assumed to wander unless the data show that it does not.
"""
_BETWEEN_KNOTS: Final = 0.1
"""Tolerance that determines the minimum spacing h of the spline's knots.

If a clock's frequency is a random walk of strength q, interpolating between two knots leaves an error of variance
q·h³/192. The spacing is chosen so that q·h³ equals this fraction of the variance of a time of arrival. The
interpolation error is then negligible.
"""
_STIFFEST: Final = 1e-8
"""Lower bound on the clock wander between two spline knots, relative to the variance of a time of arrival.

The wander is measured as q·h³, where q is the strength of the random walk in the clock's frequency and h is the knot
spacing. With a smaller value, solving the normal equations would lose more than half of float64's digits.
"""
_ON_GNSS: Final = 1e-8
"""Random-walk strength of a GNSS-disciplined clock, as a fraction of the minimum for a free-running clock.

Such a clock does not wander, but a strength of exactly zero would make the prior's covariance singular.
"""
_RIDGE: Final = 1e-14
"""Fraction by which the normal matrix's diagonal is increased to keep it invertible.

Parameters that the data cannot determine then get a huge but finite variance.
"""
_MOST_KNOTS: Final = 30_000
"""Maximum number of knots in the spline that models clock wander.

This bounds time and memory, together with `_MOST_NUMBERS`, which limits each array to 40 MB.
"""
_MOST_NUMBERS: Final = 5_000_000
_CACHED_NUMBERS: Final = 1 << 17
"""Number of matrix elements that are processed at a time. They take 1 MiB, which fits into the CPU cache."""
_MOST_ROUNDS: Final = 30
_SETTLED: Final = 1.05
"""Convergence threshold: the fit stops when no variance changes by more than this factor (2.5 % in sigma)."""


class _Posterior(NamedTuple):
    """The posterior of M clock phases and M frequencies at each of K spline knots.

    Attributes:
        means: shape (K, 2M).
        covariances: shape (K, 2M, 2M).
        with_next: the cross-covariance of each knot with the next, shape (K - 1, 2M, 2M).
    """

    means: Floats
    covariances: Floats
    with_next: Floats

    def means_of(self, first: Indices) -> Floats:
        """Return the means in T intervals, of shape (T, 4, M): each clock's phase and frequency at both ends."""
        return np.concatenate([self.means[first], self.means[first + 1]], axis=1).reshape(len(first), 4, -1)

    def weighted_covariance(self, weights: Floats, first: Indices | slice, axes: str) -> Floats:
        """Return the sum of the covariances (M, M) between an interval's four parameters, with symmetric weights.

        Args:
            weights: shape (T, 4, 4).
            first: the T intervals.
            axes: "tmn" for one result per interval, or "mn" for their sum.
        """

        def total(part: Floats, blocks: Floats) -> Floats:
            count = blocks.shape[-1] // 2
            return np.asarray(np.einsum(f"tab,tambn->{axes}", part, blocks[first].reshape(-1, 2, count, 2, count)))

        across = total(weights[:, :2, 2:], self.with_next)
        at_knots = total(weights[:, :2, :2], self.covariances[:-1]) + total(weights[:, 2:, 2:], self.covariances[1:])
        return at_knots + across + across.mT


@dataclass(frozen=True, slots=True)
class Wander:
    """The fitted deviations of the clocks from their linear models.

    Attributes:
        strengths: each receiver's random-walk strength q, which is nearly 0 for a GNSS-disciplined clock.
        freedom: degrees of freedom from which each q was estimated.
        moving: indices of the receivers whose wander is estimated. The remaining receivers define the time scale.
        spacing_s: minimum spacing of the spline knots.
    """

    strengths: Floats
    freedom: Floats
    scatter: Scatter
    residuals_ns: Floats
    moving: Indices
    knots_s: Floats
    spacing_s: float
    posterior: _Posterior

    def at(self, times_s: Floats) -> tuple[Floats, Floats]:
        """Return each clock's wander and its variance at the given times, both of shape (times, receivers)."""
        chunks = np.array_split(times_s, 1 + len(times_s) * len(self.strengths) ** 2 // _CACHED_NUMBERS)
        phases_ns, variances_ns2 = zip(*(self._at(chunk) for chunk in chunks if len(chunk)), strict=True)
        return np.concatenate(phases_ns), np.concatenate(variances_ns2)

    def _at(self, times_s: Floats) -> tuple[Floats, Floats]:
        count, moving = len(self.strengths), self.moving
        first = _intervals(self.knots_s, times_s)
        basis = _basis(self.knots_s, first, times_s)
        phases_ns, spread = np.zeros((len(times_s), count)), np.zeros((len(times_s), count, count))
        phases_ns[:, moving] = np.einsum("ta,tam->tm", basis, self.posterior.means_of(first))
        products = basis[:, :, np.newaxis] * basis[:, np.newaxis]
        spread[:, moving[:, np.newaxis], moving] = self.posterior.weighted_covariance(products, first, "tmn")
        after_s, before_s = times_s - self.knots_s[first], self.knots_s[first + 1] - times_s
        # What a random walk adds to the cubic: tied at both ends between knots, and at one end outside them.
        nearest_s = np.minimum(after_s, before_s)
        unseen_s3 = np.where(nearest_s < 0, -nearest_s, after_s * before_s / (after_s + before_s)) ** 3 / 3
        np.einsum("trr->tr", spread)[:] += np.multiply.outer(unseen_s3, self.strengths)
        # Only the part that wander causes depends on the estimate of q; a line has two degrees of freedom.
        of_wander = self.freedom / (self.freedom + 2)
        return phases_ns, own_variances(spread) * (1 + of_wander * (allowance(self.freedom) - 1))


def fit_wander(seen: Observations, lines: Lines, free: Mask, expected_ppb: float) -> Wander:
    """Fit the wander of free-running clocks, which is their deviation from a constant drift.

    The strength of the wander and the variance of the measurements are re-estimated until both converge.
    """
    # Without GNSS, the clock that was heard most defines the time.
    anchor = np.bincount(seen.receiver).argmax() if free.all() else -1
    moving = np.flatnonzero(free & (np.arange(seen.receivers) != anchor))
    sent_s = (lines.times_ns - seen.flight_ns - lines.epoch_ns) / NANOSECONDS
    least_s = (_BETWEEN_KNOTS * seen.expected_ns**2 / expected_ppb**2) ** (1 / 3)
    knots_s, spacing_s = _knots(sent_s, least_s, min(_MOST_KNOTS, _MOST_NUMBERS // (2 * len(moving)) ** 2))
    design = _design(seen, lines, moving, knots_s, _intervals(knots_s, sent_s))
    off_line_ns, scatter = seen.sent_ns - lines.errors_ns, lines.scatter
    strengths = np.full(seen.receivers, expected_ppb**2)
    # Each round overwrites the posterior of the last, because these are by far the largest arrays.
    memory, steps = np.empty((2, len(knots_s), 2 * len(moving), 2 * len(moving))), Overrelaxation()
    for _ in range(_MOST_ROUNDS):
        least = _STIFFEST * scatter.variance_ns2.max() / spacing_s**3
        strengths = np.where(free, np.maximum(np.minimum(strengths, MOST_WANDER_PPB**2), least), _ON_GNSS * least)
        walk = _Walk(knots_s, strengths, moving)
        blocks = _split(seen.normal_matrix(design, scatter.weights), memory)
        gradient = design.T @ (scatter.weights * seen.centred(off_line_ns, scatter.weights))
        posterior = _solve(*walk.added_to(*blocks), gradient.reshape(len(knots_s), -1))
        residuals_ns = seen.centred(off_line_ns - design @ posterior.means.ravel(), scatter.weights)
        squares, freedom = walk.evidence(posterior)
        wander = Wander(strengths, freedom, scatter, residuals_ns, moving, knots_s, spacing_s, posterior)
        of_line = 2 * len(moving) / free.sum()
        scatter = seen.rescattered(scatter, residuals_ns, free * (freedom + of_line))
        better = rescaled(strengths[free], squares[free], freedom[free], expected_ppb**2, _WANDER)
        better = np.clip(better, least, max(least, MOST_WANDER_PPB**2))
        changes = np.concatenate([better / strengths[free], scatter.variance_ns2 / wander.scatter.variance_ns2])
        if np.abs(np.log(changes)).max() < np.log(_SETTLED):
            break
        strengths = strengths.copy()
        strengths[free] = steps.beyond(strengths[free], better)
    return wander


class _Walk:
    """The random-walk prior on clock frequency.

    Over h seconds, the process noise of (phase, frequency) has the covariance q·[[h³/3, h²/2], [h²/2, h]].
    """

    def __init__(self, knots_s: Floats, strengths: Floats, moving: Indices) -> None:
        steps_s = np.diff(knots_s)
        ones, zeros = np.ones_like(steps_s), np.zeros_like(steps_s)
        leaving = np.array([[-ones, -steps_s, ones, zeros], [zeros, -ones, zeros, ones]]).transpose(2, 0, 1)
        spread = np.array([[steps_s**3 / 3, steps_s**2 / 2], [steps_s**2 / 2, steps_s]]).transpose(2, 0, 1)
        # (K - 1, 4, 4): the cost of an interval for q = 1, in phase and frequency at its two knots.
        self._bending = leaving.swapaxes(1, 2) @ np.linalg.inv(spread) @ leaving
        # Common wander cannot be seen, so each clock's is counted from the weighted mean of all: (R, M).
        self._shares = 1 / strengths / np.sum(1 / strengths)
        self._own = (np.eye(len(strengths)) - self._shares)[:, moving] / np.sqrt(strengths)[:, np.newaxis]

    def added_to(self, diagonal: Floats, upper: Floats) -> tuple[Floats, Floats]:
        """Add the prior's precision to the blocks of a normal matrix in place, and return the blocks."""
        coupling, at_knots = self._own.T @ self._own, np.zeros((len(diagonal), 2, 2))
        at_knots[:-1] += self._bending[:, :2, :2]
        at_knots[1:] += self._bending[:, 2:, 2:]
        for blocks, bending in ((diagonal, at_knots), (upper, self._bending[:, :2, 2:])):
            quarters = blocks.reshape(-1, 2, len(coupling), 2, len(coupling))
            for row, column in np.ndindex(2, 2):
                quarters[:, row, :, column] += np.multiply.outer(bending[:, row, column], coupling)
        return diagonal, upper

    def evidence(self, posterior: _Posterior) -> tuple[Floats, Floats]:
        """Return the statistics needed to re-estimate the strength q of each clock's frequency random walk.

        These are the fitted wander's sum of squares, normalised by the current q, and its degrees of freedom.
        """
        own_means = posterior.means_of(np.arange(len(self._bending))) @ self._own.T
        squares = np.einsum("kar,kar->r", own_means, self._bending @ own_means)
        unknown = np.vecdot(self._own @ posterior.weighted_covariance(self._bending, slice(None), "mn"), self._own)
        return np.maximum(squares, 0), np.maximum(2 * len(self._bending) * (1 - self._shares) - unknown, 0)


def _knots(times_s: Floats, spacing_s: float, most: int) -> tuple[Floats, float]:
    """Place spline knots by rounding the times to a regular grid. Return the knots and the grid spacing.

    The spacing is doubled until there are at most `most` knots. There are always at least two.
    """
    first_s = times_s.min()
    while len(steps := np.union1d(np.round((times_s - first_s) / spacing_s), [1])) > max(most, 2):
        spacing_s *= 2
    return first_s + steps * spacing_s, spacing_s


def _intervals(knots_s: Floats, times_s: Floats) -> Indices:
    """Return the index of the spline interval that contains each time.

    A time beyond either end of the spline gets the nearest interval.
    """
    return np.clip(np.searchsorted(knots_s, times_s, side="right") - 1, 0, len(knots_s) - 2)


def _basis(knots_s: Floats, first: Indices, times_s: Floats) -> Floats:
    """Evaluate the four cubic Hermite basis functions at T times, giving shape (T, 4).

    They weight the clock's phase and frequency at both ends of a spline interval. Beyond the ends, they are
    extrapolated linearly.
    """
    step_s = knots_s[first + 1] - knots_s[first]
    place = (times_s - knots_s[first]) / step_s
    part = np.clip(place, 0, 1)
    rise = part**2 * (3 - 2 * part)
    early, late = part * (1 - part) ** 2 + np.minimum(place, 0), part**2 * (part - 1) + np.maximum(place - 1, 0)
    return np.stack([1 - rise, early * step_s, rise, late * step_s], axis=1)


def _design(seen: Observations, lines: Lines, moving: Indices, knots_s: Floats, first: Indices) -> sparse.csr_array:
    """Build the design matrix that maps the spline parameters to the clock wander at each observation.

    The spline is evaluated at the receiver's own timestamp, corrected for offset and drift. True time is not used,
    because it is unknown when the calibration is later applied to a job.
    """
    own_s = (seen.time_ns + seen.sent_ns + seen.flight_ns - lines.errors_ns - lines.epoch_ns) / NANOSECONDS
    rows = np.flatnonzero(np.isin(seen.receiver, moving))
    columns = (2 * first[rows, np.newaxis] + np.arange(4)) * len(moving)
    columns += np.searchsorted(moving, seen.receiver[rows])[:, np.newaxis]
    values = _basis(knots_s, first[rows], own_s[rows])
    shape = len(own_s), 2 * len(moving) * len(knots_s)
    return sparse.csr_array((values.ravel(), (np.repeat(rows, 4), columns.ravel())), shape)


def _split(normal: sparse.csr_array, blocks: Floats) -> tuple[Floats, Floats]:
    """Split a block-tridiagonal matrix into its diagonal and superdiagonal blocks, using the memory of `blocks`."""
    _, knots, size, _ = blocks.shape
    blocks.fill(0.0)
    step = size * max(1, _CACHED_NUMBERS // size**2)
    for first in range(0, knots * size, step):
        entries = normal[first : first + step].tocoo()
        row, (other, column) = entries.row + first, np.divmod(entries.col, size)
        ahead = other - row // size
        kept = ahead >= 0
        blocks.reshape(2, -1, size)[ahead[kept], row[kept], column[kept]] = entries.data[kept]
    return blocks[0], blocks[1, :-1]


def _solve(diagonal: Floats, upper: Floats, gradient: Floats) -> _Posterior:
    """Solve a block-tridiagonal system by elimination, and overwrite its blocks with those of its inverse."""
    means = gradient.copy()
    np.einsum("kii->ki", diagonal)[:] *= 1 + _RIDGE
    # Forwards, `diagonal` becomes each knot's covariance given the next, and `upper` the gain from that one.
    for knot in range(len(diagonal)):
        diagonal[knot] = _inverse(diagonal[knot])
        if knot < len(upper):
            gain = diagonal[knot] @ upper[knot]
            diagonal[knot + 1] -= upper[knot].T @ gain
            means[knot + 1] -= gain.T @ means[knot]
            upper[knot] = gain
        means[knot] = diagonal[knot] @ means[knot]
    for knot in reversed(range(len(upper))):
        means[knot] -= upper[knot] @ means[knot + 1]
        with_next = -upper[knot] @ diagonal[knot + 1]
        diagonal[knot] -= with_next @ upper[knot].T
        upper[knot] = with_next
    return _Posterior(means, diagonal, upper)


def _inverse(matrix: Floats) -> Floats:
    """Invert a symmetric matrix. Cholesky's method is twice as fast, but fails if rounding has made it indefinite."""
    factor, has_failed = linalg.lapack.dpotrf(matrix.T)
    if has_failed:
        return np.asarray(np.linalg.inv(matrix), np.float64)
    triangle = linalg.lapack.dpotri(factor, overwrite_c=True)[0]
    inverse: Floats = triangle + triangle.T
    np.fill_diagonal(inverse, triangle.diagonal())
    return inverse
