"""Load the inputs of `heimdall model`: a model file or registered version, its contract, and recordings."""

import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import orjson
from pydantic import ValidationError
from rich.text import Text

from heimdall.errors import ModelRejected
from heimdall.errors.jobs import JobError
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import METADATA_KEY, ModelContract, parse_contract
from heimdall.inference.contract.overriding import refuse_override
from heimdall.inference.model.addresses import MLFLOW_SCHEMES, names_builtin
from heimdall.inference.model.files import MODEL_NAME, contract_beside, is_json_file
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inputs.files.sigmf.metadata import DATA_SUFFIX, META_SUFFIX
from heimdall.wire.validation import explain
from heimdall_apps.cli.console.messages import stderr
from worker.rollout.onnx_file import OnnxFile, read_onnx, structure_of
from worker.rollout.plan import SOURCE_TAG, TRAINING_RUN_TAG, VersionRecord
from worker.rollout.registry.client import Registry
from worker.rollout.registry.roles import LATEST, STAGES
from worker.rollout.version_files import NoWeights, check_weights, gather, hashing_once, model_digest, with_parameters

_FORMS: Final = (
    "models:/NAME@ALIAS, models:/NAME/VERSION, models:/NAME/latest or models:/NAME/STAGE with a stage such as "
    "Production, or, for a logged model, runs:/RUN/PATH or models:/m-ID"
)
_LOGGED: Final = re.compile(r"runs:/+\w+(/.*)?|models:/+m-[0-9a-f]+/?")
_REFERENCE: Final = re.compile(
    r"models:/+(?P<name>[A-Za-z0-9_.-]{1,64})"
    rf"(?:@(?P<alias>[\w.-]+)|/(?P<version>[0-9]+)|/(?P<stage>(?i:{'|'.join((*STAGES, LATEST))})))"
)
Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Candidate:
    """The local files of a model that a command works on.

    Attributes:
        name: the model's name as the user gave it.
        contract: path of a separate contract file, or None to use the contract embedded in the model.
        version: the registry entry, or None for a local file or a logged model.
        metrics: metrics of the training run.
        lineage: tags that record the model's source in MLflow and its training run.
        weights: the files of its external weights, relative to the model's folder.
        inherited_from: the version from whose contract `contract` was derived, if any.
    """

    name: str
    model: Path
    contract: Path | None
    version: VersionRecord | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    lineage: dict[str, str] = field(default_factory=dict)
    weights: tuple[str, ...] = ()
    inherited_from: str | None = None

    @property
    def digest(self) -> str:
        """The digest of the graph and its weights, as the registry would record it for a new version."""
        return model_digest(self.model, self.weights)


class NoSuchModel(Exception):
    """Raised when an argument does not refer to a usable model or file."""


@contextmanager
def candidate(source: str, contract: Path | None, tracking_uri: str, *, weights: bool = True) -> Iterator[Candidate]:
    """Yield the local files of a model, downloading them to a temporary directory if they are in MLflow.

    Args:
        source: a path, `builtin`, or a URI in one of the `_FORMS`.
        contract: contract file to use instead of the model's own.
        weights: whether any external weights are needed.

    Raises:
        NoSuchModel: the argument names no model, or a file cannot be read.
        NoWeights: they are missing or incomplete, or not in the model's folder.
        ModelRejected: the version does not have exactly one ONNX file, or a contract beside it is out of date.
        Unavailable: the registry does not answer.
    """
    if contract is not None:
        check_readable(contract)
    if not source.startswith(MLFLOW_SCHEMES):
        provide = _local
    elif _LOGGED.fullmatch(source):
        provide = _logged
    else:
        provide = _registered
    with ExitStack() as exits:
        exits.enter_context(hashing_once())
        with stderr().status(Text(f"reading {source}")):
            found = exits.enter_context(provide(source, tracking_uri, weights=weights))
        if contract is None and not (found.version and found.version.digest):  # Its validation chose the contract.
            _refuse_override(found)
        if weights:
            found = exits.enter_context(_with_weights(found))
        yield replace(found, contract=contract or found.contract)


@contextmanager
def _with_weights(found: Candidate) -> Iterator[Candidate]:
    """Yield a model with its external weights, as a temporary copy if ONNX Runtime cannot load its own files."""
    file = structure_of(found.model)
    check_weights(found.name, found.model.parent, file.weights)
    if not file.has_external_parameters:  # A download has embedded them already.
        yield replace(found, weights=tuple(file.weights))
        return
    with tempfile.TemporaryDirectory(prefix="heimdall-model-", ignore_cleanup_errors=True) as name:
        graph = Path(name, MODEL_NAME)
        graph.write_bytes(with_parameters(found.name, found.model))
        remaining = tuple(structure_of(graph).weights)
        gather({location: found.model.parent / location for location in remaining}, graph.parent)
        yield replace(found, model=graph, weights=remaining)


def _refuse_override(found: Candidate) -> None:
    """Raise ModelRejected if a contract's file that the user did not name would replace another inside the model."""
    if found.contract is not None:
        refuse_override(found.contract, structure_of(found.model).metadata.get(METADATA_KEY, "").encode())


def structure(found: Candidate) -> OnnxFile:
    """Read a model's graph without loading it.

    Raises:
        NoSuchModel: it is not an ONNX model.
    """
    try:
        return read_onnx(found.model)
    except ValueError as error:
        raise NoSuchModel(f"{found.name}: not an ONNX model: {error}") from error


