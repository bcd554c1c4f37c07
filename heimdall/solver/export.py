"""Write the solver as an ONNX file with its contract and golden vectors.

`python -m heimdall.solver.export` writes the built-in model; `heimdall model solver` writes a variant.
"""

import base64
import json
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import numpy as np
import onnx
from numpy.typing import NDArray

from heimdall.dsp.arrival.spec import Band, Weighting
from heimdall.geo.wgs84 import enu_to_wgs84, geodesic_distance_m
from heimdall.model.contract.document import METADATA_KEY, Golden, ModelContract
from heimdall.model.model import Model
from heimdall.model.session import OnnxSession, SessionOptions
from heimdall.solver import BUILTIN
from heimdall.solver.solver import COLUMNS, INPUT, NS_PER_KM, OUTPUTS, PLACES, Noise, build_anywhere
from heimdall.wire.sigmf import EXTENSION_NAME, EXTENSION_VERSION
from heimdall.wire.transmitter import Transmitter

RECEIVERS: Final = 16
CHECKS: Final = [
    {"flag": "inconsistent", "output": OUTPUTS[2], "below": 0.01, "false_alarm": 0.01},
    {"flag": "poor_geometry", "value": "dop", "above": 4.0},
]
GOLDEN_RATE_HZ: Final = 12_000.0
GOLDEN_PLACES: Final = {"rx0": (0.0, 0.0), "rx1": (300e3, 100e3), "rx2": (80e3, 350e3), "rx3": (-200e3, 150e3)}
GOLDEN_ORIGIN: Final = (46.5, 8.8)
_GUARD: Final = 64


def write_solver(  # noqa: PLR0913 - the options of `heimdall model solver`
    path: Path,
    *,
    bands: Sequence[Band] | None = None,
    max_lag_s: float | None = None,
    max_offset_hz: float | None = None,
    weighting: Weighting | None = None,
    time_sigma_ns: float | None = None,
    receivers: int = RECEIVERS,
    transmitter: Transmitter | None = None,  # noqa: ARG001
) -> Path:
    """Write the solver to one file. Without options, that is the built-in model.

    Args:
        path: of the ONNX file; its folder is created.
        bands: [low, high] of the signal in hertz from the centre frequency, ascending.
        max_lag_s: largest difference between two times of arrival.
        max_offset_hz: largest difference between two receivers' frequencies.
        weighting: `phat` gives all frequencies of the bands the same weight.
        time_sigma_ns: of a receiver's clock, if the job states none.
        receivers: largest number of receivers.
        transmitter: propagation and height for jobs that state none.

    Raises:
        ValueError: the options contradict each other; nothing is written.
    """
    timing = {
        "bands": [list(band) for band in bands or ((-5000.0, -5.0), (5.0, 5000.0))],
        "max_lag_s": max_lag_s or 3e-3,
        "max_offset_hz": max_offset_hz or 0.0,
        "weighting": weighting or "none",
        "time_sigma_ns": time_sigma_ns,
    }
    document = _contract(timing, receivers)
    contract = ModelContract.model_validate(document)
    graph = build_anywhere(receivers, Noise())
    with TemporaryDirectory() as folder:
        onnx.save(graph, bare := Path(folder, "graph.onnx"))
        model = Model.of(contract, OnnxSession(bare, SessionOptions()))
    document["golden"] = [_golden(model, golden_recording(contract))]
    graph.metadata_props.add(key=METADATA_KEY, value=json.dumps(document, separators=(",", ":")))
    path.parent.mkdir(parents=True, exist_ok=True)
    onnx.save(graph, path)
    return path


def receivers_input() -> dict[str, Any]:
    """The graph's input of arrivals. Unused rows are zeros, which means that the receiver hears nothing."""
    kilometres = [{"name": name, "scale": NS_PER_KM} for name in COLUMNS if name != "arrival_heard"]
    return {
        "feature": "receiver_features",
        "dtype": "float32",
        "axes": ["batch", "receiver", "column"],
        "fill": 0.0,
        "columns": [*kilometres, {"name": "arrival_heard"}],
    }


