"""Complex arrays in numpy, MATLAB and HDF5 files.

A file with several variables must contain exactly one complex array. Scalars with common names, such as `fs` or `fc`,
give its sample rate and centre frequency, and the file's name may give its time. HDF5 files, and MATLAB files since
version 7.3, need the extra `hdf5`.
"""

import json
import math
import warnings
import zipfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.lib import format as npy
from numpy.typing import NDArray

from heimdall.errors import CaptureError, option, reason_of
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.readers import variables
from heimdall.inputs.files.readers.child import read_in_child
from heimdall.inputs.files.readers.digital_rf import CHANNEL, open_digital_rf
from heimdall.inputs.files.readers.hints import Hints, hints_in_name
from heimdall.inputs.files.readers.magic import HDF5, head
from heimdall.inputs.files.reading import ReadOptions, file_or_option, unknown_rate
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.samples import (
    ArraySamples,
    FileBytes,
    Interleaved,
    JoinedSamples,
    StackedSamples,
    whole_file,
)
from heimdall.numerics.signal.streamed import StoredSamples
from heimdall.wire.sigmf import MAX_CHANNELS

_RATES: Final = ("sample_rate", "samp_rate", "sampling_rate", "samplerate", "fs", "rate")
_FREQUENCIES: Final = ("center_frequency", "centre_frequency", "center_freq", "centerfrequency", "fc", "freq")
_MAX_DIMENSIONS: Final = 2
_USER_BLOCK_BYTES: Final = 512
"""Size of the text header that MATLAB 7.3 puts before the HDF5 data."""
_SHOWN: Final = 10
_NPY_TYPES: Final = {"<c8": "cf32_le", ">c8": "cf32_be", "<c16": "cf64_le", ">c16": "cf64_be"}
_NPY_PAIRS: Final = {"<i2": "ci16_le", ">i2": "ci16_be"}
"""The types of arrays with the shape (N, 2), whose rows are I and Q."""


@dataclass(frozen=True, slots=True)
class Contents:
    """The content of a file with several variables.

    Attributes:
        name: the name of the complex array.
        array: the samples, of shape (samples,) or (receivers, samples).
        numbers: scalars by name.
    """

    name: str
    array: NDArray[Any]
    numbers: Mapping[str, float]


