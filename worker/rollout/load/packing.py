"""Optimise a large network once per machine, so that all processes map one copy of its weights.

ONNX Runtime rearranges ("packs") the weights for this processor's matrix kernels, into memory that each process owns.
It can also save them, and map that file later. The saved weights take twice the model's size on disk, and suit only the
processor and runtime that have made them.
"""

import hashlib
import shutil
from dataclasses import replace
from io import FileIO
from pathlib import Path
from typing import Final

from blake3 import blake3

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import MODEL_NAME
from heimdall.inference.model.session import OnnxSession, Packing, SessionOptions
from worker.rollout.version_files import NOTES, stored_bytes

PACKED_FROM_BYTES: Final = 128 << 20
"""Size from which a model is packed. A smaller one takes less memory than a process itself, and loads at once."""
PACKED_SIZE: Final = 2
"""The size of the packed files, as a multiple of the model's: they hold the weights in both arrangements."""
_SPARE_SIZE: Final = 1
"""The disk space that packing leaves free, as a multiple of the model's size, for the next version's download."""
_FOLDER: Final = f"{NOTES}/packed"


def packing_pays(size: int, session: SessionOptions) -> bool:
    """Return whether a model of this size is packed in a folder that outlives the loading."""
    return session.is_cpu_only and size >= PACKED_FROM_BYTES


def pack(directory: Path, session: SessionOptions) -> bool:
    """Pack the model in a version's folder, if that pays and the disk has room. Return whether it was packed."""
    discard(directory)
    size = stored_bytes(directory)
    if not packing_pays(size, session) or shutil.disk_usage(directory).free < (PACKED_SIZE + _SPARE_SIZE) * size:
        return False
    try:
        (directory / _FOLDER).mkdir(parents=True)
        OnnxSession(directory / MODEL_NAME, replace(session, packing=Packing.SAVE), save_to=packed_graph(directory))
    except ModelRejected, OSError:  # If the model is at fault, a plain load says so.
        discard(directory)
        return False
    return True


def discard(directory: Path) -> None:
    """Delete a version's packed files. Processes that have mapped them keep their content."""
    shutil.rmtree(directory / _FOLDER, ignore_errors=True)


def packed_graph(directory: Path) -> Path:
    """Return the path of a version's packed graph."""
    return directory / _FOLDER / MODEL_NAME


def packed_files(directory: Path) -> list[Path]:
    """Return a version's packed graph and weights, or nothing if it is not packed."""
    return sorted((directory / _FOLDER).glob("*"))


def packed_digests(directory: Path) -> dict[str, str]:
    """Return the `quick_digest` of each packed file, by its name."""
    digests = {}
    for file in packed_files(directory):
        with file.open("rb", buffering=0) as content:
            digests[file.name] = quick_digest(content)
    return digests


def quick_digest(content: FileIO) -> str:
    """Return the BLAKE3 of the rest of a file. It is four times as fast as SHA-256, and no registry sees it."""
    return hashlib.file_digest(content, blake3).hexdigest()  # type: ignore[type-var]  # Its `update` returns the hasher.