def check_readable(path: Path) -> None:
    """Raise `NoSuchModel` unless the path is a file that can be read."""
    if not path.exists():
        raise NoSuchModel(f"{path}: no such file")
    if not path.is_file():
        raise NoSuchModel(f"{path}: not a file")
    if not os.access(path, os.R_OK):
        raise NoSuchModel(f"{path}: cannot be read")


@contextmanager
def _local(source: str, tracking_uri: str, *, weights: bool) -> Iterator[Candidate]:  # noqa: ARG001 - as the others
    if "://" in source:
        raise NoSuchModel(
            f"{source}: a model cannot be read from such an address. Give a local file, or its URI in MLflow: {_FORMS}"
        )
    path = BUILTIN if names_builtin(source) else Path(source)
    check_readable(path)
    contract = _contract_of(path)
    # In `heimdall model golden model.onnx … > contract.json`, the shell has just created an empty file.
    yield Candidate(source, path, contract if contract and contract.stat().st_size else None)


@contextmanager
def _registered(source: str, tracking_uri: str, *, weights: bool) -> Iterator[Candidate]:
    named = _REFERENCE.fullmatch(source)
    if named is None:
        raise NoSuchModel(f"{source}: not a valid model URI; use {_FORMS}")
    registry = Registry(tracking_uri, named["name"])
    try:
        if named["stage"]:
            record = registry.find_staged(named["stage"])
        else:
            record = registry.find(alias=named["alias"], version=named["version"])
    except ModelRejected as error:
        raise NoSuchModel(f"{source}: {error}") from error
    lineage = _lineage(f"models:/{record.name}/{record.version}", record.training_run)
    with registry.download(record, weights=weights) as directory:
        model = directory / MODEL_NAME
        yield Candidate(source, model, _contract_of(model), record, record.metrics, lineage)


@contextmanager
def _logged(source: str, tracking_uri: str, *, weights: bool) -> Iterator[Candidate]:
    registry = Registry(tracking_uri, "")  # It belongs to no registered model yet.
    with ExitStack() as exits:
        try:
            directory = exits.enter_context(registry.download_logged(source, weights=weights))
            metrics, lineage = registry.metrics_of_logged(source), _lineage(source, registry.run_of_logged(source))
        except NoWeights:
            raise
        except ModelRejected as error:
            raise NoSuchModel(f"{source}: {error}") from error
        model = directory / MODEL_NAME
        yield Candidate(source, model, _contract_of(model), metrics=metrics, lineage=lineage)


def _lineage(source: str, run_id: str | None) -> dict[str, str]:
    return {SOURCE_TAG: source} | ({TRAINING_RUN_TAG: run_id} if run_id else {})


def _contract_of(model: Path) -> Path | None:
    if contract_beside(model, has_embedded=False) is None:  # Then the model need not be read.
        return None
    return contract_beside(model, has_embedded=bool(structure_of(model).metadata.get(METADATA_KEY)))


def contract_document(found: Candidate) -> Document:
    """Read the contract from its file, or from the model.

    Raises:
        NoSuchModel: there is no contract.
    """
    text = found.contract.read_bytes() if found.contract else structure(found).metadata.get(METADATA_KEY, "").encode()
    if not text and not found.contract:
        raise NoSuchModel(f"{found.name}: has no contract; draft one with `heimdall model init`, and pass --contract")
    try:
        document = parse_contract(text)
    except orjson.JSONDecodeError as error:
        raise NoSuchModel(f"{found.contract or found.name}: cannot read a contract: {error}") from None
    if not isinstance(document, dict):
        raise NoSuchModel(f"{found.contract or found.name}: the contract is not a JSON object")
    return document


def validated(document: Document) -> ModelContract:
    """Validate a JSON document and return it as a `ModelContract`.

    Raises:
        NoSuchModel: it is not valid.
    """
    try:
        return ModelContract.model_validate(document)
    except ValidationError as error:
        raise NoSuchModel(f"the contract is not valid: {explain(error)}") from None


def contract_at(source: str, contract: Path | None, tracking_uri: str) -> ModelContract:
    """Return the contract that `source` names: either its JSON file, or a model as for `candidate`.

    Raises:
        NoSuchModel, ModelRejected, Unavailable: it cannot be read, or is not valid.
    """
    if contract is None and Path(source).is_file() and is_json_file(Path(source)):
        return validated(contract_document(Candidate(source, Path(source), Path(source))))
    with candidate(source, contract, tracking_uri, weights=False) as found:
        return validated(contract_document(found))


def recording_files(paths: Sequence[Path]) -> Iterator[Path]:
    """Yield the SigMF metadata file of each given recording, and of all recordings in each given folder.

    If a folder has no recordings of its own, its subfolders are searched. Workers keep jobs in a subfolder per day.

    Raises:
        NoSuchModel: a folder has no recordings.
    """
    for path in paths:
        if not path.is_dir():
            yield path.with_suffix(META_SUFFIX)
            continue
        found = sorted(path.glob(f"*{META_SUFFIX}")) or sorted(path.rglob(f"*{META_SUFFIX}"))
        if not found:
            raise NoSuchModel(f"{path}: contains no {META_SUFFIX} file")
        yield from found


def read_recording(meta: Path) -> tuple[bytes, bytes, JobDataset]:
    """Read a SigMF recording, and return its raw metadata, its raw data and the parsed dataset.

    Raises:
        NoSuchModel: it cannot be read, or is not valid.
    """
    data = meta.with_suffix(DATA_SUFFIX)
    check_readable(meta)
    check_readable(data)
    header, body = meta.read_bytes(), data.read_bytes()
    try:
        return header, body, read_sigmf(header, body)
    except JobError as error:
        raise NoSuchModel(f"{meta}: {error}") from None
