"""Export a trained model as one ONNX file that includes its contract, golden vectors and evaluation data."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import onnx
import onnxruntime

from examples.powder.graph import build
from examples.powder.iq import SAMPLE_RATE_HZ, SAMPLES, as_ci16, receive
from examples.powder.survey import Array
from examples.powder.training import MIN_PRESENT, Locator
from examples.training.features import MASK_INPUT
from examples.training.golden import golden
from examples.training.model_file import INPUTS, OUTPUTS, write_contract
from heimdall import Preprocessor
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.simulation.scenes import EXTENSION, FreshScene

CENTRE_FREQUENCY_HZ: Final = 462.7e6
SOURCE: Final = "https://doi.org/10.5281/zenodo.7259895"
N_FFT: Final = 200
HOP: Final = 50
# Triangles every 500 Hz sum to a flat band of 5.5 kHz with sloping edges, which passes as much noise as the campaign's
# 6 kHz filter.
BANDS: Final = 12
BAND_EDGE_HZ: Final = 3_250.0
MEAN_DB: Final = -80.0
STD_DB: Final = 25.0
_MARGIN_DEG: Final = 0.005
GOLDEN_SEED: Final = 7


@dataclass(frozen=True)
class Campus:
    """The fixed receivers on the POWDER campus, in the order in which the model's input lists them.

    Attributes:
        ids: receiver ids (R).
        latitude_deg: latitudes (R,).
        longitude_deg: longitudes (R,).
        noise_db: noise floors in the 6 kHz filter (R,).
    """

    ids: tuple[str, ...]
    latitude_deg: Array
    longitude_deg: Array
    noise_db: Array

    @property
    def origin(self) -> tuple[float, float]:
        """Origin of the local frame: the receivers' mean latitude and longitude, rounded to 0.0001°."""
        return round(float(np.mean(self.latitude_deg)), 4), round(float(np.mean(self.longitude_deg)), 4)

    def to_enu_m(self, latitude_deg: Array, longitude_deg: Array) -> Array:
        """Convert latitudes and longitudes to metres east and north of the origin, with shape (n, 2)."""
        return np.column_stack(wgs84_to_enu(*self.origin, latitude_deg, longitude_deg))

    def receiver(self, index: int) -> dict[str, Any]:
        """Describe one receiver in the format used by `heimdall:receivers` and by the model contract."""
        place = [float(self.longitude_deg[index]), float(self.latitude_deg[index])]
        return {"id": self.ids[index], "geolocation": {"type": "Point", "coordinates": place}}


def contract(campus: Campus, scale: float, card: dict[str, Any]) -> dict[str, Any]:
    """The model contract, without golden vectors."""
    latitude, longitude = campus.origin
    return {
        "version": "1",
        "sample_rate": SAMPLE_RATE_HZ,
        "min_samples": SAMPLES,
        "area": _area(campus),
        "level": "dbfs",
        "receivers": {"slots": [campus.receiver(i) for i in range(len(campus.ids))], "min_present": MIN_PRESENT},
        "inputs": dict(zip(INPUTS, (_LOG_MEL, MASK_INPUT), strict=True)),
        "position": {
            "output": OUTPUTS[0],
            "frame": "enu_m",
            "origin": {"latitude": latitude, "longitude": longitude},
            "axes": ["east", "north"],
            "scale": [1e3, 1e3],
        },
        "uncertainty": {"output": OUTPUTS[1], "kind": "cholesky", "of": "axis", "scale": scale},
        "card": card | {"noise_db": dict(zip(campus.ids, campus.noise_db.round(2).tolist(), strict=True))},
    }


_LOG_MEL: Final[dict[str, Any]] = {
    "feature": "log_mel",
    "dtype": "float32",
    "axes": ["batch", "receiver", "mel", "frame"],
    "fill": 0.0,
    "signal": "iq",
    "n_fft": N_FFT,
    "hop": HOP,
    "window": "hann",
    "sides": "two",
    "n_mels": BANDS,
    "fmin": -BAND_EDGE_HZ,
    "fmax": BAND_EDGE_HZ,
    "sample_rate": SAMPLE_RATE_HZ,
    "mel_scale": "linear",
    "filter_norm": "none",
    "power_scale": "1/n_fft",
    "floor": {"kind": "add", "value": 1e-13},
    "log": "db",
    "normalise": {"kind": "fixed", "mean": MEAN_DB, "std": STD_DB},
    "frames": {"count": 1 + (SAMPLES - N_FFT) // HOP, "place": "start", "pad": "edge"},
    "receiver_padding": "fill",
}


def _area(campus: Campus) -> list[float]:
    west, east = campus.longitude_deg.min() - _MARGIN_DEG, campus.longitude_deg.max() + _MARGIN_DEG
    south, north = campus.latitude_deg.min() - _MARGIN_DEG, campus.latitude_deg.max() + _MARGIN_DEG
    return [round(float(edge), 4) for edge in (west, south, east, north)]


def sigmf_of(campus: Campus, present: Sequence[int], description: str) -> dict[str, Any]:
    """Return the SigMF metadata for a recording made by a subset of the campus's receivers.

    There is no `core:datetime`, because the data set does not give the time zone.
    """
    return {
        "global": {
            "core:datatype": "ci16_le",
            "core:sample_rate": SAMPLE_RATE_HZ,
            "core:num_channels": len(present),
            "core:version": "1.2.0",
            "core:description": description,
            "core:extensions": [EXTENSION],
            "heimdall:receivers": [campus.receiver(index) for index in present],
        },
        "captures": [{"core:sample_start": 0, "core:frequency": CENTRE_FREQUENCY_HZ}],
        "annotations": [],
    }


def export(locator: Locator, campus: Campus, card: dict[str, Any], path: Path) -> Path:
    """Write a trained ensemble to an ONNX file, together with its contract and golden vectors."""
    path.parent.mkdir(parents=True, exist_ok=True)
    model = build(locator.ensemble, locator.sites_km, (BANDS, MEAN_DB, STD_DB, N_FFT))
    onnx.save(model, path)
    document = contract(campus, locator.scale, card)
    preprocess = Preprocessor(document)
    session = onnxruntime.InferenceSession(path, providers=["CPUExecutionProvider"])
    document["golden"] = [golden(session, preprocess, scene, atol=2e-3) for scene in _golden_scenes(campus)]
    write_contract(path, document)
    return path


def _golden_scenes(campus: Campus) -> list[FreshScene]:
    """Synthesise two recordings for the golden vectors.

    One uses nearly all receivers, and the other uses the fewest that the model accepts.
    """
    rng = np.random.default_rng(GOLDEN_SEED)
    scenes = []
    for count in (min(12, len(campus.ids)), MIN_PRESENT):
        present = np.sort(rng.choice(len(campus.ids), count, replace=False))
        iq = receive(rng.uniform(-90.0, -45.0, count), campus.noise_db[present], rng)
        scenes.append(FreshScene(sigmf_of(campus, present.tolist(), "Golden vector."), as_ci16(iq), 0.0, 0.0))
    return scenes


def campus_of(document: dict[str, Any]) -> Campus:
    """Read the receivers from a model file's contract."""
    slots = document["receivers"]["slots"]
    places = np.array([slot["geolocation"]["coordinates"] for slot in slots], np.float64)
    ids = tuple(str(slot["id"]) for slot in slots)
    noise_db = np.array([document["card"]["noise_db"][name] for name in ids], np.float64)
    return Campus(ids, places[:, 1], places[:, 0], noise_db)
