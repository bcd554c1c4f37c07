"""Small ONNX graphs with contracts, for unit tests of loading, sessions and results.

Every graph reads a log-mel spectrogram and a mask, and computes

    position = POSITION + mean(spectrogram) · SLOPE,  uncertainty = constants

so that its outputs can be checked by hand. `Shape` holds the options for variants of this graph.
"""

import base64
import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.features.receiver_rows import AssignedCapture, ReceiverRows
from heimdall.inference.features.tensors import FeaturePlan
from tests.support import models
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.versions import ModelVersion, VersionRecord

OPSET = 17
SAMPLE_RATE = 48_000.0
RECEIVERS, MELS, FRAMES = 3, 8, 4
MIN_SAMPLES = 160
POSITION = (45.0, 7.6)
SLOPE = (1e-3, 2e-3)
SIGMA_DEG = (0.01, 0.02)

MEL_AXES = ["batch", "receiver", "mel", "frame"]


@dataclass(frozen=True)
class Shape:
    """Options for building a test ONNX graph.

    Attributes:
        uncertainty: the constant uncertainty output, one value per component.
        position: constant part of the position.
        mel, mask: names of the inputs. If `mask` is empty, the graph has no mask input.
        mel_type, mel_shape: type and shape of the spectrogram.
        fails_above: if set, inference fails when an item's mean spectrogram value exceeds this.
        fails_from_batch: if set, inference fails for batches of at least this size.
        confidence: if set, the graph has a confidence output with this constant value.
        position_columns: number of columns of the position output.
    """

    uncertainty: Sequence[float] = SIGMA_DEG
    position: Sequence[float] = POSITION
    mel: str = "mel"
    mask: str = "mask"
    mel_type: int = TensorProto.FLOAT
    mel_shape: Sequence[str | int] = ("batch", RECEIVERS, MELS, FRAMES)
    fails_above: float | None = None
    fails_from_batch: int | None = None
    confidence: float | None = None
    position_columns: int = 2


LINEAR = Shape()
ANSWERS_NAN = Shape(position=(float("nan"), 7.6))


