"""Build the spectrogram models that the benchmarks run.

There are small graphs, convolutional networks, and a model whose weights exceed the CPU cache. Each outputs a
meaningless position within 30 km of the centre of its receiver network, and a positive definite covariance. The same
seed gives the same file.
"""

import base64
import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import TensorProto, helper, numpy_helper

from bench.backbones import Backbone
from bench.recipe import RawJob, Recipe
from examples.training.features import LOG_MEL_INPUT, MASK_INPUT
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.simulation.network import NORTHWEST

SAMPLE_RATE_HZ: Final = 48_000.0
OPSET: Final = 17
SEED: Final = 4
HIDDEN: Final = 64


@dataclass(frozen=True, slots=True)
class ModelPlan:
    """Description of a workload's model.

    Attributes:
        receivers: length of the receiver axis. With 7, the model has fixed slots for a realistic network. With fewer,
            it accepts any receivers.
        n_samples: samples per receiver.
        n_fft, hop, n_mels: parameters of the spectrogram.
        layers: number of extra dense layers, which make the model slow. Use 0 for a fast model.
        width: width of these layers.
        backbone: the convolutional network that comes first, if any.
    """

    name: str
    receivers: int
    n_samples: int
    n_fft: int = 256
    hop: int = 128
    n_mels: int = 31
    layers: int = 0
    width: int = HIDDEN
    backbone: Backbone | None = None

    @property
    def frames(self) -> int:
        """Number of frames in the spectrogram."""
        return 1 + (self.n_samples - self.n_fft) // self.hop


def build(plan: ModelPlan, directory: Path, golden_job: RawJob) -> Path:
    """Write a model with its contract and a golden vector, whose expected outputs come from `bench.recipe`.

    Args:
        plan: description of the model.
        directory: directory of the file `NAME.onnx`.
        golden_job: input of the golden vector.
    """
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{plan.name}.onnx"
    document = contract(plan)
    model = graph(plan)
    _write(model, document, path)
    document["golden"] = [_golden(Recipe(path), golden_job)]
    _write(model, document, path)
    return path


def quantise(original: Path, sigmf: str, bodies: Sequence[bytes], path: Path) -> Path:
    """Write a quantised copy of a model with `heimdall model quantize`, which prints its report.

    It needs `--force`, because random weights shift the fixes more than trained ones do.

    Args:
        sigmf, bodies: the recordings to calibrate and compare on, which share their metadata.
    """
    with tempfile.TemporaryDirectory(prefix="heimdall-bench-") as folder:
        for number, body in enumerate(bodies):
            Path(folder, f"{number}.sigmf-meta").write_text(sigmf)
            Path(folder, f"{number}.sigmf-data").write_bytes(body)
        command = ["model", "quantize", str(original), folder, "-o", str(path), "--force"]
        subprocess.run([sys.executable, "-m", "heimdall_apps.cli", *command], check=True)
    return path


def contract(plan: ModelPlan) -> dict[str, Any]:
    """Return the model contract, without golden vectors."""
    latitude, longitude = NORTHWEST.origin
    slots = [
        {"id": s.id, "geolocation": {"type": "Point", "coordinates": [s.longitude_deg, s.latitude_deg, s.altitude_m]}}
        for s in NORTHWEST.sites
    ]
    whole = plan.receivers == len(slots)
    figures = {"n_fft": plan.n_fft, "hop": plan.hop, "n_mels": plan.n_mels}
    mel = LOG_MEL_INPUT | figures | {"frames": {"count": plan.frames}, "sample_rate": SAMPLE_RATE_HZ}
    return {
        "version": "1",
        "sample_rate": SAMPLE_RATE_HZ,
        "min_samples": plan.n_samples,
        "area": NORTHWEST.area_geojson,
        "level": "dbm",
        "receivers": {"slots": slots, "min_present": 3} if whole else {"set": {"max": plan.receivers}},
        "inputs": {"log_mel": mel, "receiver_mask": MASK_INPUT},
        "position": {
            "output": "position",
            "frame": "enu_m",
            "origin": {"latitude": latitude, "longitude": longitude},
            "axes": ["east", "north"],
            "scale": [1000.0, 1000.0],
        },
        "uncertainty": {"output": "cholesky", "kind": "cholesky", "of": "axis"},
        "card": {"data": "none: random weights, for measuring", "licence": "Apache-2.0"},
    }


