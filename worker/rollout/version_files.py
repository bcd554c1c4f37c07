"""The folder of a downloaded version, and its verification against the registry.

It holds `model.onnx`, any files of external weights at the places that the graph names, and possibly `contract.json`.
What Heimdall notes about these files is in the subfolder `.heimdall`.
"""

import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path, PurePosixPath
from typing import Final

import orjson

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME, file_digest
from worker.rollout.plan import VersionRecord

OVERRIDDEN_NAME: Final = "embedded-contract.json"
"""The embedded contract of a version that has a contract's file too."""
NOTES: Final = ".heimdall"
_WEIGHTS_LIST: Final = f"{NOTES}/weights.json"
"""The locations of the external weights, so that a worker need not parse the graph. Absent if there are none."""
_RECEIPT: Final = f"{NOTES}/rewritten"
"""File with two words: the digest of `model.onnx`, and that of the stored graph from which it was made."""
_TAKEN: Final = frozenset({MODEL_NAME, CONTRACT_NAME, OVERRIDDEN_NAME, NOTES})
_URL_SIGNS: Final = frozenset("%#?")
_REMEMBERED_BYTES: Final = 1 << 24
"""Size from which a file's digest is remembered. A smaller one could change within one tick of its time stamp."""
_digests: Final[ContextVar[dict[tuple[int, ...], str]]] = ContextVar("digests")


class NoWeights(ModelRejected):
    """Raised when a model's external weights are missing, incomplete, or not in its own folder."""


def weights_place(label: str, location: str, folder: Path | None) -> PurePosixPath:
    """Return where a file of weights is, relative to its graph. Raise NoWeights if it may not be there.

    Args:
        label: the model's name in messages.
        location: the file, as the graph names it.
        folder: the graph's folder, if it is on this machine.
    """
    relative = PurePosixPath(location.replace("\\", "/"))
    leaves_by_link = folder is not None and not (folder / relative).resolve().is_relative_to(folder.resolve())
    if relative.is_absolute() or not relative.parts or ".." in relative.parts or leaves_by_link:
        raise NoWeights(f"{label} takes weights from {location!r:.200}, which is outside its own folder")
    if relative.parts[0] in _TAKEN:
        raise NoWeights(f"{label} takes weights from {location!r:.200}, which is a reserved name: export it again")
    return relative


def check_weights(label: str, folder: Path, weights: Mapping[str, int]) -> None:
    """Raise NoWeights unless a graph's folder has these files of weights, each with at least its number of bytes."""
    for location, needed in weights.items():
        weights_place(label, location, folder)
        if not (file := folder / location).is_file():
            raise missing_weights(label, location)
        if (size := file.stat().st_size) < needed:
            raise NoWeights(
                f"the weights of {label} are cut short: {location!r:.200} has {size:,} bytes instead of {needed:,}"
            )


def check_storable(label: str, locations: Iterable[str]) -> None:
    """Raise NoWeights if a file of weights could not be read back from MLflow under its name."""
    for location in locations:
        if location.endswith(".onnx") or not _URL_SIGNS.isdisjoint(location):
            raise NoWeights(
                f"{label} takes weights from {location!r:.200}, but in MLflow their name must not end in .onnx, or "
                "contain %, # or ?: export it again"
            )


def missing_weights(label: str, location: str) -> NoWeights:
    """Return the error for a model without one of its files of weights."""
    return NoWeights(f"{label} lacks the file {location!r:.200}, which holds its weights: keep it beside the graph")


def with_parameters(label: str, graph: Path) -> bytes:
    """Return what `embed_parameters` does, and raise NoWeights if that fails."""
    from worker.rollout.onnx_file import embed_parameters  # noqa: PLC0415 - the service never imports onnx

    try:
        return embed_parameters(graph)
    except ValueError as error:
        raise NoWeights(f"the weights of {label} cannot be read: {error}") from error


def note_weights(directory: Path, locations: Iterable[str]) -> None:
    """Note in a version's folder which files of weights its graph has."""
    if listed := sorted(locations):
        (directory / NOTES).mkdir(exist_ok=True)
        (directory / _WEIGHTS_LIST).write_bytes(orjson.dumps(listed))


