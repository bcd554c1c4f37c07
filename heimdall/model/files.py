"""Files of a model version: their names and digests."""

import hashlib
from pathlib import Path
from typing import Final

MODEL_NAME: Final = "model.onnx"
CONTRACT_NAME: Final = "contract.json"


def file_digest(path: Path) -> str:
    """Return a file's digest, `sha256:…`.

    Raises:
        OSError: it cannot be read.
    """
    with path.open("rb") as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()
