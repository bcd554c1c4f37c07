"""Run a changed copy of a graph, to see the values inside it."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import onnx
import onnxruntime as ort
from onnx.inliner import inline_local_functions

from heimdall.inference.model.session import CPU
from worker.rollout.onnx_skeleton import read_skeleton

_SILENT: Final = 4  # Whatever fails is raised, too.


class Probe:
    """A copy of a model's graph that may be changed. Its large weights stay in their files.

    Attributes:
        model: the copy, with its functions inlined.
    """

    def __init__(self, path: Path) -> None:
        self._path = path.resolve()
        model = read_skeleton(self._path)
        self.model = inline_local_functions(model) if model.functions else model

    @property
    def opset(self) -> int:
        """The version of the standard operators."""
        return int(max(entry.version for entry in self.model.opset_import if entry.domain in {"", "ai.onnx"}))

    def session_showing(self, tensors: Sequence[str]) -> ort.InferenceSession:
        """Load the graph with these tensors as further outputs. It is not optimised, so each node runs as written."""
        outputs = self.model.graph.output
        shown = {output.name for output in outputs}
        outputs.extend(onnx.ValueInfoProto(name=name) for name in dict.fromkeys(tensors) if name not in shown)
        settings = ort.SessionOptions()
        settings.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
        settings.intra_op_num_threads, settings.log_severity_level = 1, _SILENT
        settings.add_session_config_entry(
            "session.model_external_initializers_file_folder_path", str(self._path.parent)
        )
        return ort.InferenceSession(self.model.SerializeToString(), settings, providers=[CPU])
