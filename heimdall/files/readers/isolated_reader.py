"""Find the complex array and the scalars in files with several named variables, such as MATLAB's."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError
from heimdall.files.readers import variables

_TIMEOUT_S: Final = 600.0
_EXIT_CODES: Final = range(256)
"""A process that crashed has a negative exit code, or on Windows a large one."""
_SHOWN: Final = 10
_SHOWN_CHARACTERS: Final = 200


@dataclass(frozen=True, slots=True)
class Contents:
    """The content of a file with several variables.

    Attributes:
        name: the name of the complex array.
        array: (N,) or (R, N).
        numbers: scalars by name.
    """

    name: str
    array: NDArray[Any]
    numbers: Mapping[str, float]


def read_in_child(path: Path, kind: str, what: str, unpacked_bytes: int) -> Contents:
    """Read a file in a subprocess, so that a damaged file can only crash the subprocess.

    Args:
        path: the file.
        kind: one of `heimdall.files.readers.variables.READERS`.
        what: the format's name, for messages.
        unpacked_bytes: maximum size of the array.

    Raises:
        CaptureError: the file is damaged or too large, h5py is missing, or there is not exactly one complex array.
    """
    if kind == "hdf5" and find_spec("h5py") is None:
        raise CaptureError(f"{path}: HDF5 needs h5py: pip install 'heimdall-worker[hdf5]'")
    with tempfile.TemporaryDirectory(prefix="heimdall-") as folder:
        arguments = [kind, str(path.absolute()), folder, str(unpacked_bytes)]
        _run(path, [sys.executable, "-P", variables.__file__, *arguments], what)
        arrays, there = json.loads((Path(folder) / "names.json").read_bytes())
        name = _only(path, arrays, there)
        numbers = json.loads((Path(folder) / "numbers.json").read_bytes())
        return Contents(name, np.load(Path(folder) / "iq.npy", allow_pickle=False), numbers)


def one_array(path: Path, named: Mapping[str, Any]) -> Contents:
    """Find the only complex array and the scalars among named values.

    Raises:
        CaptureError: there is no complex array, or more than one.
    """
    name = _only(path, variables.arrays_of(named), variables.names_of(named))
    return Contents(name, named[name], variables.numbers_of(named))


def _run(path: Path, command: list[str], what: str) -> None:
    try:
        ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_TIMEOUT_S, check=False)  # noqa: S603 - our own program
    except subprocess.TimeoutExpired:
        raise CaptureError(f"{path}: not a readable {what}: not read within {_TIMEOUT_S:.0f} s") from None
    if ran.returncode not in _EXIT_CODES:
        raise CaptureError(f"{path}: not a readable {what}: it is damaged, and its reader crashed")
    if ran.returncode:
        message = ran.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise CaptureError(f"{path}: not a readable {what}: {message[:_SHOWN_CHARACTERS]}")


def _only(path: Path, arrays: list[str], there: list[str]) -> str:
    if len(arrays) != 1:
        listed = ", ".join(sorted(there)[:_SHOWN]) or "nothing"
        raise CaptureError(f"{path}: {len(arrays)} complex arrays, (N,) or (receivers, N); it must hold one: {listed}")
    return arrays[0]
