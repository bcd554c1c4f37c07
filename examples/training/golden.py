"""Create golden vectors, which pair a test recording with the outputs that the model must give for it."""

import base64
from collections.abc import Sequence
from typing import Any

import numpy as np
import onnxruntime

from examples.training.features import capture_of
from examples.training.model_file import OUTPUTS
from heimdall import Preprocessor
from heimdall.simulation.scenes import FreshScene


def first_channels(scene: FreshScene, count: int) -> FreshScene:
    """Keep only the first `count` receivers' channels of a simulated recording in SigMF's `ci8` format."""
    described = scene.metadata["global"]
    codes = np.frombuffer(scene.body, np.int8).reshape(-1, described["core:num_channels"], 2)
    kept = described | {
        "core:num_channels": count,
        "heimdall:receivers": described["heimdall:receivers"][:count],
    }
    body = np.ascontiguousarray(codes[:, :count]).tobytes()
    return scene._replace(metadata=scene.metadata | {"global": kept}, body=body)


def golden(
    session: onnxruntime.InferenceSession,
    preprocess: Preprocessor,
    scene: FreshScene,
    outputs: Sequence[str] = OUTPUTS,
    atol: float = 1e-2,
) -> dict[str, Any]:
    """Build a golden vector from a recording and the model's outputs, which are stored without a batch axis."""
    rows = session.run(outputs, preprocess.batch([capture_of(scene)]))
    return {
        "sigmf": scene.metadata,
        "body": base64.b64encode(scene.body).decode(),
        "expected": {name: row[0].tolist() for name, row in zip(outputs, rows, strict=True)},
        "rtol": 1e-3,
        "atol": atol,
    }