def graph(plan: ModelPlan) -> onnx.ModelProto:
    """Build an ONNX graph that averages the spectrogram over time and applies dense layers.

    A tanh limits the position output to ±30 km. The Cholesky factor output has a positive diagonal.
    """
    rng = np.random.default_rng(SEED)
    constants: dict[str, NDArray[np.generic]] = {"last": np.array([2], np.int64)}
    channels = plan.backbone.channels if plan.backbone else plan.n_mels
    nodes = [
        *(plan.backbone.nodes(plan.receivers, constants, rng) if plan.backbone else []),
        helper.make_node("ReduceMean", ["maps" if plan.backbone else "log_mel"], ["bands"], axes=[3], keepdims=0),
        helper.make_node("Unsqueeze", ["receiver_mask", "last"], ["column"]),
        helper.make_node("Mul", ["bands", "column"], ["heard"]),
        helper.make_node("Flatten", ["heard"], ["layer0"]),
    ]
    sizes = [plan.receivers * channels, plan.width, *[plan.width] * plan.layers]
    for index, (before, after) in enumerate(pairwise(sizes)):
        nodes += _dense(constants, rng, index, (before, after))
    nodes += _heads(constants, rng, f"layer{len(sizes) - 1}", sizes[-1])
    shape: list[str | int | None] = ["batch", plan.receivers, plan.n_mels, plan.frames]
    model = helper.make_model(
        helper.make_graph(
            nodes,
            plan.name,
            [
                helper.make_tensor_value_info("log_mel", TensorProto.FLOAT, shape),
                helper.make_tensor_value_info("receiver_mask", TensorProto.FLOAT, ["batch", plan.receivers]),
            ],
            [
                helper.make_tensor_value_info("position", TensorProto.FLOAT, ["batch", 2]),
                helper.make_tensor_value_info("cholesky", TensorProto.FLOAT, ["batch", 3]),
            ],
            [numpy_helper.from_array(np.asarray(value), name) for name, value in constants.items()],
        ),
        opset_imports=[helper.make_opsetid("", OPSET)],
        ir_version=8,
    )
    onnx.checker.check_model(model)
    return model


def _dense(
    constants: dict[str, NDArray[np.generic]], rng: np.random.Generator, index: int, widths: tuple[int, int]
) -> list[onnx.NodeProto]:
    """A dense layer with ReLU."""
    source, target = f"layer{index}", f"layer{index + 1}"
    before, after = widths
    constants[f"{target}_weight"] = (rng.standard_normal((before, after), np.float32) / before**0.5).astype(np.float32)
    constants[f"{target}_bias"] = np.zeros(after, np.float32)
    return [
        helper.make_node("Gemm", [source, f"{target}_weight", f"{target}_bias"], [f"{target}_sum"]),
        helper.make_node("Relu", [f"{target}_sum"], [target]),
    ]


def _heads(
    constants: dict[str, NDArray[np.generic]], rng: np.random.Generator, source: str, width: int
) -> list[onnx.NodeProto]:
    for name, columns in (("place", 2), ("spread", 3)):
        constants[f"{name}_weight"] = (rng.standard_normal((width, columns)) / width**0.5).astype(np.float32)
        constants[f"{name}_bias"] = np.zeros(columns, np.float32)
    # l11 and l22 between 0.5 and 1.5 km, l21 between ±0.5 km.
    constants["reach"] = np.array([30.0], np.float32)
    constants["half"] = np.array([0.5], np.float32)
    constants["least"] = np.array([[1.0, 0.0, 1.0]], np.float32)
    return [
        helper.make_node("Gemm", [source, "place_weight", "place_bias"], ["place"]),
        helper.make_node("Tanh", ["place"], ["bounded"]),
        helper.make_node("Mul", ["bounded", "reach"], ["position"]),
        helper.make_node("Gemm", [source, "spread_weight", "spread_bias"], ["spread"]),
        helper.make_node("Tanh", ["spread"], ["narrow"]),
        helper.make_node("Mul", ["narrow", "half"], ["varied"]),
        helper.make_node("Add", ["varied", "least"], ["cholesky"]),
    ]


def _golden(recipe: Recipe, job: RawJob) -> dict[str, Any]:
    rows = recipe.infer(recipe.features([job]))
    return {
        "sigmf": json.loads(job.sigmf),
        "body": base64.b64encode(job.body).decode(),
        "expected": {name: values[0].tolist() for name, values in rows.items()},
        "rtol": 1e-3,
        "atol": 1e-2,
    }


def _write(model: onnx.ModelProto, document: dict[str, Any], path: Path) -> None:
    helper.set_model_props(model, {METADATA_KEY: json.dumps(document)})
    onnx.save(model, path)
