"""Store models and contracts among the artifacts of MLflow runs."""

import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from heimdall.inference.model.files import CONTRACT_NAME, file_digest
from worker.rollout.registry.mlflow_library import (
    ALREADY_THERE,
    NOT_THERE,
    file_transfer,
    ignoring,
    sqlite_file,
    translated,
)
from worker.rollout.registry.sources import check_server
from worker.rollout.version_files import gather

_CONTRACTS: Final = "heimdall/contracts"
"""Folder of a run's artifacts in which each contract has a subfolder, named after its digest."""


@dataclass(frozen=True, slots=True)
class Uploader:
    """Uploads files for one registered model.

    Attributes:
        client: the MLflow client for the registry.
        name: the registered model, and the experiment in which new runs are created.
    """

    client: Any
    tracking_uri: str
    name: str

    def new_run(self, files: Mapping[str, Path], metrics: Mapping[str, float], tags: Mapping[str, str]) -> Any:
        """Create a finished run whose artifacts are these files, keyed by name. Return its `RunInfo`."""
        run = self.client.create_run(self._experiment_id(), tags=tags).info
        try:
            self._upload(run, files, None)
        except Exception:
            with suppress(Exception):
                self.client.set_terminated(run.run_id, "FAILED")
            raise
        for key, value in metrics.items():
            self.client.log_metric(run.run_id, key, value)
        self.client.set_terminated(run.run_id)
        return run

    def contract(self, contract: Path, run_id: str | None) -> str:
        """Store a version's contract, and return its address.

        It goes into the version's own run, whose artifacts all workers can reach, and which lives as long as the
        version. Its name follows from its content, so workers that store it at the same time agree on the address.
        """
        run = self._active_run(run_id)
        if run is None:
            return f"{self.new_run({CONTRACT_NAME: contract}, {}, {}).artifact_uri}/{CONTRACT_NAME}"
        folder = f"{_CONTRACTS}/{file_digest(contract).removeprefix('sha256:')}"
        self._upload(run, {CONTRACT_NAME: contract}, folder)
        return f"{run.artifact_uri.rstrip('/')}/{folder}/{CONTRACT_NAME}"

    def try_editing(self, run_id: str | None) -> None:
        """Write a run's name again, which needs the same permission as storing a file in it."""
        if (run := self._active_run(run_id)) is not None:
            self.client.set_tag(run.run_id, "mlflow.runName", run.run_name)

    def _active_run(self, run_id: str | None) -> Any:
        with ignoring(NOT_THERE):
            if run_id and (run := self.client.get_run(run_id).info).lifecycle_stage == "active":
                return run
        return None

    def _experiment_id(self) -> str:
        if self.client.get_experiment_by_name(self.name) is None:
            file = sqlite_file(self.tracking_uri)  # The files go beside it, not into the current directory.
            location = None if file is None else (file.parent / "artifacts").as_uri()
            with ignoring(ALREADY_THERE):  # Another process was quicker.
                self.client.create_experiment(self.name, artifact_location=location)
        return str(self.client.get_experiment_by_name(self.name).experiment_id)

    @file_transfer()
    def _upload(self, run: Any, files: Mapping[str, Path], folder: str | None) -> None:
        check_server(run.artifact_uri, self.tracking_uri)
        with tempfile.TemporaryDirectory() as staging:
            gather(files, Path(staging))
            try:
                self.client.log_artifacts(run.run_id, staging, folder)
            except Exception as error:
                raise translated(error, "the model's files cannot be stored", self.tracking_uri) from error
