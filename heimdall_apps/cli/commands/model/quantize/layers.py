"""Choose the nodes of a graph that compute with integers.

A quantised tensor has only 256 values over its whole range, which is too coarse for a position. Most of a network's
time goes into its trunk, where rounding errors average out. So only the trunk is quantised. The head stays in floating
point, and so does any arithmetic before the first layer.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Final

from onnx import GraphProto, NodeProto, TensorProto

_CONVOLUTION: Final = "Conv"
_LAYERS: Final = frozenset({_CONVOLUTION, "Gemm", "MatMul"})
_CONNECTING: Final = frozenset({"Relu", "Clip", "MaxPool", "Add", "Concat"})
"""Operators that pass integers on from layer to layer. In floating point, each would cost two conversions."""


def nodes_to_quantise(graph: GraphProto) -> list[NodeProto]:
    """Return the layers of a graph's trunk and the nodes that connect them, or nothing if there is no trunk.

    The graph's constants must be folded, so that each layer's weights are an initializer.
    """
    constants = {tensor.name: tensor for tensor in graph.initializer}
    trunk = _trunk(graph, constants)
    computed = {node.output[0] for node in trunk}
    integers = {node.input[0] for node in trunk} | computed
    chosen = []
    for node in graph.node:  # ONNX lists a node after those that it reads from.
        variables = [name for name in node.input if name and name not in constants]
        connects = node.op_type in _CONNECTING and integers.issuperset(variables) and not computed.isdisjoint(variables)
        if connects or computed.intersection(node.output):
            chosen.append(node)
            computed.update(node.output)
            integers.update(node.output)
    return chosen


def _trunk(graph: GraphProto, constants: Mapping[str, TensorProto]) -> list[NodeProto]:
    """Return the layers that are worth quantising.

    The output layers never are. In a convolutional network, dense layers are the head and take little time, unless they
    have more weights than every convolution.
    """
    weights = {node.output[0]: count for node in graph.node if (count := _weight_count(node, constants))}
    last = _output_layers(graph.node, [output.name for output in graph.output], weights)
    layers = [node for node in graph.node if node.output[0] in weights and node.output[0] not in last]
    largest = max((weights[node.output[0]] for node in layers if node.op_type == _CONVOLUTION), default=0)
    return [node for node in layers if node.op_type == _CONVOLUTION or weights[node.output[0]] > largest]


def _weight_count(node: NodeProto, constants: Mapping[str, TensorProto]) -> int:
    """Return the number of weights of a layer in float32, or 0 for any other node."""
    weights = constants.get(node.input[1]) if node.op_type in _LAYERS else None
    return math.prod(weights.dims) if weights is not None and weights.data_type == TensorProto.FLOAT else 0


def _output_layers(nodes: Sequence[NodeProto], outputs: Sequence[str], layers: Mapping[str, int]) -> set[str]:
    """Return the layers whose values reach an output without passing another layer, each named by its own output."""
    reaching = set(outputs)
    for node in reversed(nodes):
        reads_values = node.op_type not in {"Shape", "Size"}
        if reads_values and node.output[0] not in layers and reaching.intersection(node.output):
            reaching.update(node.input)
    return reaching.intersection(layers)
