"""The solver: computes a position from times of arrival at known places, as an ONNX graph.

    variance  = (k·sigma)² + clock² + (1 - s)·e_r + s·mean(e),  e = max(tilt² - t·(k·sigma)², 0)
    start     = the best cell of a grid over the area, the variance widened by half a cell
    position  = six Gauss-Newton steps with the time of transmission eliminated
    covariance = (JᵀWJ + prior)⁻¹, consistency = P(χ² with n - 3 degrees of freedom ≥ Σ w·residual²)

If the residuals are inconsistent and there are at least six receivers, six more steps weight each receiver by the
probability that it is no outlier. All lengths are kilometres; an arrival 1 km later is 3,335.64 ns later.

An echo of random phase shifts a lag about as much as it tilts the amplitude over frequency. But one tilt says little
about one lag, so each receiver's echo variance is mixed with the mean over all receivers.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import onnx

from heimdall.simulation.network import Array
from heimdall.simulation.propagation import SPEED_OF_LIGHT_M_S
from heimdall.solver.earth import Earth
from heimdall.solver.graph import Graph
from heimdall.solver.plane import Plane
from heimdall.solver.ranges import Ranges

NS_PER_KM: Final = 1e12 / SPEED_OF_LIGHT_M_S
INPUT: Final = "receivers"
OUTPUTS: Final = ("position", "cholesky", "consistency")
PLACES: Final = ("lat", "delta_lat", "delta_lon", "alt")
"""Degrees, except the last, in kilometres."""
_SHAPES: Final[dict[str, list[int | str]]] = {
    "position": ["batch", 2],
    "cholesky": ["batch", 3],
    "consistency": ["batch", 1],
}
COLUMNS: Final = ("arrival_ns", "arrival_sigma_ns", "arrival_tilt_ns", "time_sigma_ns", "arrival_heard")

STEPS: Final = 6
MIN_VARIANCE_KM2: Final = 1e-7
NOT_TESTED: Final = -1.0
"""Consistency with three receivers or fewer, where no redundancy is left to test."""
UNKNOWNS: Final = 3

OUTLIER_SHARE: Final = 0.02
OUTLIER_KM: Final = 3.0
SUSPICIOUS: Final = 0.01
MIN_FOR_OUTLIERS: Final = 6.0
_LARGEST_EXPONENT: Final = 60.0
_TINY: Final = 1e-20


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


@dataclass(frozen=True, slots=True)
class _State:
    """Tensor names: a position and its normal matrix, (B, 1) each; residuals there and their slopes, (B, R) each."""

    position: tuple[str, str]
    normal: tuple[str, str, str]
    residual: str
    slopes: tuple[str, str]


class Solver:
    """Adds the solver's nodes to a graph.

    Args:
        graph: with the input `receivers` (B, R, columns).
        ranges: distances from positions to receivers.
        noise: how variances are computed.
    """

    def __init__(self, graph: Graph, ranges: Ranges, noise: Noise) -> None:
        self._graph = graph
        self._ranges = ranges
        self._noise = noise
        self._arrival, sigma, tilt, clock, heard = (graph.column(INPUT, index) for index in range(len(COLUMNS)))
        self._variance = self._variances(sigma, tilt, clock, heard)
        self._heard = heard
        self._count = graph.total(heard)

    def solve(self) -> None:
        """Add all nodes, from the input to the outputs."""
        graph = self._graph
        weight = graph("Div", self._heard, self._variance)
        plain = self._iterate(self._ranges.start(self._arrival, self._heard, self._variance), weight)
        square = graph.total(graph("Mul", weight, graph("Mul", plain.residual, plain.residual)))
        consistency = self._consistency(square)
        robust = self._robust(plain, weight, square)
        suspicious = graph(
            "And",
            graph("And", graph("Less", consistency, graph.constant(SUSPICIOUS)), self._tested()),
            graph("Greater", self._count, graph.constant(MIN_FOR_OUTLIERS - 0.5)),
        )
        pairs = zip(robust.position, plain.position, strict=True)
        first, second = (graph("Where", suspicious, *both) for both in pairs)
        position = (first, second)
        normal = [graph("Where", suspicious, *both) for both in zip(robust.normal, plain.normal, strict=True)]
        self._ranges.write_position(OUTPUTS[0], position)
        self._ranges.write_cholesky(OUTPUTS[1], position, self._cholesky(normal))
        graph("Where", self._tested(), consistency, graph.constant(NOT_TESTED), into=OUTPUTS[2])

    def _variances(self, sigma: str, tilt: str, clock: str, heard: str) -> str:
        """Variance of each arrival, km² (B, R)."""
        graph = self._graph
        noise = self._square(graph.scaled(sigma, self._noise.sigma_scale))
        echo = graph.at_least(graph("Sub", self._square(tilt), graph.scaled(noise, self._noise.tilt_threshold)), 0.0)
        count = graph.at_least(graph.total(heard), 1.0)
        shared = graph("Div", graph.total(graph("Mul", echo, heard)), count)
        share = self._noise.shared_echo
        echoes = graph("Add", graph.scaled(echo, 1 - share), graph.scaled(shared, share))
        return graph.at_least(graph("Sum", noise, self._square(clock), echoes), MIN_VARIANCE_KM2)

    def _iterate(self, start: tuple[str, str], weight: str) -> _State:
        position = start
        for _ in range(STEPS):
            position = self._step(position, weight)
        return self._linearised(position, weight)

    def _step(self, position: tuple[str, str], weight: str) -> tuple[str, str]:
        """One Gauss-Newton step, of limited length."""
        graph = self._graph
        state = self._linearised(position, weight)
        a, b, c = state.normal
        determinant = self._determinant(state.normal)
        u, v = self._gradient(state, weight)
        east = graph("Div", graph("Sub", graph("Mul", c, u), graph("Mul", b, v)), determinant)
        north = graph("Div", graph("Sub", graph("Mul", a, v), graph("Mul", b, u)), determinant)
        length = graph("Sqrt", graph.at_least(graph("Add", self._square(east), self._square(north)), _TINY))
        factor = graph("Min", graph("Div", self._ranges.longest_step(position), length), graph.constant(1.0))
        return self._ranges.moved(position, graph("Mul", east, factor), graph("Mul", north, factor))

    def _linearised(self, position: tuple[str, str], weight: str) -> _State:
        """Normal matrix and residuals at a position, with the time of transmission eliminated."""
        graph = self._graph
        distance, east, north = self._ranges.at(position)
        residual = self._centred(graph("Sub", self._arrival, distance), weight)
        east, north = self._centred(east, weight), self._centred(north, weight)
        prior = self._ranges.prior
        a = graph("Add", graph.total(graph("Mul", weight, self._square(east))), prior)
        b = graph.total(graph("Mul", weight, graph("Mul", east, north)))
        c = graph("Add", graph.total(graph("Mul", weight, self._square(north))), prior)
        return _State(position, (a, b, c), residual, (east, north))

    def _gradient(self, state: _State, weight: str) -> list[str]:
        graph = self._graph
        prior = self._ranges.prior
        weighted = graph("Mul", weight, state.residual)
        back = self._ranges.to_centre(state.position)
        return [
            graph("Add", graph.total(graph("Mul", weighted, slope)), graph("Mul", prior, home))
            for slope, home in zip(state.slopes, back, strict=True)
        ]

    def _robust(self, plain: _State, weight: str, square: str) -> _State:
        """Take more steps, with each receiver weighted by the probability that it is no outlier.

        The variances start as large as the residuals suggest; otherwise good receivers could be rejected for a bad one.
        """
        graph = self._graph
        freedom = graph.at_least(graph.scaled(self._count, 1.0, -UNKNOWNS), 1.0)
        heat = graph("Log", graph.at_least(graph("Div", square, freedom), 1.0))
        position, state = plain.position, plain
        for step in range(STEPS):
            wider = graph("Exp", graph.scaled(heat, 1 - step / (STEPS - 1)))
            trusted = graph("Mul", weight, self._trust(state.residual, graph("Mul", self._variance, wider)))
            position = self._step(position, trusted)
            state = self._linearised(position, trusted)
        return state

    def _trust(self, residual: str, variance: str) -> str:
        """Probability that each receiver is no outlier, by its residual (B, R)."""
        graph = self._graph
        odds = OUTLIER_SHARE / (1 - OUTLIER_SHARE) / OUTLIER_KM
        exponent = graph("Div", self._square(residual), graph.scaled(variance, 2.0))
        exponent = graph("Min", exponent, graph.constant(_LARGEST_EXPONENT))
        against = graph("Mul", graph.scaled(graph("Sqrt", variance), odds), graph("Exp", exponent))
        return graph("Reciprocal", graph.scaled(against, 1.0, 1.0))

    def _consistency(self, square: str) -> str:
        """P(χ² ≥ square), by the Wilson-Hilferty approximation (B, 1)."""
        graph = self._graph
        freedom = graph.at_least(graph.scaled(self._count, 1.0, -UNKNOWNS), 1.0)
        spread = graph("Div", graph.constant(2.0 / 9.0), freedom)
        root = graph("Pow", graph.at_least(graph("Div", square, freedom), _TINY), graph.constant(1.0 / 3.0))
        z = graph("Div", graph("Add", graph.scaled(root, 1.0, -1.0), spread), graph("Sqrt", spread))
        return graph.scaled(graph("Erf", graph.scaled(z, float(np.sqrt(0.5)))), -0.5, 0.5)

    def _tested(self) -> str:
        """Whether there are more receivers than unknowns (B, 1)."""
        return self._graph("Greater", self._count, self._graph.constant(UNKNOWNS + 0.5))

    def _cholesky(self, normal: list[str]) -> list[str]:
        """Lower factor l11, l21, l22 of the inverse of the normal matrix."""
        graph = self._graph
        a, b, c = normal
        determinant = self._determinant((a, b, c))
        first = graph("Sqrt", graph("Div", c, determinant))
        below = graph("Neg", graph("Div", b, graph("Sqrt", graph("Mul", c, determinant))))
        second = graph("Reciprocal", graph("Sqrt", c))
        return [first, below, second]

    def _determinant(self, normal: tuple[str, str, str]) -> str:
        graph = self._graph
        a, b, c = normal
        product = graph("Mul", a, c)
        # Rounding must not make it negative. float32 cannot resolve a correlation above 0.9999995.
        return graph("Max", graph("Sub", product, self._square(b)), graph.scaled(product, 1e-6))

    def _centred(self, values: str, weight: str) -> str:
        """Subtract the weighted mean over the receivers."""
        graph = self._graph
        mean = graph("Div", graph.total(graph("Mul", weight, values)), graph.at_least(graph.total(weight), 1e-9))
        return graph("Sub", values, mean)

    def _square(self, values: str) -> str:
        return self._graph("Mul", values, values)


def build(sites_km: Array, bounds_km: Array) -> onnx.ModelProto:
    """Build the solver for a network with fixed receivers.

    Args:
        sites_km: east, north and height above the transmitter of each receiver (R, 3).
        bounds_km: west, south, east and north edges of the transmitters' area (4,).

    Returns:
        A model from `receivers` (B, R, columns), in kilometres except the last column, to `position` (B, 2) and
        `cholesky` (B, 3), east and north, and `consistency` (B, 1).
    """
    graph = Graph()
    Solver(graph, Plane(graph, sites_km, bounds_km), VOICE).solve()
    return graph.model("timing", {INPUT: ["batch", len(sites_km), len(COLUMNS)]}, _SHAPES)


def build_anywhere(receivers: int, noise: Noise) -> onnx.ModelProto:
    """Build the solver for receivers anywhere on Earth, with their positions as inputs.

    Returns:
        A model from `receivers` (B, R, columns and `PLACES`) to `position` (B, 2) and `cholesky` (B, 3), longitude and
        latitude in degrees from the receivers' centroid, and `consistency` (B, 1).
    """
    graph = Graph()
    first = len(COLUMNS)
    latitude, north, east, altitude = (graph.column(INPUT, first + index) for index in range(len(PLACES)))
    heard = graph.column(INPUT, first - 1)
    Solver(graph, Earth(graph, latitude, (north, east), altitude, heard), noise).solve()
    return graph.model("anywhere", {INPUT: ["batch", receivers, first + len(PLACES)]}, _SHAPES)
