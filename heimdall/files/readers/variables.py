"""Extract complex arrays and scalars from MATLAB, HDF5 and Digital RF files.

`variables.py KIND FILE FOLDER BYTES` reads FILE in a separate process, because the C libraries for these formats can
crash on damaged files. It writes to FOLDER `names.json` (the complex arrays, and all variables), `numbers.json` (the
scalars), `blocks.json` (see `_read_digital_rf`) and, if there is exactly one complex array, `iq.npy`. More than BYTES
of arrays are refused. It does not import the library, so it starts quickly.

HDF5 files can name other files that contain their data. Those are not opened: whoever wrote the file may not be allowed
to read them.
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
"""Memory for everything except the arrays, in addition to the loaded libraries."""
_COPIES: Final = 4
"""Copies of an array while it is read and converted."""
_START_S: Final = 20
_BYTES_PER_S: Final = 10_000_000
_MAX_DIMENSIONS: Final = 2
_NUMBERS: Final = "iuf"
"""Kinds of numpy types that are real numbers."""
_PARTS: Final = ({"real", "imag"}, {"r", "i"})
"""Fields of a record that is a complex number."""
DIGITAL_RF_CHANNEL: Final = "drf_properties.h5"
_BLOCKS: Final = "__blocks"
_SHORTEST_GAP: Final = 8
"""Fewer fill values in a row may be clipped samples."""


def arrays_of(named: Mapping[str, Any]) -> list[str]:
    """Names of the complex arrays of one or two dimensions."""
    return [name for name, one in named.items() if np.iscomplexobj(one) and np.ndim(one) in (1, _MAX_DIMENSIONS)]


def names_of(named: Mapping[str, Any]) -> list[str]:
    """Names of all variables except those that the format adds."""
    return [name for name in named if not name.startswith("__")]


def numbers_of(named: Mapping[str, Any]) -> dict[str, float]:
    """All finite scalars, by name."""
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
    if Path(path).name == DIGITAL_RF_CHANNEL:
        return _read_digital_rf(sorted(Path(path).parent.glob("*/rf@*.h5")), unpacked_bytes)
    with h5py.File(path, "r") as file:
        if _dataset(file, "rf_data") is not None:
            return _read_digital_rf([Path(path)], unpacked_bytes)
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
    """A dataset that is stored in this file; None if there is none."""
    import h5py  # noqa: PLC0415 - an extra

    item = group[name] if isinstance(group.get(name, getlink=True), h5py.HardLink) else None
    return item if isinstance(item, h5py.Dataset) and not (item.external or item.is_virtual) else None


def _read_digital_rf(paths: Sequence[Path], unpacked_bytes: int) -> dict[str, Any]:
    """Read files of one channel as one array (subchannels, N).

    `rf_data` is (N, subchannels). Each row of `rf_data_index` begins a block: samples since 1970, and the sample in the
    file. `_BLOCKS` lists each run without a gap: its Unix time in nanoseconds or None, first sample and length.
    """
    import h5py  # noqa: PLC0415 - an extra

    arrays, size, before = [], 0, 0
    runs: list[list[Any]] = []
    rate = None
    for path in paths:
        with h5py.File(path, "r") as file:
            data, index = _dataset(file, "rf_data"), _dataset(file, "rf_data_index")
            size += 8 * data.size + (0 if index is None else index.nbytes)
            _check_size([size], unpacked_bytes)
            rate = _rate(data.attrs)
            samples, filled = _scaled(data[()].reshape(len(data), -1))
            starts = [(None, 0)] if index is None or rate is None else index[()].tolist()
        for (since, first), end in zip(starts, [*(first for _, first in starts[1:]), len(samples)], strict=True):
            for begin, length in _without_gaps(filled[first:end]):
                start = None if since is None else since + begin
                if (
                    runs
                    and start is not None
                    and runs[-1][0] + runs[-1][2] == start
                    and sum(runs[-1][1:]) == before + first + begin
                ):
                    runs[-1][2] += length
                else:
                    runs.append([start, before + first + begin, length])
        arrays.append(samples)
        before += len(samples)
    if not runs:
        raise ValueError("Digital RF without samples")
    blocks = [[None if since is None else round(since * 10**9 / (rate or 1)), *where] for since, *where in runs]
    stated = {} if rate is None else {"sample_rate": float(rate)}
    return {"rf_data": np.concatenate(arrays).T, _BLOCKS: blocks, **stated}


def _rate(attributes: Any) -> Fraction | None:
    stated = numbers_of(attributes)
    if "sample_rate_numerator" in stated:
        return Fraction(int(stated["sample_rate_numerator"]), int(stated["sample_rate_denominator"]))
    return Fraction(stated["samples_per_second"]) if "samples_per_second" in stated else None


def _scaled(stored: Any) -> tuple[Any, Any]:
    """Samples (N, subchannels) with full scale 1, and (N,) whether each is the value that fills gaps."""
    if stored.dtype.kind != "c" and stored.dtype.names != ("r", "i"):
        raise ValueError("Digital RF with real-valued samples, not IQ")
    real, imag = (stored.real, stored.imag) if stored.dtype.kind == "c" else (stored["r"], stored["i"])
    samples = np.empty(stored.shape, np.complex64)
    samples.real, samples.imag = real, imag
    if real.dtype.kind == "f":
        return samples, np.isnan(real).all(axis=1)
    limits = np.iinfo(real.dtype)
    centre = limits.max / 2 if limits.min == 0 else 0.0
    samples -= centre * (1 + 1j)
    samples /= centre - limits.min
    return samples, ((real == limits.min) & (imag == limits.min)).all(axis=1)


def _without_gaps(filled: Any) -> list[tuple[int, int]]:
    """Start and length of each run between the gaps."""
    edges = np.flatnonzero(np.diff(filled, prepend=False, append=False)).reshape(-1, 2)
    at_an_end = (edges[:, 0] == 0) | (edges[:, 1] == len(filled))
    gaps = edges[(edges[:, 1] - edges[:, 0] >= _SHORTEST_GAP) | at_an_end]
    bounds = [0, *gaps.ravel().tolist(), len(filled)]
    return [(begin, end - begin) for begin, end in zip(bounds[::2], bounds[1::2], strict=True) if begin < end]


def _value(item: Any, unpacked_bytes: int) -> Any:
    """Read a dataset if it is complex or a number."""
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


def _check_size(sizes: Iterable[int], limit: int) -> None:
    size = sum(sizes)
    if size > limit:
        raise MemoryError(f"{size} bytes when unpacked; the limit is {limit}")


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
    """Read a file and write its content to `folder`; returns the exit code."""
    try:
        named = READERS[kind](path, unpacked_bytes)
        blocks = named.pop(_BLOCKS) if isinstance(named.get(_BLOCKS), list) else []
        arrays = arrays_of(named)
        _check_size((named[name].nbytes for name in arrays), unpacked_bytes)
    except Exception as error:  # The parsers do not document what they raise on damaged files.
        sys.stderr.write(f"{type(error).__name__}: {' '.join(str(error).split())}\n")
        return 1
    (folder / "blocks.json").write_text(json.dumps(blocks))
    (folder / "names.json").write_text(json.dumps([arrays, names_of(named)]))
    (folder / "numbers.json").write_text(json.dumps(numbers_of(named)))
    if len(arrays) == 1:
        np.save(folder / "iq.npy", named[arrays[0]], allow_pickle=False)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2], Path(sys.argv[3]), int(sys.argv[4])))