def graph(shape: Shape = LINEAR) -> onnx.ModelProto:
    """Build a test ONNX model with the options in `shape`."""
    constants: dict[str, Any] = {
        "slope": np.array([SLOPE], np.float32),
        "constant": np.array([shape.position], np.float32),
        "uncertain": np.array([shape.uncertainty], np.float32),
        "nothing": np.zeros((1, len(shape.uncertainty)), np.float32),
        "last": np.array([1], np.int64),
        "repeat": np.array([1, shape.position_columns // 2], np.int64),
    }
    axes = list(range(1, len(shape.mel_shape)))
    nodes = [
        helper.make_node("Cast", [shape.mel], ["single"], to=TensorProto.FLOAT),
        helper.make_node("ReduceMean", ["single"], ["mean"], axes=axes, keepdims=0),
        *_failing(shape, constants),
        helper.make_node("Unsqueeze", ["safe", "last"], ["column"]),
        helper.make_node("Mul", ["column", "slope"], ["moved"]),
        helper.make_node("Add", ["moved", "constant"], ["two"]),
        helper.make_node("Tile", ["two", "repeat"], ["position"]),
        helper.make_node("Mul", ["column", "nothing"], ["none"]),
        helper.make_node("Add", ["none", "uncertain"], ["uncertainty"]),
    ]
    outputs = {"position": shape.position_columns, "uncertainty": len(shape.uncertainty)}
    if shape.confidence is not None:
        constants |= {"sure": np.array([[shape.confidence]], np.float32), "zero": np.zeros((1, 1), np.float32)}
        nodes += [
            helper.make_node("Mul", ["column", "zero"], ["zeros"]),
            helper.make_node("Add", ["zeros", "sure"], ["confidence"]),
        ]
        outputs["confidence"] = 1
    inputs = [helper.make_tensor_value_info(shape.mel, shape.mel_type, list(shape.mel_shape))]
    if shape.mask:
        inputs.append(helper.make_tensor_value_info(shape.mask, TensorProto.BOOL, ["batch", RECEIVERS]))
    model = helper.make_model(
        helper.make_graph(
            nodes,
            "linear",
            inputs,
            [
                helper.make_tensor_value_info(name, TensorProto.FLOAT, ["batch", columns])
                for name, columns in outputs.items()
            ],
            [numpy_helper.from_array(np.asarray(value), name) for name, value in constants.items()],
        ),
        opset_imports=[helper.make_opsetid("", OPSET)],
        ir_version=8,
    )
    onnx.checker.check_model(model)
    return model


def _failing(shape: Shape, constants: dict[str, Any]) -> list[onnx.NodeProto]:
    """Return ONNX nodes that make inference fail with an index error under the conditions set in `shape`.

    When those conditions are not met, the nodes just copy the tensor named `mean` to the tensor named `safe`.
    """
    if shape.fails_above is not None:
        constants |= {"limit": np.float32(shape.fails_above), "table": np.zeros(1, np.float32)}
        return [
            helper.make_node("Greater", ["mean", "limit"], ["over"]),
            helper.make_node("Cast", ["over"], ["index"], to=TensorProto.INT64),
            helper.make_node("Gather", ["table", "index"], ["found"]),
            helper.make_node("Add", ["mean", "found"], ["safe"]),
        ]
    if shape.fails_from_batch is not None:
        constants |= {"table": np.zeros(shape.fails_from_batch, np.float32)}
        return [
            helper.make_node("Shape", ["mean"], ["items"]),
            helper.make_node("Gather", ["table", "items"], ["found"]),
            helper.make_node("Add", ["mean", "found"], ["safe"]),
        ]
    return [helper.make_node("Identity", ["mean"], ["safe"])]


def contract(**changes: Any) -> dict[str, Any]:
    """Return the default test graph's contract, without golden vectors. `changes` replace top-level fields."""
    document: dict[str, Any] = {
        "version": "1",
        "sample_rate": SAMPLE_RATE,
        "min_samples": MIN_SAMPLES,
        "area": [5.0, 43.0, 10.0, 47.0],
        "receivers": {"set": {"max": RECEIVERS, "keep": "strongest"}, "min_present": 1},
        "inputs": {"mel": mel_input(), "mask": mask_input()},
        "position": {"output": "position", "frame": "wgs84_deg", "axes": ["latitude", "longitude"]},
        "uncertainty": {"output": "uncertainty", "kind": "sigma"},
        "card": {"accuracy": 1500.0, "training_samples": 12, "licence": "none"},
    }
    return document | changes


def mel_input(**changes: Any) -> dict[str, Any]:
    """Return the contract entry for the default test graph's spectrogram input."""
    document: dict[str, Any] = {
        "feature": "log_mel",
        "axes": MEL_AXES,
        "n_fft": 64,
        "hop": 32,
        "n_mels": MELS,
        "fmin": -SAMPLE_RATE / 2,
        "fmax": SAMPLE_RATE / 2,
        "sample_rate": SAMPLE_RATE,
        "mel_scale": "linear",
        "power_scale": "1/n_fft",
        "floor": {"kind": "add", "value": 1e-6},
        "frames": {"count": FRAMES},
        "receiver_padding": "repeat",
    }
    return document | changes


def mask_input(**changes: Any) -> dict[str, Any]:
    """Return the contract entry for the default test graph's mask input."""
    document: dict[str, Any] = {
        "feature": "receiver_mask",
        "dtype": "bool",
        "axes": ["batch", "receiver"],
        "true_means": "present",
    }
    return document | changes


def tone(seed: int = 0, *, n: int = 256, channels: int = 1, amplitude: float = 0.5) -> bytes:
    """Generate a noisy tone as cf32_le, with a default length that suits these graphs."""
    return models.tone(seed, n=n, channels=channels, amplitude=amplitude)


def receivers(n: int, **fields: Any) -> list[dict[str, Any]]:
    """Build receivers `rx0`, `rx1`, …, ten kilometres apart."""
    return [
        {"id": f"rx{i}", "geolocation": {"type": "Point", "coordinates": [7.5 + 0.1 * i, 45.0 + 0.05 * i]}} | fields
        for i in range(n)
    ]


def metadata(channels: int = 1, **changes: Any) -> dict[str, Any]:
    """Return SigMF metadata for the samples that `tone` generates."""
    info: dict[str, Any] = {
        "core:datatype": "cf32_le",
        "core:sample_rate": SAMPLE_RATE,
        "core:num_channels": channels,
        "core:extensions": [{"name": "heimdall", "version": "1.0.0", "optional": False}],
        "heimdall:receivers": receivers(channels),
    }
    capture = {"core:frequency": 145.5e6, "core:datetime": "2026-01-01T00:00:00.123456789Z"}
    return {"global": info | changes, "captures": [capture]}


def iq_golden(document: dict[str, Any], shape: Shape = LINEAR) -> dict[str, Any]:
    """Build a golden vector with IQ input, computing its expected output with NumPy."""
    channels = 2
    body = tone(1, channels=channels)
    iq = np.frombuffer(body, "<c8").reshape(-1, channels).T.copy()
    plan = FeaturePlan(ModelContract.model_validate(document))
    tensors = plan.allocate(1, iq.shape[1])
    assigned = ReceiverRows((*range(channels), *[-1] * (RECEIVERS - channels)), (), None)
    capture = _Capture(iq)
    plan.fill(tensors, 0, AssignedCapture(capture, assigned))  # type: ignore[arg-type]
    mean = float(tensors[shape.mel].astype(np.float64).mean())
    return {
        "sigmf": metadata(channels),
        "body": base64.b64encode(body).decode(),
        "expected": {"position": answer(mean, shape), "uncertainty": list(shape.uncertainty)},
    }


def tensor_golden(shape: Shape = LINEAR, level: float = -20.0) -> dict[str, Any]:
    """Build a golden vector whose input is a constant spectrogram tensor."""
    mel = np.full([1, *(n for n in shape.mel_shape if isinstance(n, int))], level)
    tensors = {shape.mel: mel.tolist()} | ({shape.mask: [[True] * RECEIVERS]} if shape.mask else {})
    return {
        "tensors": tensors,
        "expected": {"position": [answer(level, shape)], "uncertainty": [list(shape.uncertainty)]},
    }


def answer(mean: float, shape: Shape = LINEAR) -> list[float]:
    """Return the position that the test graph outputs for a given mean spectrogram value."""
    return [constant + mean * slope for constant, slope in zip(shape.position, SLOPE, strict=True)]


def write(directory: Path, shape: Shape = LINEAR, *, inside: Any = None, beside: Any = None) -> VersionRecord:
    """Write `model.onnx` with its contract inside or next to it, and return its registry record.

    Args:
        directory: where to write the model.
        shape: options for the graph.
        inside: contract to embed in the model's metadata, as a dict or text.
        beside: contract to write to `contract.json`, as a dict or text.
    """
    model = graph(shape)
    if inside is not None:
        helper.set_model_props(model, {METADATA_KEY: inside if isinstance(inside, str) else json.dumps(inside)})
    onnx.save(model, directory / "model.onnx")
    if beside is not None:
        (directory / "contract.json").write_text(beside if isinstance(beside, str) else json.dumps(beside))
    return record("sha256:" + hashlib.sha256((directory / "model.onnx").read_bytes()).hexdigest())


def record(digest: str | None, **changes: Any) -> VersionRecord:
    """Build the model registry's record of a model version."""
    plain = VersionRecord(
        name="heimdall",
        version="7",
        alias="production",
        digest=digest,
        source="models:/heimdall/7",
        run_id="r",
        created_ms=1_700_000_000_000,
        metrics={"accuracy": 99.0},
    )
    return replace(plain, **changes)


def load(directory: Path, shape: Shape = LINEAR, *, version: str = "7", **changes: Any) -> ModelVersion:
    """Write a test graph and load it as a model version. `changes` replace fields of its contract."""
    document = contract(**changes)
    written = replace(write(directory, shape, beside=document), version=version)
    return load_version(directory, written, LoadOptions(2, require_golden=False))


@dataclass(frozen=True)
class _Capture:
    samples: Any
    receivers: tuple[Any, ...] = ()
    sample_rate: float = SAMPLE_RATE
    center_frequency_hz: float | None = None
    clipped: bool = False
    level: str = "dbfs"
