"""Data types for test models with reference implementations, and a generator of their input recordings."""

import base64
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from numpy.typing import NDArray
from onnx import helper

METADATA_KEY = "heimdall.contract"
OPSET = 14
RATE = 50_000.0
SAMPLES = 10_000
AREA = [6.738, 43.895, 9.623, 45.978]
PLANE = (111_000.0, 78_000.0)
"""Metres per degree of latitude and longitude in the flat-earth approximation used to train the triangulation model."""
PRESENT_FROM_DB = 10.0
MOST = 10
"""The receiver limit shared by most of the test models."""

Array = NDArray[np.float64]
Raw = dict[str, Array]
RECEIVER_AXES = ["batch", "receiver"]
COLUMN_AXES = ["batch", "receiver", "column"]


@dataclass(frozen=True)
class Place:
    """A receiver, with its position in degrees, altitude in metres and full-scale power in dBm."""

    name: str
    latitude: float
    longitude: float
    altitude: float
    full_scale_dbm: float


NETWORK = (
    Place("Giaveno", 45.03, 7.27, 600, -50),
    Place("Montanaro", 45.234, 7.857, 300, -55),
    Place("Torino", 45.044, 7.672, 250, -45),
    Place("Coazze", 45.048, 7.238, 700, -60),
    Place("Passo dei Giovi", 44.561, 8.956, 480, -52),
    Place("Genova", 44.395, 8.956, 100, -48),
    Place("Milano-Baggio", 45.478, 9.123, 120, -58),
)
FIELD = tuple(Place(f"field-{i}", 44.2 + 0.13 * i, 7.1 + 0.19 * i, 50.0 * i, -44.0 - 2 * i) for i in range(7))
EVERYBODY = NETWORK + FIELD


@dataclass(frozen=True)
class Scene:
    """Simultaneous recordings from several receivers.

    Attributes:
        iq: complex64 samples of shape (receivers, samples).
        places: the receiver that recorded each row of `iq`.
    """

    iq: NDArray[np.complex64]
    places: tuple[Place, ...]

    def of(self, rows: Sequence[int]) -> Scene:
        """Return a scene with only the receivers at the given row indices."""
        return Scene(self.iq[list(rows)], tuple(self.places[row] for row in rows))

    def body(self) -> bytes:
        """Encode as cf32_le, channels interleaved."""
        return self.iq.T.astype("<c8").tobytes()

    def sigmf(self) -> dict[str, Any]:
        """Return the SigMF metadata of the recording."""
        receivers = [
            {
                "id": place.name,
                "geolocation": {"type": "Point", "coordinates": [place.longitude, place.latitude, place.altitude]},
                "full_scale_dbm": place.full_scale_dbm,
            }
            for place in self.places
        ]
        info = {
            "core:datatype": "cf32_le",
            "core:sample_rate": RATE,
            "core:version": "1.2.0",
            "core:num_channels": len(self.places),
            "core:extensions": [{"name": "heimdall", "version": "1.0.0", "optional": False}],
            "heimdall:receivers": receivers,
        }
        return {"global": info, "captures": [{"core:sample_start": 0, "core:frequency": 145.5e6}], "annotations": []}


def scene(seed: int, places: Sequence[Place], samples: int = SAMPLES) -> Scene:
    """Generate a fading, modulated carrier at a random level for each receiver. Some receivers get only noise."""
    rng = np.random.default_rng(seed)
    time = np.arange(samples)
    rows = []
    for _ in places:
        offset = rng.integers(-8, 9) / samples
        fading = 0.2 + np.sin(np.pi * (time / samples + rng.uniform(-0.4, 0.4))) ** 2
        envelope = fading * (1 + 0.5 * np.cos(2 * np.pi * rng.uniform(0.01, 0.05) * time))
        noise = (rng.normal(size=samples) + 1j * rng.normal(size=samples)) * 0.1
        carrier = envelope * np.exp(2j * np.pi * (offset * time + rng.uniform()))
        signal = carrier + noise if rng.uniform() < 0.8 else noise
        rows.append(signal * 10 ** (rng.uniform(-60, -10) / 20))
    return Scene(np.array(rows, dtype=np.complex64), tuple(places))


@dataclass(frozen=True)
class Expected:
    """An expected fix, with its position in degrees and its east/north error covariance in square metres."""

    latitude: float
    longitude: float
    covariance: Array


@dataclass(frozen=True)
class Family:
    """A test model together with a NumPy reference implementation.

    Attributes:
        contract: the model contract, without golden vectors.
        graph: the ONNX model.
        capacity: maximum number of receivers, or None if each receiver has a fixed slot.
        raw: function that computes the graph's outputs for a scene of at most `capacity` receivers.
        read: function that converts those outputs to a fix.
        tolerance: absolute tolerance of the golden vectors.
        in_dbm: whether levels are in dBm at the antenna rather than relative to full scale.
    """

    name: str
    contract: dict[str, Any]
    graph: onnx.ModelProto
    capacity: int | None
    raw: Callable[[Scene], Raw]
    read: Callable[[Raw, Scene], Expected]
    tolerance: float
    in_dbm: bool = False

    def kept(self, heard: Scene) -> list[int]:
        """Return the row indices of the strongest receivers, at most `capacity` of them, in their original order."""
        level = np.mean(np.abs(heard.iq.astype(np.complex128)) ** 2, axis=1)
        if self.in_dbm:
            level = level * [10 ** (place.full_scale_dbm / 10) for place in heard.places]
        return sorted(np.argsort(-level)[: self.capacity].tolist())

    def expected(self, heard: Scene) -> Expected:
        """Compute the fix that a worker should return for a scene."""
        taken = heard.of(self.kept(heard))
        return self.read(self.raw(taken), taken)

    def golden(self, heard: Scene) -> dict[str, Any]:
        """Build a golden vector from a scene's IQ data and the reference outputs."""
        return {
            "sigmf": heard.sigmf(),
            "body": base64.b64encode(heard.body()).decode(),
            "expected": {name: row.tolist() for name, row in self.raw(heard).items()},
            "rtol": 0.0,
            "atol": self.tolerance,
        }

    def with_contract(self, **changes: Any) -> Family:
        """Return a copy of this model with some contract fields replaced."""
        return replace(self, contract=self.contract | changes)

    def document(self) -> dict[str, Any]:
        """Return the model contract with two golden vectors, which use two receivers and the most receivers allowed."""
        many = self.capacity or len(NETWORK)
        scenes = [scene(101, NETWORK[1:3], 5000), scene(102, EVERYBODY[:many], 2100)]
        return self.contract | {"golden": [self.golden(heard) for heard in scenes]}

    def write(self, path: Path) -> Path:
        """Save the ONNX model with the contract embedded in its metadata."""
        model = onnx.ModelProto()
        model.CopyFrom(self.graph)
        helper.set_model_props(model, {METADATA_KEY: json.dumps(self.document())})
        onnx.checker.check_model(model)
        onnx.save(model, path)
        return path
