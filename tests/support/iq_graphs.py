"""Small graphs that take raw IQ and give only a position, like networks that do their own preprocessing."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

from tests.support.graphs import RECEIVERS, contract, metadata, tone

LENGTH = 256
ORIGIN = {"latitude": 45.0, "longitude": 7.5}
AXES = ["batch", "receiver", "iq", "sample"]


def node(line: str, **attributes: Any) -> onnx.NodeProto:
    """Build a node from a line such as `unit Div iq level`. `-` stands for an optional input that is left out."""
    output, operator, *inputs = line.split()
    return helper.make_node(operator, [name.strip("-") for name in inputs], [output], **attributes)


LEVELS = [node("position ReduceL2 iq", axes=[1, 3], keepdims=0)]


def iq_contract(length: int = LENGTH, **changes: Any) -> dict[str, Any]:
    """Return a contract for such a graph, with a constant uncertainty."""
    own = {
        "min_samples": length,
        "inputs": {"iq": {"feature": "iq", "axes": AXES, "length": length}},
        "position": {"output": "position", "frame": "enu_m", "origin": ORIGIN, "axes": ["east", "north"]},
        "uncertainty": {"kind": "constant", "sigma_m": 50},
    }
    return contract(**own | changes)


def write_model(folder: Path, nodes: list, document: dict[str, Any], opset: int = 17, **constants: Any) -> Path:
    """Write `model.onnx`, whose sample axis is dynamic, with `contract.json` beside it."""
    graph = helper.make_graph(
        nodes,
        "iq",
        [helper.make_tensor_value_info("iq", TensorProto.FLOAT, ["batch", RECEIVERS, 2, "sample"])],
        [helper.make_tensor_value_info("position", TensorProto.FLOAT, ["batch", 2])],
        [numpy_helper.from_array(np.asarray(value), name) for name, value in constants.items()],
    )
    path = folder / "model.onnx"
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", opset)], ir_version=9), path)
    (folder / "contract.json").write_text(json.dumps(document))
    return path


def write_recording(folder: Path, length: int = LENGTH, channels: int = RECEIVERS) -> Path:
    """Write a recording of noisy tones, and return its metadata file."""
    (folder / "job.sigmf-data").write_bytes(tone(n=length, channels=channels))
    (folder / "job.sigmf-meta").write_text(json.dumps(metadata(channels)))
    return folder / "job.sigmf-meta"
