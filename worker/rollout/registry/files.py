"""Download the files of a model from MLflow's artifact stores; see `worker.rollout.version_files` for the result."""

import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME, file_digest
from worker.rollout.registry.mlflow_library import file_transfer, load_mlflow
from worker.rollout.registry.sources import ListedFile, check_source, companion_folders, local_path, source_files
from worker.rollout.room import ANY_ROOM, Room, check_disk
from worker.rollout.version_files import (
    OVERRIDDEN_NAME,
    check_weights,
    missing_weights,
    note_weights,
    rewrite_graph,
    weights_place,
    with_parameters,
)

if TYPE_CHECKING:
    from worker.rollout.onnx_file import OnnxFile


@dataclass(frozen=True, slots=True)
class Downloader:
    """Downloads one model into a folder.

    Attributes:
        client: the MLflow client for the registry.
        label: the model's name in messages, such as `version 3`.
        room: the memory that the model may take.
    """

    client: Any
    tracking_uri: str
    label: str
    directory: Path
    room: Room = ANY_ROOM

    def model(self, source: str, *, weights: bool) -> None:
        """Download the graph and any `contract.json` beside it. With `weights`, also download its external weights.

        Raises:
            ModelRejected: there is not exactly one ONNX file, or its weights are not in its own folder.
            ModelRejected, Unavailable: it does not fit; see `worker.rollout.room`.
        """
        files = self._list(source)
        if not files:
            raise ModelRejected(
                f"{self.label} has no files at the top of its source. If they are in a subfolder, register that. If "
                "`mlflow gc` has deleted them with their run, restore them from a backup, or log the model again"
            )
        graphs = [address for address, file in files.items() if file.name.endswith(".onnx")]
        if len(graphs) != 1:
            raise ModelRejected(f"{self.label} contains {len(graphs)} .onnx files; it must contain exactly one")
        self._check_room(files[graphs[0]].size)
        self._download(graphs[0], self.directory / MODEL_NAME)
        for address in (address for address, file in files.items() if file.name == CONTRACT_NAME):
            self.contract(address)
        if weights:
            self._weights(graphs[0].rpartition("/")[0])

    def own_contract(self, source: str, validated: str | None = None) -> None:
        """Leave the contract that came with the model in `contract.json`, so that readers need not open the graph.

        A logged file takes precedence over an embedded contract, which is then left beside it.

        Args:
            validated: the digest of the contract that the version was validated with, if it has been.
        """
        from heimdall.inference.contract.document import METADATA_KEY  # noqa: PLC0415 - imports SciPy

        file, overridden = self.directory / CONTRACT_NAME, self.directory / OVERRIDDEN_NAME
        if embedded := self._structure().metadata.get(METADATA_KEY):
            overridden.write_bytes(embedded.encode())
        is_settled = file.exists() or (embedded and file_digest(overridden) == validated)
        if not is_settled and (logged := self._logged_contract(source)):
            self.contract(logged)
        elif embedded and not file.exists():
            overridden.rename(file)

    def contract(self, address: str) -> None:
        """Download a contract, in place of any that the folder has."""
        check_source(address, self.tracking_uri)
        self._download(address, self.directory / CONTRACT_NAME)

    def _logged_contract(self, source: str) -> str | None:
        """Return the address of a contract that was logged with a model, but not beside its graph."""
        for folder in companion_folders(self.client, source):
            for address, file in self._list(folder).items():
                if file.name == CONTRACT_NAME:
                    return address
        return None

    def _list(self, source: str) -> dict[str, ListedFile]:
        return source_files(self.client, source, self.tracking_uri)

    def _structure(self) -> OnnxFile:
        from worker.rollout.onnx_file import structure_of  # noqa: PLC0415 - the service never imports onnx

        return structure_of(self.directory / MODEL_NAME)

    def _check_room(self, coming_bytes: int, present_bytes: int = 0) -> None:
        self.room.check(self.label, present_bytes + coming_bytes)
        check_disk(self.label, coming_bytes, self.directory)

    def _weights(self, folder: str) -> None:
        """Download the graph's files of weights, which must be in its own folder or in a subfolder."""
        structure = self._structure()
        weights = structure.weights
        addresses = {
            location: f"{folder}/{weights_place(self.label, location, local_path(folder))}" for location in weights
        }
        listed: dict[str, ListedFile] = {}
        for subfolder in {address.rpartition("/")[0] for address in addresses.values()}:
            listed |= self._list(subfolder)
        for location, address in addresses.items():
            if address not in listed:
                raise missing_weights(self.label, location)
        graph_bytes = (self.directory / MODEL_NAME).stat().st_size
        self._check_room(sum(listed[address].size for address in addresses.values()), graph_bytes)
        for location, address in addresses.items():
            self._download(address, self.directory / location)
        check_weights(self.label, self.directory, weights)
        note_weights(self.directory, weights)
        if structure.has_external_parameters:
            rewrite_graph(self.directory, with_parameters(self.label, self.directory / MODEL_NAME))

    @file_transfer()
    def _download(self, address: str, file: Path) -> None:
        with tempfile.TemporaryDirectory(dir=self.directory) as staging:
            downloaded = load_mlflow().artifacts.download_artifacts(
                artifact_uri=address, dst_path=staging, tracking_uri=self.tracking_uri
            )
            file.parent.mkdir(parents=True, exist_ok=True)
            Path(downloaded).replace(file)
