"""Find NaNs that decide a model's answer without showing in it. `ArgMax` of NaNs, for example, is simply 0.

A NaN may enter such an operator harmlessly, as in PyTorch's export of `angle`, or in a row that is masked later. So
each one is replaced by random numbers, and counts only if that changes the outputs.
"""

from contextlib import suppress
from typing import Final

import numpy as np
import onnx
import onnxruntime as ort
from onnx import TensorProto, helper

from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model
from heimdall_apps.cli.commands.model.check.answers import CLAMP_REMEDY, some_labels
from heimdall_apps.cli.commands.model.check.probe import session_showing
from heimdall_apps.cli.commands.model.check.report import Report
from heimdall_apps.cli.commands.model.check.synthetic import Batch

_HIDING: Final = frozenset(
    {"ArgMax", "ArgMin", "TopK", "Hardmax", "ReduceMax", "ReduceMin", "MaxPool", "GlobalMaxPool"}
    | {"Greater", "GreaterOrEqual", "Less", "LessOrEqual", "Equal", "ThresholdedRelu", "Shrink"}
    | {"Cast", "NonZero", "GridSample", "QuantizeLinear", "DynamicQuantizeLinear"}
)
_FLOATS: Final = (TensorProto.FLOAT, TensorProto.DOUBLE, TensorProto.FLOAT16)
_SPREAD: Final = "heimdall.spread"
"""The added graph input with the standard deviation of the replacements. If it is NaN, nothing is replaced."""
_WIDE: Final = 1e3
"""A standard deviation that exceeds the usual values in a network, and stays within float16."""
_DRAWS: Final = 6
"""Number of replacements tried. They miss a choice between two cells in one recording out of 64."""


def check_hidden_nan(model: Model, graph: onnx.ModelProto, batch: Batch, report: Report) -> None:
    """Warn if the outputs for a recording are finite, but depend on a NaN. `graph` is changed."""
    if not (watched := _make_replaceable(graph)):
        return
    session = session_showing(graph, list(watched))
    operators: dict[str, None] = {}
    labels = []
    for row, label in enumerate(batch.labels):
        feed, names = model.plan.feed(batch.part([row]).tensors), list(model.contract.outputs)
        values = _run(session, [*names, *watched], feed, np.nan)
        outputs, masks = values[: len(names)], values[len(names) :]
        entered = [operator for operator, mask in zip(watched.values(), masks, strict=True) if mask.any()]
        is_finite = np.isfinite(outputs[names.index(model.contract.position.output)]).all()
        if entered and is_finite and _depends_on_nan(session, dict(zip(names, outputs, strict=True)), feed):
            operators |= dict.fromkeys(entered)
            labels.append(label)
    if labels:
        report.warn(
            "NaN",
            f"a NaN enters {', '.join(operators)}, which hides it, for {len(labels)} of {len(batch)} test recordings: "
            f"{some_labels(labels)}. Unless that is your own guard against NaN, such jobs may get a wrong fix without "
            "a warning",
            CLAMP_REMEDY,
            items=labels,
        )


def _run(session: ort.InferenceSession, names: list[str], feed: Tensors, spread: float) -> list[np.ndarray]:
    return list(session.run(names, feed | {_SPREAD: np.array(spread, np.float32)}))


def _depends_on_nan(session: ort.InferenceSession, outputs: Tensors, feed: Tensors) -> bool:
    with suppress(Exception):  # A replacement that makes the run fail, as an index out of range does, has an effect.
        draws = (zip(_run(session, list(outputs), feed, _WIDE), outputs.values(), strict=True) for _ in range(_DRAWS))
        return not all(np.array_equal(*pair, equal_nan=True) for draw in draws for pair in draw)
    return True


def _make_replaceable(model: onnx.ModelProto) -> dict[str, str]:
    """Insert the replacement before each operator that hides a NaN. Map each added mask of NaNs to that operator."""
    graph, watched, nodes = model.graph, {}, []
    inferred = onnx.shape_inference.infer_shapes(model).graph
    types = {value.name: value.type.tensor_type.elem_type for value in (*inferred.value_info, *inferred.output)}
    for node in graph.node:
        for index, name in enumerate(node.input if _hides(node) else ()):
            if types.get(name) in _FLOATS:
                if f"{name}.is_nan" not in watched:
                    watched[f"{name}.is_nan"] = node.op_type
                    nodes += _replacement(name, types[name])
                node.input[index] = f"{name}.replaced"
        nodes.append(node)
    graph.ClearField("node")
    graph.node.extend(nodes)
    graph.input.append(helper.make_tensor_value_info(_SPREAD, TensorProto.FLOAT, []))
    return watched


def _hides(node: onnx.NodeProto) -> bool:
    keeps_nan = node.op_type == "Cast" and helper.get_node_attr_value(node, "to") in _FLOATS
    tests_for_nan = node.op_type == "Equal" and node.input[0] == node.input[1]
    return node.op_type in _HIDING and not keeps_nan and not tests_for_nan


def _replacement(name: str, elem_type: int) -> list[onnx.NodeProto]:
    return [
        helper.make_node("Cast", [name], [f"{name}.single"], to=TensorProto.FLOAT),
        helper.make_node("IsNaN", [f"{name}.single"], [f"{name}.is_nan"]),
        helper.make_node("RandomNormalLike", [f"{name}.single"], [f"{name}.normal"], seed=1.0),
        helper.make_node("Mul", [f"{name}.normal", _SPREAD], [f"{name}.wide"]),
        helper.make_node("Cast", [f"{name}.wide"], [f"{name}.random"], to=elem_type),
        helper.make_node("Where", [f"{name}.is_nan", f"{name}.random", name], [f"{name}.replaced"]),
    ]
