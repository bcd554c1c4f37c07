"""The fuzzing corpus, which holds inputs that once caused a failure and inputs that add code coverage."""

import hashlib
from pathlib import Path
from typing import Final

CORPUS: Final = Path("tests/fuzz/corpus")
OUT: Final = Path("out/fuzz")


def seeds(target: str) -> list[bytes]:
    """Return the corpus inputs of a fuzz target, sorted by file name."""
    return [path.read_bytes() for path in sorted((CORPUS / target).glob("*")) if path.is_file()]


def keep(target: str, data: bytes, kind: str) -> Path:
    """Save an input to the corpus under a name derived from its hash, and return the path."""
    folder = CORPUS / target
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{kind}-{hashlib.sha256(data).hexdigest()[:16]}"
    path.write_bytes(data)
    return path
