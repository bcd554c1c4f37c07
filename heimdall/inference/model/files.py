"""Files of a model version: their names and digests, and where the contract is."""

import hashlib
from pathlib import Path
from typing import Final

MODEL_NAME: Final = "model.onnx"
CONTRACT_NAME: Final = "contract.json"


def contract_beside(model: Path, *, has_embedded: bool) -> Path | None:
    """Return the `contract.json` that applies to a model file, or None if there is none.

    Beside a file named `model.onnx`, it overrides the embedded contract. Beside any other file, it may belong to a
    different model, so it applies only if no contract is embedded.
    """
    beside = model.with_name(CONTRACT_NAME)
    return beside if beside.exists() and (model.name == MODEL_NAME or not has_embedded) else None


def is_json_file(path: Path) -> bool:
    """Return whether a file is meant to be a contract rather than a model. Raise OSError if it cannot be read."""
    with path.open("rb") as file:
        return path.suffix.lower() == ".json" or file.read(1) == b"{"


def file_digest(path: Path) -> str:
    """Return a file's digest, `sha256:…`.

    Raises:
        OSError: it cannot be read.
    """
    with path.open("rb") as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()
