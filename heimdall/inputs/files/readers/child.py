"""Parse MATLAB and HDF5 files in a subprocess, so that a damaged file cannot crash the main program."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.readers import variables

_TIMEOUT_S: Final = 600.0
_EXIT_CODES: Final = range(256)
"""The range of normal exit codes. A crash gives a negative code, or a large one on Windows."""
_SHOWN_CHARACTERS: Final = 200


@contextmanager
def read_in_child(path: Path, kind: str, unpacked_bytes: int, given: bytes = b"") -> Iterator[Path]:
    """Parse a file in a subprocess, and yield the temporary folder that holds the results.

    Args:
        kind: `mat`, `hdf5` or `digital_rf`.
        unpacked_bytes: maximum size of an array.
        given: the process's standard input.

    Raises:
        CaptureError: the file is damaged or too large.
    """
    with tempfile.TemporaryDirectory(prefix="heimdall-") as folder:
        command = [sys.executable, "-P", variables.__file__, kind, str(path.absolute()), folder, str(unpacked_bytes)]
        _run(path, command, "MATLAB file" if kind == "mat" else "HDF5 file", given)
        yield Path(folder)


def describe_in_child(paths: Sequence[Path], unpacked_bytes: int) -> list[dict[str, Any]]:
    """Read the layout of each Digital RF file in a subprocess. Errors are the same as for `read_in_child`."""
    with read_in_child(paths[0], "digital_rf", unpacked_bytes, json.dumps(list(map(str, paths))).encode()) as folder:
        described: list[dict[str, Any]] = json.loads((folder / "files.json").read_bytes())
    return described


def _run(path: Path, command: list[str], what: str, given: bytes) -> None:
    try:
        ran = subprocess.run(command, input=given, capture_output=True, timeout=_TIMEOUT_S, check=False)  # noqa: S603 - our own program
    except subprocess.TimeoutExpired:
        raise CaptureError(f"{path}: not a readable {what}: reading it took more than {_TIMEOUT_S:.0f} s") from None
    if ran.returncode not in _EXIT_CODES:
        raise CaptureError(f"{path}: not a readable {what}: it is damaged, and its reader crashed")
    if ran.returncode:
        message = ran.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise CaptureError(f"{path}: not a readable {what}: {message[:_SHOWN_CHARACTERS]}")
