"""The folder of a downloaded version, and its verification against the registry.

It holds `model.onnx`, and possibly `contract.json`. External weights are embedded at the download, because ONNX Runtime
would map their files into memory, where a later change of a file would reach a serving model.

The registry's digest is that of the files as they are stored, because another release of `onnx` may embed them into
other bytes. A receipt beside the model links the two digests.
"""

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME, file_digest
from worker.rollout.plan import VersionRecord

OVERRIDDEN_NAME: Final = "embedded-contract.json"
"""The embedded contract of a version that has a contract's file too."""
_RECEIPT: Final = "embedded.v1"
"""File with two words: the digest of `model.onnx`, and that of the files from which it was made."""


def joint_digest(graph: Path, weights: Mapping[str, Path]) -> str:
    """Return one digest for a graph and its files of weights, which are keyed by their location in the graph."""
    digests = [file_digest(graph), *(file_digest(weights[location]) for location in sorted(weights))]
    return "sha256:" + hashlib.sha256("\n".join(digests).encode()).hexdigest()


def write_receipt(directory: Path, digest: str) -> None:
    """Note that the folder's model was made from stored files that have this digest."""
    (directory / _RECEIPT).write_text(f"{file_digest(directory / MODEL_NAME)} {digest}", "ascii")


def stored_digest(model: Path) -> str:
    """Return the digest of the stored files that a downloaded model comes from. Raise OSError if it cannot be read."""
    digest, receipt = file_digest(model), model.with_name(_RECEIPT)
    embedded, _, stored = receipt.read_text("ascii", "replace").partition(" ") if receipt.exists() else ("", "", "")
    return stored if embedded == digest else digest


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
    if (digest := stored_digest(directory / MODEL_NAME)) != record.digest:
        return f"the digest of {MODEL_NAME} is {digest}, but the registry records {record.digest}"
    contract = contract_path(directory)
    if record.contract_digest is not None and (contract is None or file_digest(contract) != record.contract_digest):
        return f"the contract of version {record.version} has changed since its validation"
    return None
