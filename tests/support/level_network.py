"""A small network whose fix follows from the receivers' levels, and recordings with chosen levels for it."""

import json
from pathlib import Path

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

import heimdall

SITES = {"a": (45.03, 7.27), "b": (45.23, 7.86), "c": (44.90, 7.67), "d": (45.10, 7.50)}
LEVELS_DB = {"a": -30.0, "b": -33.0, "c": -36.0, "d": -39.0}
RATE = 48_000.0
METRES_PER_DB = 1000.0
_LENGTH = 2048
_ABSENT = -1000.0


def write_network(folder: Path, rows: int = 4, min_present: int = 1, *, of_mask: bool = False, **changes) -> Path:
    """Write a model and its contract. Its fix moves north by `METRES_PER_DB` with the strongest receiver's level.

    With `of_mask`, its only input is the mask of the receivers that have a signal.
    """
    levels = {"feature": "receiver_features", "axes": ["batch", "receiver", "column"], "fill": _ABSENT}
    levels["columns"] = [{"name": "rssi_dbm"}]
    mask = {"feature": "receiver_mask", "axes": ["batch", "receiver"], "true_means": "present", "of": "signals"}
    nodes = [
        helper.make_node("Flatten", ["x"], ["flat"]),
        helper.make_node("ReduceMax", ["flat"], ["strongest"], axes=[1]),
        helper.make_node("MatMul", ["strongest", "north"], ["position"]),
    ]
    graph = helper.make_graph(
        nodes,
        "levels",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["batch", rows] if of_mask else ["batch", rows, 1])],
        [helper.make_tensor_value_info("position", TensorProto.FLOAT, ["batch", 2])],
        [numpy_helper.from_array(np.float32([[0, METRES_PER_DB]]), "north")],
    )
    origin = {"latitude": 45.0, "longitude": 7.6}
    contract = {
        "sample_rate": RATE,
        "receivers": {"set": {"max": rows, "keep": "strongest"}, "min_present": min_present},
        "inputs": {"x": mask if of_mask else levels},
        "position": {"output": "position", "frame": "enu_m", "origin": origin, "axes": ["east", "north"]},
        "uncertainty": {"kind": "constant", "sigma_m": 2000},
    }
    path = folder / "model.onnx"
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9), path)
    (folder / "contract.json").write_text(json.dumps(contract | changes))
    return path


def capture_with(**levels_db: float) -> heimdall.Capture:
    """Return a recording of noise with exactly `LEVELS_DB`, or the levels that are given instead, in dBFS."""
    noise = np.random.default_rng(0).normal(size=(len(SITES), _LENGTH, 2)) @ [1, 1j]
    noise /= np.sqrt(np.mean(np.abs(noise) ** 2, axis=1, keepdims=True))
    gains = 10 ** (np.array(list((LEVELS_DB | levels_db).values())) / 20)
    receivers = [heimdall.receiver(name, latitude=north, longitude=east) for name, (north, east) in SITES.items()]
    return heimdall.Capture(samples=(noise * gains[:, None]).astype("<c8"), sample_rate=RATE, receivers=receivers)


def write_sigmf(capture: heimdall.Capture, stem: Path) -> Path:
    """Write a recording, and return its metadata file."""
    stem.with_suffix(".sigmf-data").write_bytes(capture.body())
    stem.with_suffix(".sigmf-meta").write_text(json.dumps(capture.metadata()))
    return stem.with_suffix(".sigmf-meta")
