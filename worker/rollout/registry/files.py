"""Download the files of a model from MLflow's artifact stores; see `worker.rollout.version_files` for the result."""

import tempfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME
from worker.rollout.registry.mlflow_library import file_transfer, load_mlflow
from worker.rollout.registry.sources import check_source, companion_folders, local_path, source_files
from worker.rollout.version_files import OVERRIDDEN_NAME, joint_digest, write_receipt

if TYPE_CHECKING:
    from worker.rollout.onnx_file import OnnxFile


class NoWeights(ModelRejected):
    """Raised when a model's external weights cannot be embedded in its ONNX file."""


@dataclass(frozen=True, slots=True)
class Downloader:
    """Downloads one model into a folder.

    Attributes:
        client: the MLflow client for the registry.
        label: the model's name in messages, such as `version 3`.
    """

    client: Any
    tracking_uri: str
    label: str
    directory: Path

    def model(self, source: str, *, weights: bool) -> None:
        """Download the graph and any `contract.json` beside it. With `weights`, also embed its external weights.

        Raises:
            ModelRejected: there is not exactly one ONNX file, or its weights are not in its own folder.
        """
        files = source_files(self.client, source, self.tracking_uri)
        if not files:
            raise ModelRejected(
                f"{self.label} has no files at the top of its source. If they are in a subfolder, register that. If "
                "`mlflow gc` has deleted them with their run, restore them from a backup, or log the model again"
            )
        graphs = [address for address, name in files.items() if name.endswith(".onnx")]
        if len(graphs) != 1:
            raise ModelRejected(f"{self.label} contains {len(graphs)} .onnx files; it must contain exactly one")
        self._download(graphs[0], self.directory / MODEL_NAME)
        for address in (address for address, name in files.items() if name == CONTRACT_NAME):
            self.contract(address)
        if weights:
            self._embed_weights(graphs[0].rpartition("/")[0])

    def logged_contract(self, source: str) -> None:
        """Download a contract that was logged with a model but not beside its graph, unless the folder has one."""
        for folder in () if (self.directory / CONTRACT_NAME).exists() else companion_folders(self.client, source):
            for address, name in source_files(self.client, folder, self.tracking_uri).items():
                if name == CONTRACT_NAME:
                    return self.contract(address)
        return None

    def contract(self, address: str) -> None:
        """Download a contract, in place of any that the folder has."""
        check_source(address, self.tracking_uri)
        self._download(address, self.directory / CONTRACT_NAME)

    def extract_contract(self) -> None:
        """Copy the embedded contract into a file, beside any that the version has. Readers need not open the graph."""
        from heimdall.inference.contract.document import METADATA_KEY  # noqa: PLC0415 - imports SciPy

        file = self.directory / CONTRACT_NAME
        if embedded := self._structure().metadata.get(METADATA_KEY):
            (file.with_name(OVERRIDDEN_NAME) if file.exists() else file).write_bytes(embedded.encode())

    def _structure(self) -> OnnxFile:
        from worker.rollout.onnx_file import OnnxFile, read_onnx  # noqa: PLC0415 - the service never imports onnx

        try:
            return read_onnx(self.directory / MODEL_NAME)
        except ValueError:  # Whoever loads the file will say what is wrong with it.
            return OnnxFile([], [])

    def _embed_weights(self, folder: str) -> None:
        from worker.rollout.onnx_file import embed_weights  # noqa: PLC0415 - the service never imports onnx

        locations = {location for _, location in self._structure().external}
        if not locations:
            return
        model = self.directory / MODEL_NAME
        with tempfile.TemporaryDirectory(dir=self.directory) as staging:
            weights = {location: Path(staging, location) for location in locations}
            for location, file in weights.items():
                self._download(self._weights_address(folder, location), file)
            graph = model.replace(Path(staging, MODEL_NAME))
            try:
                embed_weights(graph, model)
            except ValueError as error:
                raise NoWeights(f"the weights of {self.label} cannot be embedded: {error}") from error
            write_receipt(self.directory, joint_digest(graph, weights))

    def _weights_address(self, folder: str, location: str) -> str:
        """Return the address of a file of weights, which must be in the graph's folder or in a subfolder."""
        relative = PurePosixPath(location.replace("\\", "/"))
        address, local = f"{folder}/{relative}", local_path(folder)
        leaves_by_link = local is not None and not (local / relative).resolve().is_relative_to(local.resolve())
        if relative.is_absolute() or ".." in relative.parts or leaves_by_link:
            raise NoWeights(f"{self.label} takes weights from {location!r:.200}, which is outside its own folder")
        if address not in source_files(self.client, address.rpartition("/")[0], self.tracking_uri):
            raise NoWeights(f"{self.label} lacks the file {location!r:.200}, which holds its weights: log it again")
        return address

    @file_transfer()
    def _download(self, address: str, file: Path) -> None:
        with tempfile.TemporaryDirectory(dir=self.directory) as staging:
            downloaded = load_mlflow().artifacts.download_artifacts(
                artifact_uri=address, dst_path=staging, tracking_uri=self.tracking_uri
            )
            file.parent.mkdir(parents=True, exist_ok=True)
            Path(downloaded).replace(file)
