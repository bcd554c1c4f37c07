"""Files of a model version: their names and digests, and atomic writing."""

import hashlib
import tempfile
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


def write_atomically(path: Path, content: bytes) -> None:
    """Write a file that others see complete or not at all.

    Raises:
        OSError: the disk does not accept it.
    """
    with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
        draft = Path(file.name)
    try:
        draft.write_bytes(content)
        draft.replace(path)
    except OSError:
        draft.unlink(missing_ok=True)
        raise