def noted_weights(directory: Path) -> list[str]:
    """Return what `note_weights` has noted. A damaged list counts as empty, which no digest of weights matches."""
    try:
        return list(map(str, orjson.loads((directory / _WEIGHTS_LIST).read_bytes())))
    except FileNotFoundError, ValueError, TypeError:
        return []


def rewrite_graph(directory: Path, content: bytes) -> None:
    """Replace the graph in a version's folder by one that means the same, and keep the version's digest."""
    graph = directory / MODEL_NAME
    stored = file_digest(graph)
    graph.write_bytes(content)
    (directory / NOTES).mkdir(exist_ok=True)
    (directory / _RECEIPT).write_text(f"{file_digest(graph)} {stored}", "ascii")


def model_files(graph: Path, weights: Iterable[str]) -> dict[str, Path]:
    """Return a graph's file and those of its weights, keyed by their names in a version's folder."""
    return {MODEL_NAME: graph} | {location: graph.parent / location for location in sorted(weights)}


def stored_files(directory: Path) -> list[Path]:
    """Return the graph and the files of weights in a version's folder."""
    return list(model_files(directory / MODEL_NAME, noted_weights(directory)).values())


def stored_bytes(directory: Path) -> int:
    """Return the size of the graph and the weights in a version's folder."""
    return sum(file.stat().st_size for file in stored_files(directory))


def gather(files: Mapping[str, Path], directory: Path) -> None:
    """Put files into a folder under the given names. Those on the same disk are linked instead of copied."""
    for name, file in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(file.resolve(), directory / name)
        except OSError:
            shutil.copyfile(file, directory / name)


@contextmanager
def hashing_once() -> Iterator[None]:
    """Within the block, hash a large file again only if it has been written to or replaced."""
    with _digests.set({}):
        yield


def model_digest(graph: Path, weights: Iterable[str]) -> str:
    """Return one digest for a graph and its files of weights. Raise OSError if one cannot be read."""
    return _joint([_digest(file) for file in model_files(graph, weights).values()])


def stored_digest(directory: Path) -> str:
    """Return the digest of the stored files that a version's folder comes from. Raise OSError if it cannot be read."""
    (graph, *weights), receipt = map(_digest, stored_files(directory)), directory / _RECEIPT
    rewritten, _, stored = receipt.read_text("ascii", "replace").partition(" ") if receipt.exists() else ("", "", "")
    return _joint([stored if graph == rewritten else graph, *weights])


def _joint(digests: list[str]) -> str:
    return digests[0] if len(digests) == 1 else "sha256:" + hashlib.sha256("\n".join(digests).encode()).hexdigest()


def _digest(file: Path) -> str:
    status = file.stat()
    known = _digests.get({}) if status.st_size >= _REMEMBERED_BYTES else {}
    state = (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)
    if state not in known:
        known[state] = file_digest(file)
    return known[state]


def contract_path(directory: Path) -> Path | None:
    """Return the folder's contract file, which takes precedence over an embedded contract, or None if it has none."""
    file = directory / CONTRACT_NAME
    return file if file.is_file() else None


def verify(directory: Path, record: VersionRecord) -> str:
    """Check that a folder holds what the registry records of a version, and return the version's digest.

    Raises:
        ModelRejected: a file is changed or damaged, or the registry records no digest.
        OSError: a file cannot be read.
    """
    if record.digest is None:
        raise ModelRejected(f"version {record.version} has no digest yet, because no worker has validated it")
    if change := find_change(directory, record):
        remedy = f"restore the files, or make a new version of them with `{record.register_command()}`"
        raise ModelRejected(f"{change}: {remedy}")
    return record.digest


def find_change(directory: Path, record: VersionRecord) -> str | None:
    """Say how a folder differs from the registry's digests, or return None. Raise OSError if it cannot be read."""
    if (digest := stored_digest(directory)) != record.digest:
        return f"the digest of {MODEL_NAME} is {digest}, but the registry records {record.digest}"
    contract = contract_path(directory)
    if record.contract_digest is not None and (contract is None or file_digest(contract) != record.contract_digest):
        return f"the contract of version {record.version} has changed since its validation"
    return None
