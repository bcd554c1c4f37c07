"""Build an ONNX graph of the `ensemble` model, which maps log-mel spectrograms to a position and Cholesky factor."""

from typing import Final

import numpy as np
import onnx
from onnx import TensorProto

from examples.powder.cells import FOLDS
from examples.powder.ensemble import (
    ANCHOR,
    CENTROID_POWERS,
    LEVEL_OFFSET_DB,
    LEVEL_SCALE_DB,
    MIN_SIGMA_KM,
    NEPER_PER_DB,
    Ensemble,
    Floats,
)
from examples.training.model_file import INPUTS, OUTPUTS
from heimdall.inference.builtin.graph import Graph

# Σ w² of a periodic Hann window over n_fft: power of a signal to the sum of its |X|²/n_fft over all bins.
_HANN_ENERGY: Final = 0.375
_MIN_POWER: Final = 1e-13


class _Graph(Graph):
    """A builder for the ONNX nodes that the neural network ensemble needs."""

    def half(self, value: Floats) -> str:
        """Add a constant, stored at half precision to halve the file size."""
        return self("Cast", self.constant(value, np.float16), to=TensorProto.FLOAT)

    def mean(self, tensor: str) -> str:
        """Add a node that averages over the ensemble's members."""
        return self("ReduceMean", tensor, axes=[0], keepdims=0)

    def less_group_mean(self, tensor: str, members: int) -> str:
        """Add ONNX nodes that subtract from each ensemble member's values the mean of its group.

        A group consists of the members that were trained with the same fold held out. The values have shape (members,
        batch).
        """
        grouped = self("Reshape", tensor, self.constant([FOLDS, members // FOLDS, -1], np.int64))
        rest = self("Sub", grouped, self("ReduceMean", grouped, axes=[1], keepdims=1))
        return self("Reshape", rest, self.constant([members, -1], np.int64))


def build(ensemble: Ensemble, sites_km: Floats, spectrum: tuple[int, float, float, int]) -> onnx.ModelProto:
    """Build the model.

    Args:
        ensemble: trained ensemble, rounded to half precision.
        sites_km: east and north of the receivers (R, 2).
        spectrum: number of bands, mean and standard deviation of their fixed normalisation in dB, and n_fft.

    Returns:
        A model with the inputs `log_mel` (B, R, bands, frames) and `receiver_mask` (B, R), where 1 means present. Its
        outputs, in kilometres, are `position` (B, 2) as east and north, and `cholesky` (B, 3) as l11, l21 and l22.
    """
    bands, mean_db, std_db, n_fft = spectrum
    graph, mask = _Graph(), INPUTS[1]
    level = _level_db(graph, INPUTS[0], mean_db, std_db, n_fft)
    inputs, anchor = _features(graph, level, mask, sites_km)
    _mixture(graph, _networks(graph, ensemble, inputs), anchor, len(ensemble.weights[0]))
    receivers = len(sites_km)
    shapes = {INPUTS[0]: ["batch", receivers, bands, "frames"], INPUTS[1]: ["batch", receivers]}
    answers = {OUTPUTS[0]: ["batch", 2], OUTPUTS[1]: ["batch", 3]}
    return graph.model("powder", shapes, answers)


def _level_db(graph: _Graph, log_mel: str, mean_db: float, std_db: float, n_fft: int) -> str:
    """Add nodes that compute each receiver's level in dBFS (B, R), by summing over bands and averaging over frames."""
    power = graph("Exp", graph.scaled(log_mel, std_db * NEPER_PER_DB, mean_db * NEPER_PER_DB))
    of_frames = graph("ReduceMean", power, axes=[3], keepdims=0)
    total = graph("ReduceSum", of_frames, graph.constant([2], np.int64), keepdims=0)
    return graph.scaled(graph("Log", graph.scaled(total, 1.0 / (_HANN_ENERGY * n_fft), _MIN_POWER)), 1 / NEPER_PER_DB)


def _features(graph: _Graph, level: str, mask: str, sites_km: Floats) -> tuple[str, str]:
    """Add nodes that compute the network inputs (B, inputs) and reference centroid (B, 2), like `ensemble.features`."""
    absent = graph.scaled(mask, 1e3, -1e3)
    strongest = graph("ReduceMax", graph("Add", level, absent), axes=[1], keepdims=1)
    relative = graph("Mul", graph("Sub", level, strongest), mask)
    sites, receiver_axis = graph.constant(sites_km), graph.constant([1], np.int64)
    centroids = []
    for power in CENTROID_POWERS:
        weight = graph("Mul", mask, graph("Exp", graph.scaled(relative, power * NEPER_PER_DB)))
        centroids.append(
            graph("Div", graph("MatMul", weight, sites), graph("ReduceSum", weight, receiver_axis, keepdims=1))
        )
    scaled = graph("Mul", graph.scaled(level, 1 / LEVEL_SCALE_DB, LEVEL_OFFSET_DB / LEVEL_SCALE_DB), mask)
    return graph("Concat", scaled, mask, *centroids, axis=1), centroids[ANCHOR]


def _networks(graph: _Graph, ensemble: Ensemble, inputs: str) -> str:
    """Add the nodes of the M neural networks, whose raw outputs have shape (M, B, 5)."""
    x = graph("Unsqueeze", inputs, graph.constant([0], np.int64))
    for weight, bias in zip(ensemble.weights, ensemble.biases, strict=True):
        x = graph("Add", graph("MatMul", x, graph.half(weight)), graph.half(bias))
        if weight is not ensemble.weights[-1]:
            x = graph("Mul", x, graph("Sigmoid", x))
    return x


def _mixture(graph: _Graph, raw: str, anchor: str, members: int) -> None:
    """Add ONNX nodes that combine the ensemble members' raw outputs into one Gaussian, as `ensemble.py` does."""
    offset_east, offset_north, raw11, raw22, l21 = (graph.column(raw, index) for index in range(5))
    l11, l22 = (graph.scaled(graph("Softplus", diagonal), 1.0, MIN_SIGMA_KM) for diagonal in (raw11, raw22))
    east, north = (graph.less_group_mean(offset, members) for offset in (offset_east, offset_north))

    def moment(*pairs: tuple[str, str]) -> str:
        products = [graph("Mul", a, b) for a, b in pairs]
        return graph.mean(graph("Sum", *products))

    first = graph("Sqrt", moment((l11, l11), (east, east)))
    below = graph("Div", moment((l11, l21), (east, north)), first)
    rest = graph("Sub", moment((l21, l21), (l22, l22), (north, north)), graph("Mul", below, below))
    graph.stacked(first, below, graph("Sqrt", rest), into=OUTPUTS[1])
    graph("Add", anchor, graph.stacked(graph.mean(offset_east), graph.mean(offset_north)), into=OUTPUTS[0])
