"""Extract complex arrays and scalars from MATLAB, HDF5 and Digital RF files.

`variables.py KIND FILE FOLDER BYTES` reads FILE in a separate process, because the C libraries for these formats can
crash on damaged files. It writes to FOLDER `names.json` (the complex arrays, and all variables), `numbers.json` (the
scalars) and, if there is exactly one complex array, `iq.npy`. More than BYTES of arrays are refused. It does not import
the library, so it starts quickly.

The kind `digital_rf` takes a JSON list of files from standard input, and describes each in `files.json`.

HDF5 files can name other files that contain their data. Such references are not followed, because they could expose
files that the HDF5 file's author has no permission to read.
"""

import json
import math
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any, Final

import numpy as np

_OWN_BYTES: Final = 64 * 1024**2
"""Memory allowance of the reader process, in addition to its arrays and loaded libraries."""
_COPIES: Final = 4
"""Number of copies of an array that may exist while it is read and converted."""
_START_S: Final = 20
_BYTES_PER_S: Final = 10_000_000
_MAX_DIMENSIONS: Final = 2
_MAX_SUBCHANNELS: Final = 1024
_NUMBERS: Final = "iuf"
"""The numpy dtype kinds that represent real numbers."""
_PARTS: Final = ({"real", "imag"}, {"r", "i"})
"""Field names that identify a compound dtype as a complex number."""
RF_DATA: Final = "rf_data"
"""Name of the HDF5 dataset that holds the samples of a Digital RF file.

If the generic HDF5 reader finds this dataset, it reports just the name, so that the caller can recognise the format.
"""


def arrays_of(named: Mapping[str, Any]) -> list[str]:
    """Return the names of the one- and two-dimensional complex arrays."""
    return [name for name, value in named.items() if np.iscomplexobj(value) and np.ndim(value) in (1, _MAX_DIMENSIONS)]


def names_of(named: Mapping[str, Any]) -> list[str]:
    """Return the names of all variables, except internal ones such as `__header__`."""
    return [name for name in named if not name.startswith("__")]


def numbers_of(named: Mapping[str, Any]) -> dict[str, float]:
    """Return all finite real scalars, keyed by name."""
    values = {name: np.asarray(value) for name, value in named.items()}
    return {
        name: float(value.reshape(()))
        for name, value in values.items()
        if value.size == 1 and value.dtype.kind in _NUMBERS and np.isfinite(value).all()
    }


def _read_mat(path: str, unpacked_bytes: int) -> dict[str, Any]:
    from scipy.io import loadmat, whosmat  # noqa: PLC0415 - takes half a second to import

    _limit_resources(unpacked_bytes)
    listed = whosmat(path)
    numeric = {name: (shape, kind) for name, shape, kind in listed if re.fullmatch("double|single|u?int[0-9]+", kind)}
    _check_size((math.prod(shape) * np.dtype(kind).itemsize for shape, kind in numeric.values()), unpacked_bytes)
    others = dict.fromkeys(name for name, _, _ in listed)
    return others | dict(loadmat(path, squeeze_me=True, variable_names=list(numeric)))


def _read_hdf5(path: str, unpacked_bytes: int) -> dict[str, Any]:
    import h5py  # noqa: PLC0415 - an extra

    _limit_resources(unpacked_bytes)
    named: dict[str, Any] = {}
    with h5py.File(path, "r") as file:
        if _dataset(file, RF_DATA) is not None:
            return {RF_DATA: None}
        named.update(file.attrs.items())
        for name in file:
            item = file[name] if isinstance(file.get(name, getlink=True), h5py.HardLink) else None
            if item is None or (isinstance(item, h5py.Dataset) and (item.external or item.is_virtual)):
                named[f"{name} (stored elsewhere)"] = None
            elif isinstance(item, h5py.Dataset):
                named[name] = _value(item, unpacked_bytes)
                named.update(item.attrs.items())
    return named


def _dataset(group: Any, name: str) -> Any:
    """Return the named dataset, or None if it is missing or its data is stored in another file."""
    import h5py  # noqa: PLC0415 - an extra

    item = group[name] if isinstance(group.get(name, getlink=True), h5py.HardLink) else None
    return item if isinstance(item, h5py.Dataset) and not (item.external or item.is_virtual) else None


def _describe_digital_rf(paths: Sequence[str], unpacked_bytes: int) -> list[dict[str, Any]]:
    """Describe each file by its sample layout, its centre frequencies (for metadata files), or a read error."""
    import h5py  # noqa: PLC0415 - an extra

    _limit_resources(unpacked_bytes)
    described = []
    for path in paths:
        try:
            with h5py.File(path, "r") as file:
                is_metadata = Path(path).name.startswith("metadata@") and _dataset(file, RF_DATA) is None
                described.append(_tunings(file) if is_metadata else _layout(file, unpacked_bytes))
        except Exception as error:  # See `main`.
            described.append({"error": _reason(error)})
    return described