def open_npy(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a `.npy` file; its samples are read when they are needed.

    Raises:
        CaptureError: the file is unreadable, its array is not complex or has the wrong shape, or the rate is unknown.
    """
    try:
        with warnings.catch_warnings(action="ignore"), path.open("rb") as file:  # Python 2 may have written it.
            major, _ = npy.read_magic(file)
            shape, by_columns, dtype = (npy.read_array_header_1_0 if major == 1 else npy.read_array_header_2_0)(file)
            offset = file.tell()
            if dtype.str in _NPY_PAIRS and shape[1:] == (2,) and not by_columns:
                datatype, shape, size = _NPY_PAIRS[dtype.str], shape[:1], math.prod(shape) * dtype.itemsize
            elif dtype.str in _NPY_TYPES:
                datatype, size = _NPY_TYPES[dtype.str], math.prod(shape) * dtype.itemsize
            else:
                return [_recording(path, np.load(path, mmap_mode="r", allow_pickle=False), {}, options)]
        outline = np.broadcast_to(np.zeros((), np.complex64), shape)
    except CaptureError:
        raise
    except Exception as error:  # numpy evaluates the header and does not document what that can raise.
        raise _no(path, "numpy array", error) from None
    data = whole_file(path).part(offset, size)
    if data.size < size:
        raise CaptureError(f"{path}: not a readable numpy array: it ends after {data.size} of {size} bytes")
    recording = _recording(path, outline, {}, options)
    contiguous_axis = shape[0] if by_columns else shape[-1]
    # In a square array, the rows are the channels.
    is_stacked = contiguous_axis == recording.length and not (by_columns and recording.length == recording.channels)
    return [replace(recording, samples=_in_file(data, datatype, recording.channels, stacked=is_stacked))]


def _in_file(data: FileBytes, datatype: str, channels: int, *, stacked: bool) -> StoredSamples:
    if not stacked:
        return JoinedSamples((Interleaved(data, datatype, channels),))
    size = data.size // channels
    return StackedSamples(tuple(Interleaved(data.part(row * size, size), datatype, 1) for row in range(channels)))


def open_npz(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a `.npz` file that contains one complex array. Errors are the same as for `open_npy`."""
    try:
        with zipfile.ZipFile(path) as archive:
            size = sum(member.file_size for member in archive.infolist())
        named = _load_npz(path) if size <= options.unpacked_bytes else {}
    except Exception as error:  # See `open_npy`.
        raise _no(path, "archive of numpy arrays", error) from None
    if size > options.unpacked_bytes:
        raise CaptureError(
            f"{path}: the unpacked data has {size} bytes, but the limit is {options.unpacked_bytes}: unpack the file "
            "first"
        )
    return [_of(path, one_array(path, named), options)]


def open_mat(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a `.mat` file that contains one complex array. Errors are the same as for `open_npy`."""
    if head(path).startswith(HDF5) or head(path, _USER_BLOCK_BYTES).startswith(HDF5):
        return open_hdf5(path, options)
    with read_in_child(path, "mat", options.unpacked_bytes) as folder:
        return [_of(path, _contents(path, folder), options)]


def open_hdf5(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open Digital RF, or an HDF5 file with one complex dataset. Errors are the same as for `open_npy`."""
    if find_spec("h5py") is None:
        raise CaptureError(f'{path}: HDF5 needs h5py: in Heimdall\'s folder, run pip install ".[hdf5]"')
    if path.name != CHANNEL and not path.name.startswith("rf@"):
        with read_in_child(path, "hdf5", options.unpacked_bytes) as folder:
            if json.loads((folder / "names.json").read_bytes()) != [[], [variables.RF_DATA]]:
                return [_of(path, _contents(path, folder), options)]
    return open_digital_rf(path, options)


def _load_npz(path: Path) -> dict[str, Any]:
    with np.load(path, allow_pickle=False) as file:
        return {name: file[name] for name in file.files}


def _of(path: Path, contents: Contents, options: ReadOptions) -> StoredCapture:
    recording = _recording(path, contents.array, contents.numbers, options)
    return replace(recording, notes=(Routine(f"{path.name}: reading the array {contents.name}"), *recording.notes))


def _recording(path: Path, array: NDArray[Any], numbers: Mapping[str, float], options: ReadOptions) -> StoredCapture:
    if not np.iscomplexobj(array) or array.ndim not in (1, _MAX_DIMENSIONS):
        raise CaptureError(
            f"{path}: the array has the type {array.dtype} and the shape {array.shape}; it must be complex, with the "
            "shape (N,) or (receivers, N)"
        )
    rows = np.atleast_2d(array)
    by_column = rows.shape[0] > MAX_CHANNELS >= rows.shape[1]
    samples = ArraySamples(rows.T if by_column else rows)
    if not samples.array.size:
        raise CaptureError(f"{path}: it contains no samples")
    where, positive = str(path), {name.lower(): number for name, number in numbers.items() if number > 0}
    rate = file_or_option(where, "its sample rate", _first(positive, _RATES), option.RATE, options.sample_rate)
    if rate is None:
        raise CaptureError(unknown_rate(path.name))
    own = _first(positive, _FREQUENCIES)
    hints = Hints("its name", start_ns=hints_in_name(path.name).start_ns)
    shape = f"{path.name}: its shape is {rows.shape}, so each column is read as a channel" if by_column else None
    return StoredCapture(
        name=path.stem,
        title=path.name,
        files=(path,),
        samples=samples,
        sample_rate=rate,
        center_frequency=file_or_option(where, "its centre frequency", own, option.FREQUENCY, options.center_frequency),
        start_ns=hints.unless_given(options)[1],
        receivers=options.receivers,
        notes=tuple(filter(None, [shape, hints.note(path.name, options)])),
    )


def _first(numbers: Mapping[str, float], names: Iterable[str]) -> float | None:
    return next((numbers[name] for name in names if name in numbers), None)


def _no(path: Path, what: str, error: Exception) -> CaptureError:
    return CaptureError(f"{path}: not a readable {what}: {reason_of(error)[:200]}")


def _contents(path: Path, folder: Path) -> Contents:
    """Load the array and scalars that the reader subprocess has written to `folder`.

    Raises:
        CaptureError: there is not exactly one complex array.
    """
    name = _only(path, *json.loads((folder / "names.json").read_bytes()))
    numbers = json.loads((folder / "numbers.json").read_bytes())
    return Contents(name, np.load(folder / "iq.npy", allow_pickle=False), numbers)


def one_array(path: Path, named: Mapping[str, Any]) -> Contents:
    """Find the only complex array and the scalars among named values.

    Raises:
        CaptureError: there is no complex array, or more than one.
    """
    name = _only(path, variables.arrays_of(named), variables.names_of(named))
    return Contents(name, named[name], variables.numbers_of(named))


def _only(path: Path, arrays: list[str], there: list[str]) -> str:
    if len(arrays) != 1:
        listed = ", ".join(sorted(there)[:_SHOWN]) or "nothing"
        raise CaptureError(
            f"{path}: it must contain exactly one complex array of the shape (N,) or (receivers, N), but has "
            f"{len(arrays)}. Its contents are: {listed}"
        )
    return arrays[0]
