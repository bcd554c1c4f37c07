"""Compute the non-elliptical confidence regions of a fix, as contours of the solver's cost function.

The cost is a weighted sum of squared residuals, and an error ellipse is a contour of its linearised form. A result does
not include the weight that the solver gave each receiver. The weights are therefore estimated, by adjusting them until
they reproduce the result's covariance. The regions then differ from the ellipses only because of the nonlinear
geometry.
"""

import math
from collections import defaultdict
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.geo.ellipse import chi_square_scale
from heimdall.geo.paths import MEAN_RADIUS_M, SPEED_OF_LIGHT_M_S, earth_centred_m, travel_time_s
from heimdall.model.propagation import MAX_PRIOR_M, PRIOR_RADII, WITHIN_DEGREES
from heimdall.output.event_data import ellipse_at, ellipse_ring, moved
from heimdall.output.page.svg_map import crossings
from heimdall.output.places import Array
from heimdall.wire.result import Fix

LEVELS: Final = (0.95, 0.68)
_FEWEST: Final = 3
_VISIBLE: Final = 0.3
"""Relative deviation from the error ellipse above which the exact confidence region is drawn."""
_ROUNDS: Final = 30
"""Number of iterations for recovering the solver's per-receiver weights from a fix's covariance.

Each iteration roughly halves the remaining error.
"""
_MATCH: Final = 0.2
"""Largest relative mismatch between the axes of a fix's reported error ellipse and a recomputed one.

To draw confidence regions, this module reconstructs the solver's cost function, and checks it by recomputing the
ellipse. A larger mismatch means that the reported ellipse was widened by an effect that the cost function does not
model.
"""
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
    arrivals = [
        arrival for arrival in fix.arrivals if arrival.id in used and arrival.heard and arrival.residual_ns is not None
    ]
    if len(arrivals) < _FEWEST or fix.path is None or not fix.ellipse.semi_minor_m:
        return []
    sites = np.array(
        [(at.latitude, at.longitude, at.altitude_m or 0) for at in (arrival.geolocation for arrival in arrivals)]
    )
    residuals_m = 1e-9 * SPEED_OF_LIGHT_M_S * np.array([arrival.residual_ns for arrival in arrivals])
    try:
        with np.errstate(all="raise", under="ignore"):
            cost = _Cost(fix, sites, residuals_m)
    except (np.linalg.LinAlgError, FloatingPointError):  # Receivers at one place, or an ellipse of no size.
        return []
    outline = np.array(ellipse_ring(fix.position, ellipse_at(fix.ellipse, LEVELS[0])))
    reached = np.sqrt(np.abs(np.square(cost.residuals(*outline.T)).sum(axis=-1) - cost.least) / _rise(LEVELS[0]))
    if not cost.matches or (fix.second_position is None and np.abs(reached - 1).max() < _VISIBLE):
        return []
    regions = [Region(level, _outlines(cost, math.sqrt(cost.least + _rise(level)))) for level in LEVELS]
    return regions if all(region.rings for region in regions) else []


def _rise(confidence: float) -> float:
    """Return the quantile of χ² with two degrees of freedom for a confidence level."""
    return float(chi_square_scale(confidence)) ** 2