def _layout(file: Any, unpacked_bytes: int) -> dict[str, Any]:
    """Describe how a file's `rf_data` is stored, including each chunk's position, offset, size and filters."""
    data, index = _dataset(file, RF_DATA), _dataset(file, "rf_data_index")
    if data is None or data.ndim not in (1, _MAX_DIMENSIONS) or not data.size:
        raise ValueError("this Digital RF recording contains no samples")
    if data.dtype.kind != "c" and data.dtype.names != ("r", "i"):
        raise ValueError("this Digital RF recording has real-valued samples, not IQ")
    component = np.empty(0, data.dtype).real.dtype if data.dtype.kind == "c" else data.dtype["r"]
    if component.kind not in _NUMBERS or data.dtype.itemsize != 2 * component.itemsize:
        raise ValueError(f"this Digital RF recording has samples of the unsupported type {data.dtype}")
    chunk_shape = data.chunks or data.shape
    size = max(data.nbytes, math.prod(chunk_shape) * data.dtype.itemsize)
    _check_size([size, 0 if index is None else index.nbytes], unpacked_bytes)
    rate = _rate(data.attrs)
    return {
        "shape": [*data.shape, 1][:2],
        "bytes": size,
        "component": component.str,
        "fill": np.asarray(data.fillvalue, data.dtype).tobytes().hex(),
        "contiguous": data.chunks is None,
        "chunk_shape": [*chunk_shape, 1][:2],
        "chunks": _chunks(data),
        "rate": [rate.numerator, rate.denominator] if rate and rate > 0 else None,
        "starts": [[int(since), int(row)] for since, row in index[()]] if rate and index else [[None, 0]],
    }


def _chunks(data: Any) -> list[list[Any]]:
    if data.chunks is None:
        offset = data.id.get_offset()
        if offset is None and data.id.get_storage_size():
            raise ValueError(
                "this Digital RF recording uses HDF5's compact layout, which is not supported: convert it with "
                "h5repack -l CONTI"
            )
        return [] if offset is None else [[0, 0, offset, data.nbytes, []]]
    properties = data.id.get_create_plist()
    stored: list[Any] = []
    filters = [properties.get_filter(index)[0] for index in range(properties.get_nfilters())]
    data.id.chunk_iter(stored.append)
    return [
        [
            *[*chunk.chunk_offset, 0][:2],
            chunk.byte_offset,
            chunk.size,
            [number for bit, number in enumerate(filters) if not chunk.filter_mask >> bit & 1],
        ]
        for chunk in stored
    ]


def _tunings(file: Any) -> dict[str, Any]:
    """Return the centre frequencies in a Digital Metadata file, each with the sample index from which it applies."""
    import h5py  # noqa: PLC0415 - an extra

    tunings = []
    for name in file:
        if name.isdecimal() and isinstance(file.get(name, getlink=True), h5py.HardLink):
            stated = _dataset(file[name], "center_frequencies")
            if stated is not None and stated.size <= _MAX_SUBCHANNELS:
                tunings.append([int(name), [float(hz) for hz in np.ravel(stated[()]) if np.isfinite(hz)]])
    return {"tunings": tunings}


def _rate(attributes: Any) -> Fraction | None:
    stated = numbers_of(attributes)
    if "sample_rate_numerator" in stated:
        return Fraction(int(stated["sample_rate_numerator"]), int(stated["sample_rate_denominator"]))
    return Fraction(stated["samples_per_second"]) if "samples_per_second" in stated else None


def _value(item: Any, unpacked_bytes: int) -> Any:
    """Read a dataset if it is a complex array or a real scalar. Otherwise return None."""
    if item.dtype.kind == "c" or set(item.dtype.names or ()) in _PARTS:
        _check_size([item.nbytes], unpacked_bytes)
        return _complex(item[()])
    return item[()] if item.size == 1 and item.dtype.kind in _NUMBERS else None


def _complex(value: Any) -> Any:
    """Convert MATLAB 7.3's complex numbers: records of `real` and `imag`, with the axes reversed."""
    if value.dtype.names is None:
        return value
    real, imag = ("real", "imag") if "real" in value.dtype.names else ("r", "i")
    return np.squeeze(value[real] + 1j * value[imag]).T


READERS: Final[dict[str, Callable[[str, int], dict[str, Any]]]] = {"mat": _read_mat, "hdf5": _read_hdf5}


def _reason(error: Exception) -> str:
    return f"{type(error).__name__}: {' '.join(str(error).split())}"[:200]


def _check_size(sizes: Iterable[int], limit: int) -> None:
    size = sum(sizes)
    if size > limit:
        raise MemoryError(f"the unpacked data has {size} bytes, but the limit is {limit}")


def _limit_resources(unpacked_bytes: int) -> None:
    """Limit this process's memory and processor time, after the libraries have started their threads."""
    if sys.platform == "linux":
        import resource  # noqa: PLC0415 - missing on Windows

        taken = re.search(r"VmData:\s+(\d+) kB", Path("/proc/self/status").read_text("ascii"))
        size = 1024 * int(taken[1] if taken else 0) + _OWN_BYTES + _COPIES * unpacked_bytes
        resource.setrlimit(resource.RLIMIT_DATA, (size, size))
        seconds = _START_S + unpacked_bytes // _BYTES_PER_S
        resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds))


def main(kind: str, path: str, folder: Path, unpacked_bytes: int) -> int:
    """Read a file, write its content to `folder`, and return the exit code."""
    if kind == "digital_rf":
        (folder / "files.json").write_text(json.dumps(_describe_digital_rf(json.load(sys.stdin), unpacked_bytes)))
        return 0
    try:
        named = READERS[kind](path, unpacked_bytes)
        arrays = arrays_of(named)
        _check_size((named[name].nbytes for name in arrays), unpacked_bytes)
    except Exception as error:  # The parsers do not document what they raise on damaged files.
        sys.stderr.write(f"{_reason(error)}\n")
        return 1
    (folder / "names.json").write_text(json.dumps([arrays, names_of(named)]))
    (folder / "numbers.json").write_text(json.dumps(numbers_of(named)))
    if len(arrays) == 1:
        np.save(folder / "iq.npy", named[arrays[0]], allow_pickle=False)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2], Path(sys.argv[3]), int(sys.argv[4])))
