"""Run `heimdall demo` with one of the example models.

python -m examples.demo northwest --model power
"""

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal

from heimdall.inference.builtin import BUILTIN
from heimdall.simulation.network import NETWORKS
from heimdall.simulation.simulator import Conditions
from heimdall_apps.cli.main import app
from heimdall_apps.demo.locating import locate_all
from heimdall_apps.demo.run import WITH_ECHOES
from worker.rollout.registry.client import Registry

__all__ = ["CONDITIONS", "MODELS", "ModelKind", "locate_all", "register_demo_model", "source_of"]

MODELS: Final = Path(__file__).parent / "models"
MODEL_NAME: Final = "heimdall"
ModelKind = Literal["timing", "power", "builtin"]
CONDITIONS: Final[dict[ModelKind, Conditions]] = {"timing": WITH_ECHOES, "power": Conditions(), "builtin": WITH_ECHOES}
"""The simulation conditions for each kind of model. The power model was trained without multipath."""


def register_demo_model(
    tracking_uri: str, name: str = MODEL_NAME, network: str = "torino", kind: ModelKind = "power"
) -> int:
    """Register one of the example models, and make it the production version.

    Args:
        tracking_uri: URI of the MLflow registry.
        name: name of the registered model.
        network: a key of `NETWORKS`.
        kind: the network's TDOA model, its received-power model, or the built-in model.

    Returns:
        The version.
    """
    return int(Registry(tracking_uri, name).register(_model_file(network, kind), alias="production"))


def _model_file(network: str, kind: ModelKind) -> Path:
    files = {"timing": MODELS / f"{network}-timing.onnx", "power": MODELS / f"{network}.onnx", "builtin": BUILTIN}
    return files[kind]


def source_of(kind: ModelKind) -> str:
    """Return a caption that says whether the fixes come from received powers or from times of arrival."""
    return "from received powers" if kind == "power" else f"from times of arrival, {CONDITIONS[kind]}"


def main(argv: Sequence[str] | None = None) -> None:
    """Run `heimdall demo`, passing on any options that this script does not recognise."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("network", nargs="?", default="torino", choices=sorted(NETWORKS))
    parser.add_argument("--model", choices=list(CONDITIONS), default="timing")
    parser.add_argument("--jobs", default="60")
    parser.add_argument("--seed", default="1")
    given, further = parser.parse_known_args(argv)
    model = _model_file(given.network, given.model)
    echoes = "--no-echoes" if given.model == "power" else "--echoes"
    app(["demo", given.network, f"--model={model}", echoes, f"--jobs={given.jobs}", f"--seed={given.seed}", *further])


if __name__ == "__main__":
    main()
