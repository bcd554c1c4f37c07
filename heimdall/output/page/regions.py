"""Compute the non-elliptical confidence regions of a fix, as contours of the solver's cost function.

An error ellipse is a contour of the cost's linearised form. The regions differ from it only by the nonlinear geometry.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.features.propagation import MAX_PRIOR_M, PRIOR_RADII, REFLECTION_M, WITHIN_DEGREES
from heimdall.numerics.geo.ellipse import chi_square_scale
from heimdall.numerics.geo.paths import MEAN_RADIUS_M, METRES_PER_NS
from heimdall.numerics.geo.range_fit import Ranges
from heimdall.numerics.geo.sites import coordinates_of
from heimdall.numerics.geo.wgs84 import destination, wgs84_to_enu
from heimdall.output.event_data import ellipse_at, ellipse_ring, moved
from heimdall.output.page.svg_map import crossings
from heimdall.output.places import Array
from heimdall.wire.result import Fix, MeasuredArrival

LEVELS: Final = (0.95, 0.68)
_FEWEST: Final = 3
_VISIBLE: Final = 0.3
"""Relative deviation from the error ellipse above which the exact confidence region is drawn."""
_ROUNDS: Final = 4
"""Iterations of scaling the sigmas to the fix's covariance. One is exact, unless the priors matter."""
_MATCH: Final = 0.2
"""Largest relative mismatch between the axes of a fix's reported error ellipse and a recomputed one.

To draw confidence regions, this module reconstructs the solver's cost function, and checks it by recomputing the
ellipse. A larger mismatch means that the reported ellipse was widened by an effect that the cost function does not
model.
"""
_STEP: Final = 1e-4
"""Step for numerical derivatives, in radii of the network."""
_FIRST_CELLS: Final = (24, 48)
"""Initial numbers of radial and angular cells in the polar grid around the receivers."""
_SMOOTH_SIGMAS: Final = 0.3
"""Largest change in the residuals across a grid cell, in sigmas, at which grid refinement stops."""
_MOST_CELLS, _MOST_HALVINGS = 4000, 48
"""Limits on grid refinement, which bound the time spent on a long, thin region."""
_CURVATURE: Final = 1.5
"""Safety factor for estimating how much the timing residuals vary inside a grid cell.

The residuals are evaluated only at the cell's corners, and the variation found there is multiplied by this factor.
"""
_CORNERS: Final = np.array([[0, 0], [0, 1], [1, 1], [1, 0]])


class Region(NamedTuple):
    """A confidence region, as closed rings of (latitude, longitude) points. A ring inside another is a hole."""

    confidence: float
    rings: list[Array]


def regions_of(fix: Fix) -> list[Region]:
    """Return a fix's 95 % and 68 % confidence regions.

    The list is empty if the ellipses approximate them well, or if the fix did not come from the TDOA solver.
    """
    used = {receiver.id for receiver in fix.receivers_used}
    arrivals = [arrival for arrival in fix.arrivals if arrival.id in used and arrival.heard and arrival.sigma_ns]
    if len(arrivals) < _FEWEST or fix.path is None or not fix.ellipse.semi_minor_m:
        return []
    if any(arrival.residual_ns is None for arrival in arrivals):
        return []
    own = fix.candidates[0] if fix.candidates else fix
    try:
        with np.errstate(all="raise", under="ignore"):
            cost = _Cost(fix, arrivals, np.array(own.covariance_m2))
    except np.linalg.LinAlgError, FloatingPointError:  # Receivers at one place, or an ellipse of no size.
        return []
    outline = np.array(ellipse_ring(fix.position, ellipse_at(own.ellipse, LEVELS[0])))
    reached = np.sqrt(np.abs(np.square(cost.residuals(*outline.T)).sum(axis=-1) - cost.least) / _rise(LEVELS[0]))
    if not cost.matches or (fix.second_position is None and np.abs(reached - 1).max() < _VISIBLE):
        return []
    regions = [Region(level, _outlines(cost, math.sqrt(cost.least + _rise(level)))) for level in LEVELS]
    return regions if all(region.rings for region in regions) else []


def _rise(confidence: float) -> float:
    """Return the quantile of χ² with two degrees of freedom for a confidence level."""
    return float(chi_square_scale(confidence)) ** 2