def _contract(timing: dict[str, Any], receivers: int) -> dict[str, Any]:
    bound = receivers_input()
    columns = [*bound["columns"], *({"name": name} for name in PLACES[:-1]), {"name": PLACES[-1], "scale": 1e3}]
    return {
        "version": "1",
        "min_samples": 64,
        "level": "dbfs",
        "receivers": {"set": {"max": receivers, "keep": "strongest"}, "min_present": 3},
        "timing": timing,
        "inputs": {INPUT: bound | {"columns": columns}},
        "position": {
            "output": OUTPUTS[0],
            "frame": "delta_deg",
            "origin": "centroid",
            "axes": ["longitude", "latitude"],
        },
        "uncertainty": {"output": OUTPUTS[1], "kind": "cholesky", "of": "axis"},
        "checks": CHECKS,
        "card": {"title": "Heimdall timing model for receivers anywhere", "data": "none", "licence": "Apache-2.0"},
    }


def _golden(model: Model, job: dict[str, Any]) -> dict[str, Any]:
    outputs, _, _ = model.reproduce(Golden(**job, expected={name: [] for name in model.contract.outputs}))
    return job | {"expected": {name: row.tolist() for name, row in outputs.items()}, "rtol": 1e-3, "atol": 1e-4}


def golden_recording(contract: ModelContract) -> dict[str, Any]:
    """Noise within the bands, received at places some hundred kilometres apart."""
    assert contract.timing is not None
    bands = contract.timing.bands
    rate = max(GOLDEN_RATE_HZ, 2.5 * max(abs(edge) for band in bands for edge in band))
    samples = int(np.ceil(4 * contract.timing.spec.required_s * rate))
    places = [enu_to_wgs84(*GOLDEN_ORIGIN, east, north) for east, north in GOLDEN_PLACES.values()]
    latitude, longitude = (float(axis) for axis in enu_to_wgs84(*GOLDEN_ORIGIN, 60e3, 140e3))
    delay_s = np.array([float(geodesic_distance_m(latitude, longitude, *place)) for place in places]) * NS_PER_KM / 1e12
    receivers = [
        {
            "id": name,
            "geolocation": {"type": "Point", "coordinates": [float(place[1]), float(place[0])]},
            "time_sigma_ns": 100.0,
        }
        for name, place in zip(GOLDEN_PLACES, places, strict=True)
    ]
    described = {
        "core:datatype": "ci8",
        "core:sample_rate": rate,
        "core:num_channels": len(receivers),
        "core:version": "1.2.0",
        "core:description": "Simulated: noise in the bands of the contract.",
        "core:extensions": [{"name": EXTENSION_NAME, "version": EXTENSION_VERSION, "optional": False}],
        "heimdall:receivers": receivers,
    }
    return {
        "sigmf": {"global": described, "captures": [{"core:sample_start": 0}], "annotations": []},
        "body": base64.b64encode(_noise(bands, delay_s - delay_s.mean(), samples, rate)).decode(),
    }


def _noise(bands: Sequence[Band], delay_s: NDArray[np.float64], samples: int, rate: float) -> bytes:
    rng = np.random.default_rng(7)
    whole = samples + 2 * _GUARD
    frequency_hz = np.fft.fftfreq(whole, 1 / rate)
    inside = np.any([(frequency_hz >= low) & (frequency_hz <= high) for low, high in bands], axis=0)
    sent = np.fft.fft(rng.standard_normal((whole, 2)) @ [1, 1j]) * inside
    heard = np.fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * delay_s[:, np.newaxis]))[:, _GUARD:-_GUARD]
    heard = heard / np.abs(heard).max() * 90 + rng.standard_normal((*heard.shape, 2)) @ [0.5, 0.5j]
    return np.rint(np.stack([heard.T.real, heard.T.imag], axis=-1)).astype(np.int8).tobytes()


if __name__ == "__main__":
    write_solver(BUILTIN)
