"""Distances on a plane for a fixed network: accurate up to about 150 km."""

from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.simulation.network import Array
from heimdall.solver.graph import Graph
from heimdall.solver.ranges import LONGEST_STEP_CELLS, Pair

CELLS: Final = 24
_MIN_KM2: Final = 1e-6


class Plane:
    """Distances to receivers at fixed positions.

    Args:
        graph: to add nodes to.
        sites_km: east, north and height above the transmitter (R, 3).
        bounds_km: west, south, east and north edges of the transmitters' area.
    """

    def __init__(self, graph: Graph, sites_km: Array, bounds_km: Array) -> None:
        self._graph = graph
        self._sites_km = sites_km
        west, south, east, north = (float(edge) for edge in bounds_km)
        self._centre = ((west + east) / 2, (south + north) / 2)
        self.prior = graph.constant((np.hypot(east - west, north - south) / 2) ** -2)
        cell = max(east - west, north - south) / CELLS
        self._cell_km = graph.constant([[cell]])
        self._widened = (cell / 2) ** 2
        middles = (np.arange(CELLS) + 0.5) / CELLS
        self._grid_km = np.stack(
            np.meshgrid(west + (east - west) * middles, south + (north - south) * middles), axis=-1
        ).reshape(-1, 2)

    def start(self, arrival: str, heard: str, variance: str) -> Pair:
        """Find the grid cell with the least weighted sum of squares, by matrix products with constant distances."""
        graph = self._graph
        offset = self._grid_km[:, np.newaxis] - self._sites_km[np.newaxis, :, :2]
        distance = np.sqrt((offset**2).sum(axis=-1) + self._sites_km[:, 2] ** 2)
        weight = graph("Div", heard, graph.scaled(variance, 1.0, self._widened))
        weighted = graph("Mul", weight, arrival)
        to_distance, to_square = graph.constant(distance.T), graph.constant((distance**2).T)
        shift = graph("Sub", graph.total(weighted), graph("MatMul", weight, to_distance))
        cross = graph.scaled(graph("MatMul", weighted, to_distance), -2.0)
        squares = graph("Add", graph("MatMul", weight, to_square), cross)
        mean = graph("Div", graph("Mul", shift, shift), graph.at_least(graph.total(weight), 1e-9))
        best = graph("ArgMin", graph("Sub", squares, mean), axis=1, keepdims=1)
        east, north = (graph("Gather", graph.constant(axis), best) for axis in self._grid_km.T)
        return east, north

    def at(self, position: Pair) -> tuple[str, str, str]:
        """Slant distance to each receiver, and its derivatives towards east and north."""
        graph = self._graph
        east, north = (
            graph("Sub", along, graph.constant(site[np.newaxis]))
            for along, site in zip(position, self._sites_km.T[:2], strict=True)
        )
        height = graph.constant(self._sites_km[np.newaxis, :, 2] ** 2)
        square = graph("Sum", graph("Mul", east, east), graph("Mul", north, north), height)
        distance = graph("Sqrt", graph.at_least(square, _MIN_KM2))
        return distance, graph("Div", east, distance), graph("Div", north, distance)

    def longest_step(self, position: Pair) -> str:  # noqa: ARG002 - the grid covers the whole area
        """Two cells."""
        return self._graph("Mul", self._cell_km, self._graph.constant(LONGEST_STEP_CELLS))

    def moved(self, position: Pair, east_km: str, north_km: str) -> Pair:
        """Move a position; its coordinates are kilometres."""
        return self._graph("Add", position[0], east_km), self._graph("Add", position[1], north_km)

    def to_centre(self, position: Pair) -> Pair:
        """Kilometres from a position to the centre of the bounds."""
        east, north = (
            self._graph("Sub", self._graph.constant(home), along)
            for home, along in zip(self._centre, position, strict=True)
        )
        return east, north

    def write_position(self, output: str, position: Pair) -> None:
        """Write the position, kilometres east and north."""
        self._graph("Concat", *position, into=output, axis=1)

    def write_cholesky(self, output: str, position: Pair, factor: Sequence[str]) -> None:  # noqa: ARG002 - a plane
        """Write the factor in kilometres, unchanged."""
        self._graph("Concat", *factor, into=output, axis=1)
