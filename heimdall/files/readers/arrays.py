"""Complex arrays in numpy, MATLAB, HDF5 and Digital RF files.

A file with several variables must contain exactly one complex array. Scalars with common names, such as `fs` or `fc`,
give its sample rate and centre frequency. HDF5 files, and MATLAB files since version 7.3, need the extra `hdf5`.

Digital RF is HDF5 with the dataset `rf_data`. Its `drf_properties.h5` stands for all files of that channel.
"""

import json
import subprocess
import sys
import tempfile
import warnings
import zipfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError, reason_of
from heimdall.files.notes import Routine
from heimdall.files.readers import variables
from heimdall.files.readers.magic import HDF5, head
from heimdall.files.reading import ReadOptions, file_or_option, read_instant
from heimdall.files.recording import StoredCapture
from heimdall.files.samples import ArraySamples
from heimdall.wire.sigmf import MAX_CHANNELS

_RATES: Final = ("sample_rate", "samp_rate", "sampling_rate", "samplerate", "fs", "rate")
_FREQUENCIES: Final = ("center_frequency", "centre_frequency", "center_freq", "centerfrequency", "fc", "freq")
_MAX_DIMENSIONS: Final = 2
_USER_BLOCK_BYTES: Final = 512
"""Size of the text header that MATLAB 7.3 puts before the HDF5 data."""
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
        blocks: of Digital RF: Unix nanoseconds, first sample and length of each run without a gap.
    """

    name: str
    array: NDArray[Any]
    numbers: Mapping[str, float]
    blocks: Sequence[tuple[int | None, int, int]] = ()


def open_npy(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a `.npy` file as a memory map.

    Raises:
        CaptureError: the file is unreadable, its array is not complex or has the wrong shape, or the rate is unknown.
    """
    try:
        with warnings.catch_warnings(action="ignore"):  # Such as the warning that Python 2 wrote the file.
            array = np.load(path, mmap_mode="r", allow_pickle=False)
    except Exception as error:  # numpy evaluates the header and does not document what that can raise.
        raise _no(path, "numpy array", error) from None
    return [_recording(path, array, {}, options)]


def open_npz(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a `.npz` file with one complex array; raises what `open_npy` raises."""
    try:
        with zipfile.ZipFile(path) as archive:
            size = sum(one.file_size for one in archive.infolist())
        named = _load_npz(path) if size <= options.unpacked_bytes else {}
    except Exception as error:  # See `open_npy`.
        raise _no(path, "archive of numpy arrays", error) from None
    if size > options.unpacked_bytes:
        raise CaptureError(f"{path}: {size} bytes when unpacked; the limit is {options.unpacked_bytes}")
    return [_of(path, one_array(path, named), options)]


def open_mat(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a `.mat` file with one complex array; raises what `open_npy` raises."""
    if head(path).startswith(HDF5) or head(path, _USER_BLOCK_BYTES).startswith(HDF5):
        return open_hdf5(path, options)
    return [_of(path, read_in_child(path, "mat", "MATLAB file", options.unpacked_bytes), options)]


def open_hdf5(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open Digital RF, or an HDF5 file with one complex dataset; raises what `open_npy` raises."""
    contents = read_in_child(path, "hdf5", "HDF5 file", options.unpacked_bytes)
    if not contents.blocks:
        return [_of(path, contents, options)]
    whole = _recording(path, contents.array, contents.numbers, options)
    if path.name == variables.DIGITAL_RF_CHANNEL:
        whole = replace(whole, name=path.absolute().parent.name, title=path.absolute().parent.name)
    # The user's time replaces that of the first block.
    shift_ns = 0 if whole.start_ns is None else whole.start_ns - (contents.blocks[0][0] or 0)
    return [
        replace(
            whole,
            name=f"{whole.name}.{index}" if contents.blocks[1:] else whole.name,
            samples=ArraySamples(contents.array[:, first : first + length]),
            start_ns=(None if index else whole.start_ns) if start_ns is None else start_ns + shift_ns,
            index=index,
        )
        for index, (start_ns, first, length) in enumerate(contents.blocks)
    ]


def _load_npz(path: Path) -> dict[str, Any]:
    with np.load(path, allow_pickle=False) as file:
        return {name: file[name] for name in file.files}


def _of(path: Path, contents: Contents, options: ReadOptions) -> StoredCapture:
    recording = _recording(path, contents.array, contents.numbers, options)
    return replace(recording, notes=(Routine(f"{path.name}: the array {contents.name}"), *recording.notes))


def _recording(path: Path, array: NDArray[Any], numbers: Mapping[str, float], options: ReadOptions) -> StoredCapture:
    if not np.iscomplexobj(array) or array.ndim not in (1, _MAX_DIMENSIONS):
        raise CaptureError(f"{path}: {array.dtype} {array.shape}; it must be complex, (N,) or (receivers, N)")
    rows = np.atleast_2d(array)
    by_column = rows.shape[0] > MAX_CHANNELS >= rows.shape[1]
    samples = ArraySamples(rows.T if by_column else rows)
    if not samples.array.size:
        raise CaptureError(f"{path}: it contains no samples")
    where, positive = str(path), {name.lower(): number for name, number in numbers.items() if number > 0}
    rate = file_or_option(where, "its sample rate", _first(positive, _RATES), "--rate", options.sample_rate)
    if rate is None:
        raise CaptureError(f"{path.name}: its sample rate is unknown: give --rate, such as 2.4M")
    own = _first(positive, _FREQUENCIES)
    return StoredCapture(
        name=path.stem,
        title=path.name,
        files=(path,),
        samples=samples,
        sample_rate=rate,
        center_frequency=file_or_option(where, "its centre frequency", own, "--freq", options.center_frequency),
        start_ns=None if options.capture_time is None else read_instant(options.capture_time, "--time"),
        receivers=options.receivers,
        notes=(f"{path.name}: its shape is {rows.shape}: each column is a channel",) if by_column else (),
    )


def _first(numbers: Mapping[str, float], names: Iterable[str]) -> float | None:
    return next((numbers[name] for name in names if name in numbers), None)


def _no(path: Path, what: str, error: Exception) -> CaptureError:
    return CaptureError(f"{path}: not a readable {what}: {reason_of(error)[:200]}")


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
        raise CaptureError(f'{path}: HDF5 needs h5py: in Heimdall\'s folder, run pip install ".[hdf5]"')
    with tempfile.TemporaryDirectory(prefix="heimdall-") as folder:
        arguments = [kind, str(path.absolute()), folder, str(unpacked_bytes)]
        _run(path, [sys.executable, "-P", variables.__file__, *arguments], what)
        arrays, there = json.loads((Path(folder) / "names.json").read_bytes())
        name = _only(path, arrays, there)
        numbers = json.loads((Path(folder) / "numbers.json").read_bytes())
        blocks = json.loads((Path(folder) / "blocks.json").read_bytes())
        return Contents(name, np.load(Path(folder) / "iq.npy", allow_pickle=False), numbers, blocks)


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
