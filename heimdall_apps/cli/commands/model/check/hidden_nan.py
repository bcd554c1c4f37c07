"""Find NaNs that decide a model's answer without showing in it. `ArgMax` of NaNs, for example, is simply 0.

A NaN may enter such an operator harmlessly, as in PyTorch's export of `angle`, or in a row that is masked later. So
each one is replaced by random numbers, and counts only if that changes the outputs.
"""

from contextlib import suppress
from typing import Final

import numpy as np
import onnx
import onnxruntime as ort
from onnx import TensorProto, helper, numpy_helper, version_converter

from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model
from heimdall_apps.cli.commands.model.check.answers import CLAMP_REMEDY, some_labels
from heimdall_apps.cli.commands.model.check.probe import Probe
from heimdall_apps.cli.commands.model.check.report import Report
from heimdall_apps.cli.commands.model.check.synthetic import Batch

_HIDING: Final = frozenset(
    {"ArgMax", "ArgMin", "TopK", "Hardmax", "ReduceMax", "ReduceMin", "MaxPool", "GlobalMaxPool"}
    | {"Greater", "GreaterOrEqual", "Less", "LessOrEqual", "Equal", "ThresholdedRelu", "Shrink"}
    | {"Cast", "NonZero", "GridSample", "QuantizeLinear", "DynamicQuantizeLinear"}
)
_FLOATS: Final = (TensorProto.FLOAT, TensorProto.DOUBLE, TensorProto.FLOAT16)
_POOL: Final = "heimdall.pool"
"""The added graph input with the numbers that replace NaNs, in turn. If they are NaN, nothing is replaced.

The graph does not draw them itself, because ONNX Runtime lacks the random operators of the latest opsets.
"""
_POOL_SIZE: Final = 4099
"""A prime, so that the rows of a tensor get different numbers."""
_CONSTANTS: Final = {"heimdall.zero": 0, "heimdall.one": 1, "heimdall.pool_size": _POOL_SIZE}
_LEAST_OPSET: Final = 11
"""The first opset that has `Range`."""
_SEED: Final = 1
_WIDE: Final = 1e3
"""A standard deviation that exceeds the usual values in a network, and stays within float16."""
_DRAWS: Final = 6
"""Number of replacements tried. They miss a choice between two cells in one recording out of 64."""


def check_hidden_nan(model: Model, probe: Probe, batch: Batch, report: Report) -> None:
    """Warn if the outputs for a recording are finite, but depend on a NaN. `probe` is changed."""
    if probe.opset < _LEAST_OPSET:
        probe.model = version_converter.convert_version(probe.model, _LEAST_OPSET)
    if not (watched := _make_replaceable(probe.model)):
        return
    session = probe.session_showing(list(watched))
    operators: dict[str, None] = {}
    labels = []
    for row, label in enumerate(batch.labels):
        feed, names = model.plan.feed(batch.part([row]).tensors), list(model.contract.outputs)
        values = _run(session, [*names, *watched], feed, np.full(_POOL_SIZE, np.nan))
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


def _run(session: ort.InferenceSession, names: list[str], feed: Tensors, pool: np.ndarray) -> list[np.ndarray]:
    return list(session.run(names, feed | {_POOL: pool.astype(np.float32)}))


def _depends_on_nan(session: ort.InferenceSession, outputs: Tensors, feed: Tensors) -> bool:
    pools = np.random.default_rng(_SEED).normal(0, _WIDE, (_DRAWS, _POOL_SIZE))
    with suppress(Exception):  # A replacement that makes the run fail, as an index out of range does, has an effect.
        draws = (zip(_run(session, list(outputs), feed, pool), outputs.values(), strict=True) for pool in pools)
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
    graph.input.append(helper.make_tensor_value_info(_POOL, TensorProto.FLOAT, [_POOL_SIZE]))
    graph.initializer.extend(numpy_helper.from_array(np.array(n, np.int64), name) for name, n in _CONSTANTS.items())
    return watched


def _hides(node: onnx.NodeProto) -> bool:
    keeps_nan = node.op_type == "Cast" and helper.get_node_attr_value(node, "to") in _FLOATS
    tests_for_nan = node.op_type == "Equal" and node.input[0] == node.input[1]
    return node.op_type in _HIDING and not keeps_nan and not tests_for_nan


def _replacement(name: str, elem_type: int) -> list[onnx.NodeProto]:
    zero, one, pool_size = _CONSTANTS
    return [
        helper.make_node("Cast", [name], [f"{name}.single"], to=TensorProto.FLOAT),
        helper.make_node("IsNaN", [f"{name}.single"], [f"{name}.is_nan"]),
        helper.make_node("Size", [name], [f"{name}.size"]),
        helper.make_node("Range", [zero, f"{name}.size", one], [f"{name}.count"]),
        helper.make_node("Mod", [f"{name}.count", pool_size], [f"{name}.places"]),
        helper.make_node("Gather", [_POOL, f"{name}.places"], [f"{name}.flat"]),
        helper.make_node("Shape", [name], [f"{name}.shape"]),
        helper.make_node("Reshape", [f"{name}.flat", f"{name}.shape"], [f"{name}.wide"]),
        helper.make_node("Cast", [f"{name}.wide"], [f"{name}.random"], to=elem_type),
        helper.make_node("Where", [f"{name}.is_nan", f"{name}.random", name], [f"{name}.replaced"]),
    ]