class _Cost:
    """The solver's cost as a sum of squares, with the time of transmission and the height eliminated.

    Attributes:
        least: the cost at the fix, which is its minimum.
        matches: whether the fitted weights reproduce the fix's covariance.
    """

    def __init__(self, fix: Fix, sites: Array, residuals_m: Array) -> None:
        assert fix.path is not None
        self._path, self._sites, at = fix.path, sites, (fix.position.latitude, fix.position.longitude)
        points = earth_centred_m(sites[:, 0], sites[:, 1])
        x, y, z = points.mean(axis=0)
        self.middle = math.degrees(math.atan2(z, math.hypot(x, y))), math.degrees(math.atan2(y, x))
        self._centre = points.mean(axis=0)
        self.radius_m = float(np.linalg.norm(points - self._centre, axis=-1).max())
        self.reach_m = min(PRIOR_RADII * self.radius_m, MAX_PRIOR_M)
        self._step_m = 1e-4 * self.radius_m
        self._within = fix.within

        lengths_m, upwards = self._lengths_m(*at)
        self._measured_m = lengths_m + residuals_m
        beside = moved(at, np.full(2, self._step_m), np.array([np.pi / 2, 0]))
        slopes = np.vstack([(self._lengths_m(*beside)[0] - lengths_m) / self._step_m, upwards]).T
        self._fit_weights(slopes, np.array(fix.covariance_m2), self.reach_m**-2 + self._circle(*at)[1].item())

        # Other weights than the solver's would move the least cost away from the fix. This shift keeps it there.
        self._shift = np.zeros(1)
        here = self.residuals(*at)
        directions = np.linalg.qr((self.residuals(*beside) - here).T)[0]
        self._shift = directions @ (directions.T @ here)
        self.least = float(np.square(here - self._shift).sum())

    def residuals(self, latitudes: Array | float, longitudes: Array | float) -> Array:
        """Return the weighted residuals at the given positions, whose squares sum to the cost.

        The last axis holds the terms for the receivers, the height and the position priors.
        """
        lengths_m, upwards = self._lengths_m(latitudes, longitudes)
        share, root = self._weights / self._weights.sum(), np.sqrt(self._weights)
        misfit, slope = (
            root * (values - (values @ share)[..., None]) for values in (self._measured_m - lengths_m, upwards)
        )
        higher_m = (misfit * slope).sum(-1, keepdims=True) / (np.square(slope).sum(-1, keepdims=True) + self._of_height)
        outwards = (earth_centred_m(latitudes, longitudes) - self._centre) / self.reach_m
        of_circle, _ = self._circle(latitudes, longitudes)
        parts = [misfit - slope * higher_m, higher_m * math.sqrt(self._of_height), outwards, of_circle]
        return np.asarray(np.concatenate(parts, axis=-1) - self._shift)

    def _circle(self, latitudes: Array | float, longitudes: Array | float) -> tuple[Array, Array]:
        """Return the residual vector of the search-circle prior (`within`), and that prior's inverse variance."""
        points = earth_centred_m(latitudes, longitudes)
        if self._within is None or (centre := self._within.centre) is None:
            return points[..., :0], np.zeros(1)
        away_m = points - earth_centred_m(centre.latitude, centre.longitude)
        away_m2 = np.square(away_m).sum(axis=-1, keepdims=True) + self._step_m**2
        strength, width_m2 = WITHIN_DEGREES + 2, WITHIN_DEGREES * self._within.radius_m**2
        return away_m * np.sqrt(strength * np.log1p(away_m2 / width_m2) / away_m2), strength / (width_m2 + away_m2)

    def _lengths_m(self, latitudes: Array | float, longitudes: Array | float) -> tuple[Array, Array]:
        """Return the path lengths to the receivers in metres, and their derivatives with respect to height."""
        heights_m = (self._path.height_m or 0.0) + np.array([[0.0], [self._step_m]])
        place = np.asarray(latitudes)[..., None, None], np.asarray(longitudes)[..., None, None], heights_m
        propagation = self._path.propagation
        if propagation in ("sky", "line_of_sight"):
            both = travel_time_s(place, tuple(self._sites.T), "sky" if propagation == "sky" else "line_of_sight")
        else:  # Along the ground, a receiver that states no altitude is as high as the transmitter.
            altitudes_m = np.where(self._sites[:, 2], self._sites[:, 2], heights_m[0])
            both = travel_time_s(place, (self._sites[:, 0], self._sites[:, 1], altitudes_m))
        low, high = np.moveaxis(SPEED_OF_LIGHT_M_S * both, -2, 0)
        return low, (high - low) / self._step_m

    def _fit_weights(self, slopes: Array, covariance_m2: Array, of_place: float) -> None:
        """Iteratively adjust the receivers' weights until they reproduce the fix's reported covariance."""
        stated, height_m2 = np.linalg.inv(covariance_m2), max(self._path.height_sigma_m or 0.0, self._step_m) ** 2
        self._weights, self._of_height = np.full(len(slopes), np.trace(stated)), 1 / height_m2
        for _ in range(_ROUNDS):
            rows = slopes - self._weights @ slopes / self._weights.sum()
            priors = np.diag([of_place, of_place, self._of_height])
            covariance = np.linalg.inv(rows.T * self._weights @ rows + priors)
            pulls, present = rows @ covariance[:, :2], np.linalg.inv(covariance[:2, :2])
            self._weights *= (pulls @ stated * pulls).sum(axis=-1) / (pulls @ present * pulls).sum(axis=-1)
            self._of_height = max(self._of_height + 1 / height_m2 - 1 / covariance[2, 2], self._of_height / 2)
        axes = np.sqrt(np.linalg.eigvals(stated @ covariance[:2, :2]).real)
        self.matches = bool(np.abs(axes - 1).max() < _MATCH)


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
