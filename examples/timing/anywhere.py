"""Write the solver for receivers anywhere as an ONNX file. The contract describes the signal's bands.

The time signal DCF77 without its carrier, with receivers up to 900 km apart:
  python -m examples.timing.anywhere --bands=-400,-5 --bands=5,400 --max-lag-ms 3 --weighting phat --out dcf77.onnx

Narrow-band FM, with receivers up to 150 km apart whose frequencies differ by up to 100 Hz:
  python -m examples.timing.anywhere --bands=-6000,6000 --max-lag-ms 0.5 --max-offset-hz 100 --out fm.onnx
"""

import argparse
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import onnx
import onnxruntime

from examples.timing.model_file import CHECKS, KM_M, receivers_input
from examples.training.card import LICENCE
from examples.training.features import FeaturePath
from examples.training.golden import golden
from examples.training.model_file import write_contract
from heimdall.geo.wgs84 import enu_to_wgs84, geodesic_distance_m
from heimdall.model.contract.document import ModelContract
from heimdall.simulation.propagation import SPEED_OF_LIGHT_M_S
from heimdall.simulation.scenes import EXTENSION, FreshScene
from heimdall.solver.solver import COLUMNS, INPUT, OUTPUTS, PLACES, Noise, build_anywhere

RECEIVERS: Final = 8
GOLDEN_RATE_HZ: Final = 12_000.0
GOLDEN_PLACES: Final = {"rx0": (0.0, 0.0), "rx1": (300e3, 100e3), "rx2": (80e3, 350e3), "rx3": (-200e3, 150e3)}
GOLDEN_ORIGIN: Final = (46.5, 8.8)
_GUARD: Final = 64


@dataclass(frozen=True, slots=True)
class Use:
    """What the model is used for.

    Attributes:
        bands: frequency bands of the signal, hertz from the centre frequency.
        max_lag_s: largest difference between two arrivals, seconds.
        max_offset_hz: largest frequency difference between two receivers.
        weighting: `none` or `phat`.
        receivers: maximum number of receivers.
    """

    bands: tuple[tuple[float, float], ...]
    max_lag_s: float
    max_offset_hz: float = 0.0
    weighting: str = "none"
    receivers: int = RECEIVERS


def contract(use: Use) -> dict[str, Any]:
    """The model contract, without golden vectors."""
    bound = receivers_input()
    columns = [*bound["columns"], *({"name": name} for name in PLACES[:-1]), {"name": PLACES[-1], "scale": KM_M}]
    assert len(columns) == len(COLUMNS) + len(PLACES)
    return {
        "version": "1",
        "min_samples": 64,
        "level": "dbfs",
        "receivers": {"set": {"max": use.receivers, "keep": "strongest"}, "min_present": 3},
        "timing": {
            "bands": [list(band) for band in use.bands],
            "max_lag_s": use.max_lag_s,
            "max_offset_hz": use.max_offset_hz,
            "weighting": use.weighting,
        },
        "inputs": {INPUT: bound | {"columns": columns}},
        "position": {
            "output": OUTPUTS[0],
            "frame": "delta_deg",
            "origin": "centroid",
            "axes": ["longitude", "latitude"],
        },
        "uncertainty": {"output": OUTPUTS[1], "kind": "cholesky", "of": "axis"},
        "checks": CHECKS,
        "card": {"title": "Heimdall timing model for receivers anywhere", "data": "none", "licence": LICENCE},
    }


def export(use: Use, path: Path) -> Path:
    """Write the solver, its contract and a golden vector to one file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    onnx.save(build_anywhere(use.receivers, Noise()), path)
    document = contract(use)
    session = onnxruntime.InferenceSession(path, providers=["CPUExecutionProvider"])
    features = FeaturePath(ModelContract.model_validate(document))
    document["golden"] = [golden(session, features, golden_scene(use), OUTPUTS, atol=1e-4)]
    write_contract(path, document)
    return path


def golden_scene(use: Use) -> FreshScene:
    """Noise within the bands, received at places some hundred kilometres apart."""
    rng = np.random.default_rng(7)
    spec = ModelContract.model_validate(contract(use)).timing
    assert spec is not None
    rate = max(GOLDEN_RATE_HZ, 2.5 * max(abs(edge) for band in use.bands for edge in band))
    samples = int(np.ceil(4 * spec.spec.required_s * rate))
    places = [enu_to_wgs84(*GOLDEN_ORIGIN, east, north) for east, north in GOLDEN_PLACES.values()]
    latitude, longitude = (float(axis) for axis in enu_to_wgs84(*GOLDEN_ORIGIN, 60e3, 140e3))
    delay_s = np.array([float(geodesic_distance_m(latitude, longitude, *place)) for place in places])
    delay_s /= SPEED_OF_LIGHT_M_S
    delay_s -= delay_s.mean()
    heard = _heard(use, delay_s, samples, rate, rng)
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
        "core:extensions": [EXTENSION],
        "heimdall:receivers": receivers,
    }
    metadata = {"global": described, "captures": [{"core:sample_start": 0}], "annotations": []}
    return FreshScene(metadata, heard, latitude, longitude)


def _heard(use: Use, delay_s: np.ndarray, samples: int, rate: float, rng: np.random.Generator) -> bytes:
    whole = samples + 2 * _GUARD
    frequency_hz = np.fft.fftfreq(whole, 1 / rate)
    inside = np.any([(frequency_hz >= low) & (frequency_hz <= high) for low, high in use.bands], axis=0)
    sent = np.fft.fft(rng.standard_normal((whole, 2)) @ [1, 1j]) * inside
    heard = np.fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * delay_s[:, np.newaxis]))[:, _GUARD:-_GUARD]
    heard = heard / np.abs(heard).max() * 90 + rng.standard_normal((*heard.shape, 2)) @ [0.5, 0.5j]
    return np.rint(np.stack([heard.T.real, heard.T.imag], axis=-1)).astype(np.int8).tobytes()


def _band(text: str) -> tuple[float, float]:
    low, high = text.split(",")
    return float(low), float(high)


def main() -> None:
    """Write one model file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--bands",
        type=_band,
        action="append",
        required=True,
        metavar="LOW,HIGH",
        help="frequencies of the signal, in hertz from the centre of the recording; repeatable. Exclude carriers, "
        "which have no timing information",
    )
    parser.add_argument(
        "--max-lag-ms",
        type=float,
        required=True,
        help="largest difference between two times of arrival: 1 ms per 300 km between receivers, plus clock errors",
    )
    parser.add_argument(
        "--max-offset-hz",
        type=float,
        default=0.0,
        help="largest frequency difference between two receivers; 0 if GPS controls their frequencies (default)",
    )
    parser.add_argument(
        "--weighting",
        choices=["none", "phat"],
        default="none",
        help="phat: all frequencies count equally, however strong (default: none)",
    )
    parser.add_argument("--receivers", type=int, default=RECEIVERS, help="largest number of receivers (default: 8)")
    parser.add_argument("--out", type=Path, required=True, help="the ONNX file to write")
    given = parser.parse_args()
    use = Use(tuple(given.bands), given.max_lag_ms / 1e3, given.max_offset_hz, given.weighting, given.receivers)
    print(f"written: {export(use, given.out)}")


if __name__ == "__main__":
    main()
