"""Quantise an ONNX graph statically, with ONNX Runtime's quantiser.

Its defaults make a ResNet-18 slower on x86 processors. This recipe differs from them in three ways:

- Activations are unsigned, which is the type that the fast kernels take.
- Weights have 7 bits. Without VNNI, the kernels add two products in 16 bits, which 8-bit weights would saturate. The
  results would then depend on the processor.
- Each output channel has its own scale, which makes up for the lost bit.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import onnx
import onnxruntime as ort
from onnx import version_converter
from onnxruntime.quantization import CalibrationDataReader, QuantType, quantize_static

from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.session import CPU
from worker.rollout.onnx_file import node_domains

_PER_CHANNEL_OPSET: Final = 13
"""The first opset whose QuantizeLinear takes a scale per channel."""


def simplified(model: Path, scratch: Path) -> onnx.ModelProto:
    """Return the graph with constants and batch normalisation folded into its weights, and with unique node names.

    ONNX Runtime's basic optimisations do that, and use only standard operators.

    Args:
        scratch: the path of a temporary file.
    """
    settings = ort.SessionOptions()
    settings.graph_optimization_level = ort.GraphOptimizationLevel.ORT_ENABLE_BASIC
    settings.optimized_model_filepath = str(scratch)
    # Without a file of their own, external weights would be sought under their old names, beside the scratch file.
    settings.add_session_config_entry("session.optimized_model_external_initializers_file_name", "scratch.weights")
    ort.InferenceSession(str(model), settings, providers=[CPU])
    graph = onnx.load(str(scratch))
    _drop_unused_opsets(graph)
    if any(opset.domain == "" and opset.version < _PER_CHANNEL_OPSET for opset in graph.opset_import):
        graph = version_converter.convert_version(graph, _PER_CHANNEL_OPSET)
    for number, node in enumerate(graph.graph.node):  # The quantiser selects nodes by name, and names are optional.
        node.name = f"{node.name or node.op_type}#{number}"
    return graph


def _drop_unused_opsets(graph: onnx.ModelProto) -> None:
    """Remove the operator sets that ONNX Runtime adds when it saves a graph. Older runtimes would refuse them."""
    used = {""} | node_domains(graph)
    kept = [opset for opset in graph.opset_import if opset.domain in used]
    del graph.opset_import[:]
    graph.opset_import.extend(kept)


def quantised(
    graph: onnx.ModelProto, nodes: list[onnx.NodeProto], batches: Iterable[Tensors], scratch: Path
) -> onnx.ModelProto:
    """Return a copy of the graph in which the given nodes compute with integers.

    Args:
        batches: inputs of the graph. The range of each activation on them determines its scale.
        scratch: the path of a temporary file, which holds the copy afterwards.
    """
    onnx.save(graph, str(scratch))
    quantize_static(
        scratch,
        scratch,
        _Calibration(batches),
        op_types_to_quantize=sorted({node.op_type for node in nodes}),
        nodes_to_quantize=[node.name for node in nodes],
        activation_type=QuantType.QUInt8,
        reduce_range=True,
        per_channel=True,
    )
    return onnx.load(str(scratch))


class _Calibration(CalibrationDataReader):  # type: ignore[misc]  # ONNX Runtime has no type information.
    def __init__(self, batches: Iterable[Tensors]) -> None:
        self._batches = iter(batches)

    def get_next(self) -> Tensors | None:
        return next(self._batches, None)
