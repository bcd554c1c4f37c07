"""Log models as a team's training does, with MLflow alone."""

import warnings
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tests.support.models import LATITUDE, POISON_ABOVE_DB, graph
from worker.rollout.registry.client import Registry

WEIGHTS = "weights.bin"


def retrained(shift_deg: float = 0.0, **constants: Any) -> onnx.ModelProto:
    """Return the test model's graph without a contract, with fixes moved north, and with other constants."""
    model = graph(LATITUDE + shift_deg, POISON_ABOVE_DB)
    for tensor in model.graph.initializer:
        if tensor.name in constants:
            tensor.CopyFrom(numpy_helper.from_array(np.array(constants[tensor.name], np.float32), tensor.name))
    return model


def with_further_output(model: onnx.ModelProto) -> onnx.ModelProto:
    """Add an output that no contract reads."""
    model.graph.output.append(helper.make_tensor_value_info("mean", onnx.TensorProto.FLOAT, ["batch"]))
    return model


class Team:
    """A team that uses MLflow's own client on the registered model `name`, and keeps its files in `folder`."""

    def __init__(self, tracking_uri: str, folder: Path, name: str = "net") -> None:
        self.name, self.folder = name, folder / name
        self.registry = Registry(tracking_uri, name)
        self.client = self.registry._client()
        self.client.create_registered_model(name)
        self._experiment = self.client.create_experiment(f"training of {name}", self.folder.as_uri())

    def log(self, model: onnx.ModelProto) -> str:
        """Store a model with external weights in a run of its own, and return its version."""
        run = self.client.create_run(self._experiment).info
        directory = self.folder / run.run_id / "artifacts/model"
        directory.mkdir(parents=True)
        onnx.save(model, directory / "net.onnx", save_as_external_data=True, location=WEIGHTS, size_threshold=0)
        return str(self.client.create_model_version(self.name, directory.as_uri(), run.run_id).version)

    def files(self, version: str) -> Path:
        """Return the folder of a version's files."""
        return self.folder / self.client.get_model_version(self.name, version).run_id / "artifacts/model"

    def point(self, alias: str, version: str) -> None:
        """Move an alias."""
        self.client.set_registered_model_alias(self.name, alias, version)

    def stage(self, version: str, stage: str) -> None:
        """Move a version to a stage, and archive the production version that it replaces."""
        with warnings.catch_warnings(action="ignore", category=FutureWarning):
            self.client.transition_model_version_stage(self.name, version, stage, stage == "Production")

    def tag(self, version: str, name: str, value: str) -> None:
        """Set a version's tag."""
        self.client.set_model_version_tag(self.name, version, name, value)

    def aliases(self) -> dict[str, str]:
        """Return the version that each alias names."""
        return {alias: str(version) for alias, version in self.client.get_registered_model(self.name).aliases.items()}
