"""Distances on the WGS84 ellipsoid for receivers anywhere, in single precision.

Up to 2,000 km they are within 3 m of the geodesic, because differences of latitude are taken before anything is
rounded. Lambert's formula for long lines, with the reduced latitudes β and the central angle s by haversines, gives
a·(s - f/2·(X + Y)). Coordinates are radians of latitude and longitude from the receivers' centroid. The transmitter is
taken to be as high as the lowest receiver.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.simulation.network import Array
from heimdall.solver.graph import Graph
from heimdall.solver.ranges import LONGEST_STEP_CELLS, Pair

A_KM: Final = 6378.137
FLATTENING: Final = 1 / 298.257223563
ECCENTRICITY2: Final = FLATTENING * (2 - FLATTENING)
THIRD: Final = FLATTENING / (2 - FLATTENING)
PRIOR: Final = 10.0
"""Standard deviation of transmitters about the centroid. This and the grid are in units of the network's radius, the
distance from the centroid to the farthest receiver."""
NEAR: Final = 1.5
NEAR_CELLS: Final = 8
GROWTH: Final = 1.5
FAR_CELLS: Final = 5
LONGEST_STEP_SHARE: Final = 0.25
"""Of the distance from the centroid; far away, a step may be longer than near the receivers."""
_TINY: Final = 1e-12
_ABOVE_ALL_KM: Final = 100.0


def _grid() -> tuple[Array, Array]:
    """East and north of each cell (1, cells, 1): equal cells near the receivers, larger ones farther away."""
    near, far = NEAR * np.arange(NEAR_CELLS) / NEAR_CELLS, NEAR * GROWTH ** np.arange(FAR_CELLS + 1)
    edges = np.concatenate([near, far])
    middles = (edges[1:] + edges[:-1]) / 2
    east, north = np.meshgrid(*[np.concatenate([-middles[::-1], middles])] * 2)
    return east.reshape(1, -1, 1), north.reshape(1, -1, 1)


class Earth:
    """Distances to receivers whose positions are inputs.

    Args:
        graph: to add nodes to.
        latitude: degrees, (B, R).
        deltas: degrees of latitude and longitude from the centroid, (B, R).
        altitude: km, (B, R); 0 = unknown.
        heard: 1 if a receiver hears the signal, else 0, (B, R).
    """

    def __init__(self, graph: Graph, latitude: str, deltas: Pair, altitude: str, heard: str) -> None:
        self._graph = graph
        radian = float(np.pi / 180)
        self._sites = tuple(graph.scaled(delta, radian) for delta in deltas)
        count = graph.at_least(graph.total(heard), 1.0)
        # Each receiver's row gives the same centroid, but unused rows are empty.
        origin = graph("Mul", graph("Sub", latitude, deltas[0]), heard)
        self._origin = graph.scaled(graph("Div", graph.total(origin), count), radian)
        self._cosine = graph("Cos", self._origin)
        self._height2 = self._square(self._heights_km(altitude, heard))
        self._radius = self._radius_km(heard)
        self.prior = graph("Reciprocal", self._square(graph.scaled(self._radius, PRIOR)))

    def start(self, arrival: str, heard: str, variance: str) -> Pair:
        """Search a grid around the receivers. Distances on a plane are accurate enough for a start."""
        graph = self._graph
        east, north = _grid()
        radius = self._row(self._radius)
        offsets = [
            self._square(graph("Sub", graph("Mul", graph.constant(axis), radius), self._row(site)))
            for axis, site in zip((east, north), self._plane_km(), strict=True)
        ]
        distance = graph("Sqrt", graph.at_least(graph("Sum", *offsets, self._row(self._height2)), _TINY))
        # Half a near cell serves for far ones too: differences of distance change slowly there.
        widened = graph("Add", variance, self._square(graph.scaled(self._radius, NEAR / NEAR_CELLS / 2)))
        weight = self._row(graph("Div", heard, widened))
        residual = graph("Sub", self._row(arrival), distance)
        sums = graph.at_least(graph.total(weight), _TINY)
        mean = graph("Div", graph.total(graph("Mul", weight, residual)), sums)
        square = graph.total(graph("Mul", weight, self._square(graph("Sub", residual, mean))))
        unlikely = graph("Add", square, graph.constant((east**2 + north**2) / PRIOR**2))
        best = graph("ArgMin", unlikely, axis=1, keepdims=0)
        east_km, north_km = (
            graph("Mul", graph("Gather", graph.constant(axis.ravel()), best), self._radius) for axis in (east, north)
        )
        nowhere = graph.scaled(self._radius, 0.0)
        return self.moved((nowhere, nowhere), east_km, north_km)

    def at(self, position: Pair) -> tuple[str, str, str]:
        """Slant distance to each receiver, and its derivatives towards east and north."""
        graph = self._graph
        latitude = graph("Add", self._origin, position[0])
        north, east = (graph("Sub", site, own) for site, own in zip(self._sites, position, strict=True))
        other = graph("Add", self._origin, self._sites[0])
        reduced, reduced_other = self._reduced(latitude), self._reduced(other)
        # β₂ - β₁ = Δφ - n·(sin 2φ₂ - sin 2φ₁), where the bracket equals 2·cos(φ₁ + φ₂)·sin Δφ.
        bracket = graph("Mul", graph("Cos", graph("Add", latitude, other)), graph("Sin", north))
        step = graph("Sub", north, graph.scaled(bracket, 2 * THIRD))
        cosines = graph("Mul", graph("Cos", reduced), graph("Cos", reduced_other))
        across = self._square(graph("Sin", graph.scaled(east, 0.5)))
        half = graph("Add", self._square(graph("Sin", graph.scaled(step, 0.5))), graph("Mul", cosines, across))
        ground = self._lambert(graph.at_least(half, _TINY), graph("Add", reduced, reduced_other), step)
        distance = graph("Sqrt", graph("Add", self._square(ground), self._height2))
        level = graph("Div", ground, distance)
        along, up = self._slopes(reduced, reduced_other, step, east, across)
        return distance, graph("Mul", along, level), graph("Mul", up, level)

    def longest_step(self, position: Pair) -> str:
        """Two cells, or a share of the distance from the centroid."""
        graph = self._graph
        east, north = self.to_centre(position)
        away = graph("Sqrt", graph("Add", self._square(east), self._square(north)))
        cells = graph.scaled(self._radius, LONGEST_STEP_CELLS * NEAR / NEAR_CELLS)
        return graph("Max", cells, graph.scaled(away, LONGEST_STEP_SHARE))

    def moved(self, position: Pair, east_km: str, north_km: str) -> Pair:
        """Move on a sphere. Its radius affects how fast the steps converge, but not the result."""
        graph = self._graph
        east = graph("Div", graph.scaled(east_km, 1 / A_KM), self._cosine)
        north = graph("Add", position[0], graph.scaled(north_km, 1 / A_KM))
        south_pole, north_pole = (graph.scaled(self._origin, -1.0, pole) for pole in (-np.pi / 2, np.pi / 2))
        return graph("Min", graph("Max", north, south_pole), north_pole), graph("Add", position[1], east)

    def to_centre(self, position: Pair) -> Pair:
        """Kilometres from a position to the receivers' centroid."""
        graph = self._graph
        return graph("Mul", graph.scaled(position[1], -A_KM), self._cosine), graph.scaled(position[0], -A_KM)

    def write_position(self, output: str, position: Pair) -> None:
        """Write longitude and latitude, degrees from the centroid."""
        degree = float(180 / np.pi)
        north, east = (self._graph.scaled(axis, degree) for axis in position)
        self._graph("Concat", east, north, into=output, axis=1)

    def write_cholesky(self, output: str, position: Pair, factor: Sequence[str]) -> None:
        """Write the factor in degrees, converted by the ellipsoid's radii of curvature at the fix."""
        graph = self._graph
        latitude = graph("Add", self._origin, position[0])
        rest = graph.scaled(self._square(graph("Sin", latitude)), -ECCENTRICITY2, 1.0)
        radian = float(np.pi / 180)
        normal_km = graph("Div", graph.constant(A_KM * radian), graph("Sqrt", rest))
        east_km = graph("Mul", normal_km, graph.at_least(graph("Cos", latitude), 1e-6))
        north_km = graph("Div", graph.scaled(normal_km, 1 - ECCENTRICITY2), rest)
        scales = (east_km, north_km, north_km)
        scaled = (graph("Div", one, scale) for one, scale in zip(factor, scales, strict=True))
        graph("Concat", *scaled, into=output, axis=1)

    def _lambert(self, half: str, double_mean: str, step: str) -> str:
        """Distance by Lambert's formula, km, from sin²(s/2), β₁ + β₂ and β₂ - β₁."""
        graph = self._graph
        sigma = graph.scaled(graph("Asin", graph("Sqrt", graph("Min", half, graph.constant(1.0)))), 2.0)
        sine = graph("Sin", sigma)
        mean, quarter = graph.scaled(double_mean, 0.5), graph.scaled(step, 0.5)
        other_half = graph.at_least(graph.scaled(half, -1.0, 1.0), _TINY)
        x = graph(
            "Div",
            graph("Mul", self._square(graph("Sin", mean)), self._square(graph("Cos", quarter))),
            other_half,
        )
        y = graph("Div", graph("Mul", self._square(graph("Cos", mean)), self._square(graph("Sin", quarter))), half)
        terms = graph("Add", graph("Mul", graph("Sub", sigma, sine), x), graph("Mul", graph("Add", sigma, sine), y))
        return graph.scaled(graph("Sub", sigma, graph.scaled(terms, FLATTENING / 2)), A_KM)

    def _slopes(self, reduced: str, other: str, step: str, east: str, across: str) -> Pair:
        """Derivatives of the distance towards east and north at the fix, on the sphere of reduced latitudes."""
        graph = self._graph
        along = graph("Mul", graph("Sin", east), graph("Cos", other))
        bend = graph("Mul", graph("Mul", graph("Sin", reduced), graph("Cos", other)), across)
        up = graph("Add", graph("Sin", step), graph.scaled(bend, 2.0))
        length = graph("Sqrt", graph.at_least(graph("Add", self._square(along), self._square(up)), _TINY**2))
        return graph("Neg", graph("Div", along, length)), graph("Neg", graph("Div", up, length))

    def _reduced(self, latitude: str) -> str:
        """Reduced latitude β ≈ φ - n·sin 2φ, with n the third flattening; accurate to 1e-6 rad."""
        graph = self._graph
        return graph("Sub", latitude, graph.scaled(graph("Sin", graph.scaled(latitude, 2.0)), THIRD))

    def _plane_km(self) -> tuple[str, str]:
        """East and north of the receivers from the centroid, km."""
        graph = self._graph
        return graph("Mul", graph.scaled(self._sites[1], A_KM), self._cosine), graph.scaled(self._sites[0], A_KM)

    def _radius_km(self, heard: str) -> str:
        """Distance from the centroid to the farthest receiver that hears the signal, at least 1 km (B, 1)."""
        graph = self._graph
        east, north = self._plane_km()
        square = graph("Mul", graph("Add", self._square(east), self._square(north)), heard)
        return graph("Sqrt", graph.at_least(graph("ReduceMax", square, axes=[1], keepdims=1), 1.0))

    def _heights_km(self, altitude: str, heard: str) -> str:
        """Height of each receiver above the lowest that hears the signal (B, R); 0 if its altitude is unknown."""
        graph = self._graph
        known = graph("Mul", heard, graph("Sign", graph("Abs", altitude)))
        others = graph.scaled(known, -_ABOVE_ALL_KM, _ABOVE_ALL_KM)
        lowest = graph("ReduceMin", graph("Add", altitude, others), axes=[1], keepdims=1)
        return graph("Mul", graph("Sub", altitude, lowest), known)

    def _row(self, values: str) -> str:
        """Reshape (B, R) to (B, 1, R)."""
        return self._graph("Unsqueeze", values, self._graph.constant([1], np.int64))

    def _square(self, values: str) -> str:
        return self._graph("Mul", values, values)