class _Cost:
    """The cost of `Ranges` as a sum of squares over latitude and longitude, with the solver's priors on the position.

    Attributes:
        least: the cost at the fix, which is its minimum.
        matches: whether it reproduces the fix's own covariance.
    """

    def __init__(self, fix: Fix, arrivals: Sequence[MeasuredArrival], covariance_m2: Array) -> None:
        assert fix.path is not None
        self._at, self._height_sigma_m = (fix.position.latitude, fix.position.longitude), fix.path.height_sigma_m or 0.0
        latitudes, longitudes, altitudes_m = coordinates_of(arrival.geolocation for arrival in arrivals)
        if fix.path.propagation == "sky":  # It seems to come from the transmitter's mirror image.
            rises_m = np.full(len(arrivals), 2 * (fix.path.height_m or REFLECTION_M))
        else:  # Along the ground, a receiver that states no altitude is as high as the transmitter.
            counts = (altitudes_m != 0) | (fix.path.propagation == "line_of_sight")
            rises_m = ((fix.path.height_m or 0.0) - altitudes_m) * counts
        measured_m = METRES_PER_NS * np.array([(arrival.residual_ns, arrival.sigma_ns) for arrival in arrivals]).T
        self._ranges = Ranges(self._offsets_m(latitudes, longitudes), rises_m, *measured_m)
        self._centre_m, self.radius_m = self._ranges.centre_m, self._ranges.radius_m
        self.middle = destination(*self._at, *self._centre_m)
        self.reach_m = min(PRIOR_RADII * self.radius_m, MAX_PRIOR_M)
        self._step_m, self._within = _STEP * self.radius_m, fix.within

        # The solver widens its covariance by the misfit, and a table by the sigma that it has measured.
        for _ in range(_ROUNDS):
            ratio = np.linalg.det(covariance_m2 @ (slopes := self._slopes()) @ slopes.T) ** (1 / 4)
            self._ranges = self._ranges._replace(sigmas_m=ratio * self._ranges.sigmas_m)
        slopes, here = self._slopes(), self._terms(np.zeros(2))
        axes = np.sqrt(np.abs(np.linalg.eigvals(covariance_m2 @ slopes @ slopes.T)))
        self.matches = bool(np.abs(axes - 1).max() < _MATCH)
        # The solver's robust weights would move the least cost away from the fix. This shift keeps it there.
        directions = np.linalg.qr(slopes.T)[0]
        self._shift = directions @ (directions.T @ here)
        self.least = float(np.square(here - self._shift).sum())

    def residuals(self, latitudes: Array, longitudes: Array) -> Array:
        """Return the weighted residuals at the given positions, whose squares sum to the cost."""
        return np.asarray(self._terms(self._offsets_m(latitudes, longitudes)) - self._shift)

    def _terms(self, positions_m: Array) -> Array:
        """The last axis holds the terms for the receivers, the height and the priors on the position."""
        terms = [self._ranges.weighted_residuals(positions_m, self._height_sigma_m)]
        terms.append((positions_m - self._centre_m) / self.reach_m)
        if self._within is not None and (centre := self._within.centre) is not None:
            away_m = positions_m - self._offsets_m(np.array(centre.latitude), np.array(centre.longitude))
            away_m2 = np.square(away_m).sum(axis=-1, keepdims=True) + self._step_m**2
            rise = (WITHIN_DEGREES + 2) * np.log1p(away_m2 / (WITHIN_DEGREES * self._within.radius_m**2))
            terms.append(away_m * np.sqrt(rise / away_m2))
        return np.concatenate(terms, axis=-1)

    def _slopes(self) -> Array:
        """Return the derivatives of the terms at the fix, towards east and north."""
        return np.asarray(self._terms(self._step_m * np.eye(2)) - self._terms(np.zeros(2))) / self._step_m

    def _offsets_m(self, latitudes: Array, longitudes: Array) -> Array:
        return np.stack(wgs84_to_enu(*self._at, latitudes, longitudes), axis=-1)


def _outlines(cost: _Cost, limit: float) -> list[Array]:
    """Trace the contours on which the norm of the residuals equals `limit`, refining the grid only near them.

    The grid is polar, centred on the receivers. Its cells get longer with distance, because distant regions are
    elongated radially.
    """
    farthest = math.asinh(min(2 * limit * cost.reach_m, 3 * MEAN_RADIUS_M) / cost.radius_m)
    counts, cells = np.array(_FIRST_CELLS), np.indices(_FIRST_CELLS).reshape(2, -1).T

    def places(points: Array) -> tuple[Array, Array]:
        outwards, around = (points / counts).T
        return moved(cost.middle, cost.radius_m * np.sinh(farthest * outwards), 2 * np.pi * around)

    for halvings in range(_MOST_HALVINGS + 1):
        corners = cells[:, None] + _CORNERS
        numbers = corners[..., 0] * counts[1] + corners[..., 1] % counts[1]
        unique, where = np.unique(numbers, return_inverse=True)
        residuals = cost.residuals(*places(np.stack(np.divmod(unique, counts[1]), -1)))[where.reshape(-1, 4)]
        mean = residuals.mean(axis=1)
        stray = np.linalg.norm(residuals - mean[:, None], axis=-1).max(axis=1)
        near = np.abs(np.linalg.norm(mean, axis=-1) - limit) <= _CURVATURE * stray
        if not near.any():
            return []
        changes = np.linalg.norm(residuals[near][:, [3, 1]] - residuals[near][:, :1], axis=-1).mean(axis=0)
        if changes.max() < _SMOOTH_SIGMAS or near.sum() > _MOST_CELLS or halvings == _MOST_HALVINGS:
            break
        halved = np.eye(2, dtype=int)[changes.argmax()]
        counts, cells = counts * (1 + halved), cells[near] * (1 + halved)
        cells = np.concatenate([cells, cells + halved])
    rings = _rings(corners, numbers, np.linalg.norm(residuals, axis=-1) - limit)
    return [np.stack(places(ring), axis=-1) for ring in rings]


def _rings(corners: NDArray[np.intp], numbers: NDArray[np.intp], values: Array) -> list[Array]:
    """Join the zero crossings on the edges of grid cells into closed rings. `values` has four corners per cell."""
    crossed, at = crossings(corners @ np.array([1, 1j]), values)
    edges = list(map(frozenset, np.stack([numbers, np.roll(numbers, -1, axis=1)], axis=-1)[crossed].tolist()))
    points = dict(zip(edges, np.stack([at.real, at.imag], axis=-1), strict=True))
    joined: defaultdict[frozenset[int], list[frozenset[int]]] = defaultdict(list)
    for index, edge in enumerate(edges):
        joined[edge].append(edges[index ^ 1])
    rings = []
    for start in sorted(joined, key=lambda edge: len(joined[edge])):  # One that leaves the grid begins at an end.
        ring, edge = [], start
        while edge in points:
            ring.append(points.pop(edge))
            edge = next((neighbour for neighbour in joined[edge] if neighbour in points), edge)
        if len(ring) >= _FEWEST:
            rings.append(np.array([*ring, ring[0]]))
    return rings
