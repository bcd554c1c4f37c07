"""Write a receiver network's TDOA solver as an ONNX file with its contract and golden vectors.

    python -m examples.timing.model_file

The file is `examples/models/<network>-timing.onnx`; nothing is trained. Its out-of-distribution check is copied from
`<network>.onnx`, to which `python -m examples.training.familiar` adds it.
"""

import argparse
import base64
import math
from pathlib import Path
from typing import Any, Final

import numpy as np

from examples.training.card import LICENCE
from examples.training.golden import first_channels
from examples.training.model_file import contract as power_contract
from examples.training.model_file import read_contract
from heimdall.inference.builtin.export import solver_contract, write_model
from heimdall.inference.builtin.solver import VOICE, build
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S
from heimdall.simulation.network import NETWORKS, Network
from heimdall.simulation.scenes import FreshScene, fresh_scenes
from heimdall.simulation.simulator import RECEIVER_SIGMA_PPM

MODELS: Final = Path(__file__).parent.parent / "models"
# The band of an FM voice, with room for the error of the transmitter's oscillator.
BANDS: Final = [[-8_000.0, 8_000.0]]
WORST_CLOCK_S: Final = 1e-6
MIN_SAMPLES: Final = 512
HEIGHT_SIGMA_M: Final = 10.0
GOLDEN_SAMPLES: Final = 1024
GOLDEN_SEED: Final = 21
_SIGMAS: Final = 4.0
_OFFSETS: Final = 6.0


def timing(network: Network) -> dict[str, Any]:
    """Return the model contract's `timing` section, which specifies how times of arrival are measured."""
    places = network.site_positions_m[:, :2]
    longest_m = float(np.hypot(*(places[:, np.newaxis] - places).transpose(2, 0, 1)).max())
    lag_us = 1e6 * (longest_m / SPEED_IN_AIR_M_S + _SIGMAS * WORST_CLOCK_S)
    offset_hz = _OFFSETS * RECEIVER_SIGMA_PPM * 1e-6 * network.frequency_hz
    return {
        "bands": BANDS,
        "max_lag_s": math.ceil(lag_us / 10) / 1e5,
        "window": "tukey",
        "max_offset_hz": math.ceil(offset_hz / 10) * 10.0,
    }


def contract(network: Network) -> dict[str, Any]:
    """The model contract, without golden vectors."""
    latitude, longitude = network.origin
    solver = solver_contract({"latitude": latitude, "longitude": longitude})
    return {
        **power_contract(network, 1.0),
        **solver,
        "min_samples": MIN_SAMPLES,
        "timing": timing(network),
        "transmitter": {"height_m": network.ground_m, "height_sigma_m": HEIGHT_SIGMA_M},
        "checks": [*solver["checks"], *familiarity(network)],
        "card": {"data": "simulated", "licence": LICENCE, "title": f"Heimdall timing model, network {network.name}"},
    }


def familiarity(network: Network) -> list[dict[str, Any]]:
    """Copy the out-of-distribution check from the received-power model of the same receiver network.

    The check suits the TDOA model too, because both models get the same recordings.
    """
    checks: list[dict[str, Any]] = read_contract(MODELS / f"{network.name}.onnx").get("checks", [])
    return [check for check in checks if check["flag"] == "unfamiliar"]


def export(network: Network, path: Path) -> Path:
    """Write the solver, its contract and its golden vectors to one file."""
    jobs = [
        {"sigmf": scene.metadata, "body": base64.b64encode(scene.body).decode()} for scene in golden_scenes(network)
    ]
    return write_model(path, build(len(network.sites), VOICE), contract(network), jobs)


def golden_scenes(network: Network) -> list[FreshScene]:
    """Simulate two small recordings for the golden vectors.

    One uses most of the receivers, and the other uses the fewest that the model accepts.
    """
    first, second = fresh_scenes(network, 2, GOLDEN_SEED, "ci8", samples=GOLDEN_SAMPLES)
    return [first, first_channels(second, 3)]


def main() -> None:
    """Write the TDOA model file of every example receiver network."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    for network in NETWORKS.values():
        path = export(network, MODELS / f"{network.name}-timing.onnx")
        print(f"{path.name}: {path.stat().st_size / 1e3:.0f} kB")


if __name__ == "__main__":
    main()
