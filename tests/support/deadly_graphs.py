"""Helpers that modify test ONNX graphs, for example to make them hang or exhaust memory."""

import numpy as np
import onnx
from onnx import helper, numpy_helper

_TRIPS = 2**62
_WIDE = 25_000_000_000


def endless(model: onnx.ModelProto) -> None:
    """Add an infinite loop to the ONNX graph, so that inference hangs."""
    value, after = (helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, None) for name in ("value", "after"))
    before, still = (helper.make_tensor_value_info(name, onnx.TensorProto.BOOL, []) for name in ("before", "still"))
    trip = helper.make_tensor_value_info("trip", onnx.TensorProto.INT64, [])
    steps = [helper.make_node("Identity", ["before"], ["still"]), helper.make_node("Identity", ["value"], ["after"])]
    body = helper.make_graph(steps, "body", [trip, before, value], [still, after])
    add_constants(model, trips=np.int64(_TRIPS), go_on=np.bool_(True))
    mean = _column(model).input[0]
    before_column(model, helper.make_node("Loop", ["trips", "go_on", mean], ["late"], body=body), answer="late")


def greedy(model: onnx.ModelProto) -> None:
    """Add a 100 GB intermediate tensor to the ONNX graph, so that inference runs out of memory."""
    add_constants(model, wide=np.array([_WIDE], np.int64))
    mean = _column(model).input[0]
    before_column(
        model,
        helper.make_node("ReduceMean", [mean], ["one"], axes=[0], keepdims=1),
        helper.make_node("Expand", ["one", "wide"], ["huge"]),
        helper.make_node("ReduceMax", ["huge"], ["largest"], keepdims=1),
        helper.make_node("Max", [mean, "largest"], ["about"]),
        answer="about",
    )


def add_constants(model: onnx.ModelProto, **values: np.generic | np.ndarray) -> None:
    """Add named constants."""
    model.graph.initializer.extend(numpy_helper.from_array(np.asarray(v), name) for name, v in values.items())


def before_column(model: onnx.ModelProto, *nodes: onnx.NodeProto, answer: str) -> None:
    """Insert nodes into the test ONNX graph, ahead of the existing node that outputs the tensor "column".

    `answer` is the name of the new nodes' output tensor, which becomes the existing node's input.
    """
    column = _column(model)
    index = list(model.graph.node).index(column)
    column.input[0] = answer
    for node in reversed(nodes):
        model.graph.node.insert(index, node)


def _column(model: onnx.ModelProto) -> onnx.NodeProto:
    return next(node for node in model.graph.node if node.output[0] == "column")
