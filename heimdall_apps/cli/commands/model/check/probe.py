"""Run a changed copy of a graph, to see the values inside it."""

from collections.abc import Sequence
from typing import Final

import onnx
import onnxruntime as ort

from heimdall.inference.model.session import CPU

_SILENT: Final = 4  # Whatever fails is raised, too.


def session_showing(model: onnx.ModelProto, tensors: Sequence[str]) -> ort.InferenceSession:
    """Load a graph with these tensors as further outputs. It is not optimised, so each node runs as it is written."""
    shown = {output.name for output in model.graph.output}
    model.graph.output.extend(onnx.ValueInfoProto(name=name) for name in dict.fromkeys(tensors) if name not in shown)
    settings = ort.SessionOptions()
    settings.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    settings.intra_op_num_threads, settings.log_severity_level = 1, _SILENT
    return ort.InferenceSession(model.SerializeToString(), settings, providers=[CPU])
