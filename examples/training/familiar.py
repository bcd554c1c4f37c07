"""Fit the out-of-distribution check `unfamiliar` to simulated jobs, and add it to the example models.

    python -m examples.training.familiar

The simulated jobs have one multipath reflection per receiver. Jobs without multipath vary less, so they are flagged
less often. Fitting takes minutes per receiver network. The same seed gives the same results.
"""

import argparse
import json
from pathlib import Path
from typing import Final

import numpy as np

from examples.training.model_file import read_contract, write_contract
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.simulation.network import NETWORKS, Array, Network
from heimdall.simulation.scenes import fresh_scenes
from heimdall.simulation.simulator import Conditions
from heimdall_apps.cli.commands.model.familiar import statistics_of, with_familiarity

MODELS: Final = Path(__file__).parents[1] / "models"
JOBS: Final = 10_000
SEED: Final = 77
FALSE_ALARM: Final = 0.01
ECHOES: Final = Conditions(echo_s=0.3e-6)


def measured(network: Network, contract: ModelContract, count: int) -> Array:
    """Simulate jobs and return their signal statistics, with one row per job."""
    scenes = fresh_scenes(network, count, SEED, conditions=ECHOES)
    recordings = (read_sigmf(json.dumps(scene.metadata), scene.body) for scene in scenes)
    return np.array(list(statistics_of(contract, recordings)))


def write(path: Path, jobs: Array) -> float:
    """Add the out-of-distribution check to a model's contract, and return the check's threshold."""
    document = with_familiarity(read_contract(path), jobs[::2], jobs[1::2], FALSE_ALARM)
    write_contract(path, document)
    return float(document["checks"][-1]["above"])


def main() -> None:
    """Update the models of the selected receiver network, or of all networks."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--network", choices=sorted(NETWORKS))
    parser.add_argument("--jobs", type=int, default=JOBS)
    arguments = parser.parse_args()
    for name in [arguments.network] if arguments.network else sorted(NETWORKS):
        network, paths = NETWORKS[name], sorted(MODELS.glob(f"{name}*.onnx"))
        contract = ModelContract.model_validate(read_contract(MODELS / f"{name}.onnx"))
        jobs = measured(network, contract, arguments.jobs)
        for path in paths:
            print(f"{path.name}: unfamiliar above {write(path, jobs):.1f}", flush=True)


if __name__ == "__main__":
    main()
