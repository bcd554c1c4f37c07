"""Export a trained model as an ONNX file with its contract and golden vectors."""

from pathlib import Path
from typing import Final

import onnxruntime
import torch

from examples.training.card import LICENCE
from examples.training.features import FRAMES, N_MELS
from examples.training.golden import first_channels, golden
from examples.training.model import DemoModel
from examples.training.model_file import INPUTS, MIN_PRESENT, OUTPUTS, contract, write_contract
from heimdall import Preprocessor
from heimdall.simulation.network import Network
from heimdall.simulation.scenes import FreshScene, fresh_scenes

OPSET: Final = 17
GOLDEN_SEED: Final = 20


def golden_scenes(network: Network) -> list[FreshScene]:
    """Simulate three small recordings for the golden vectors.

    The first uses all receivers, the second a subset, and the third the fewest that the model accepts.
    """
    scenes = list(fresh_scenes(network, 40, GOLDEN_SEED, "ci8"))
    by_count = sorted(scenes, key=lambda scene: scene.metadata["global"]["core:num_channels"])
    return [by_count[-1], by_count[0], first_channels(by_count[0], MIN_PRESENT)]


def write_graph(model: DemoModel, network: Network, path: Path) -> None:
    """Export the graph with a dynamic batch axis."""
    receivers = len(network.sites)
    example = (torch.zeros(2, receivers, N_MELS, FRAMES), torch.ones(2, receivers))
    torch.onnx.export(
        model,
        example,
        str(path),
        dynamo=False,
        opset_version=OPSET,
        input_names=list(INPUTS),
        output_names=list(OUTPUTS),
        dynamic_axes={name: {0: "batch"} for name in (*INPUTS, *OUTPUTS)},
    )


def export(model: DemoModel, network: Network, scale: float, training_scenes: int, path: Path) -> Path:
    """Write the model, its contract and its golden vectors to one file.

    Args:
        scale: calibration factor for the model's standard deviations.
        training_scenes: number of training scenes, for the model card.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    write_graph(model, network, path)
    session = onnxruntime.InferenceSession(path, providers=["CPUExecutionProvider"])
    document = contract(network, scale)
    document["card"] = {"data": "simulated", "licence": LICENCE, "training_samples": training_scenes}
    preprocess = Preprocessor(document)
    document["golden"] = [golden(session, preprocess, scene) for scene in golden_scenes(network)]
    write_contract(path, document)
    return path
