"""Join one file per receiver into one interleaved dataset, with the metadata that describe it.

The files start together, but separate recorders never stop on the same sample, so their common part is used. A receiver
whose file is unusable or too short is taken out of the job. Whether the others are enough is for the model to say.
"""

import io
import math
import struct
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import numpy as np
import orjson
from numpy.lib import format as npy
from numpy.typing import NDArray
from pydantic import ValidationError

from heimdall.errors.jobs import (
    JobError,
    MalformedIq,
    MalformedMetadata,
    NoCommonSignal,
    TooFewSamples,
    TooLarge,
    UnsupportedDatatype,
)
from heimdall.inference.parsing.lengths import common_part, short_files
from heimdall.numerics.signal.datatypes import decode_into
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import Datatype, DatatypeError, SampleRange

_COMMON: Final = Datatype.parse("cf32_le")
"""The datatype to which files of different types are converted. Models compute in it anyway."""
_LARGEST_SAMPLE: Final = 1e15
"""Unscaled 32-bit codes are far smaller. Text that is read as floats is larger, and its power overflows float32."""
_RECEIVERS: Final = "heimdall:receivers"
_WINDOWS: Final = "heimdall:samples"
_COMPLEX: Final = {4: "cf32", 8: "cf64"}
"""SigMF complex float datatypes, keyed by the size in bytes of one I or Q component."""
_PAIR: Final = 2
_HEADERS: Final = {(1, 0): npy.read_array_header_1_0, (2, 0): npy.read_array_header_2_0}
_HEADER_LENGTH: Final = {1: struct.Struct("<8xH"), 2: struct.Struct("<8xI")}
"""The start of a `.npy` file, up to the length of its header, by the format's major version."""
_LONGEST_HEADER: Final = 16 * 1024
"""More than NumPy accepts."""
_CACHED_HEADERS: Final = 64


class Fetched(NamedTuple):
    """The dataset that a job's claim refers to, or that a task folder holds.

    Attributes:
        sigmf: the metadata of `dataset`, if the job's own header does not describe it.
        absent: the id of each receiver that has no channel in it, and why.
        cut: a sentence that says how far the files were cut, if that was more than recorders usually differ.
    """

    dataset: bytes
    sigmf: bytes | None = None
    absent: tuple[tuple[str, JobError], ...] = ()
    cut: str | None = None

    def explaining(self, error: JobError) -> JobError:
        """Add to an error that the files were cut, if that may have caused it."""
        if self.cut and isinstance(error, NoCommonSignal | TooFewSamples):
            return error.joined([TooFewSamples(self.cut)])
        return error

    def raise_absent(self) -> None:
        """Raise the faults of the unusable files, if there are any. They are why the job has too few receivers."""
        if self.absent:
            first, *others = (fault for _, fault in self.absent)
            raise type(first)(first.detail).joined(others)  # A new one, as another version may raise it too.


class _Channel(NamedTuple):
    """One file's samples, as opaque values of fixed size."""

    datatype: Datatype
    samples: NDArray[Any]


class Channels(NamedTuple):
    """The part of a job's files that is used.

    Attributes:
        length: the number of samples that is taken from each.
        datatype: the type of the joined dataset.
        description: the result, without its dataset.
    """

    used: Sequence[_Channel]
    length: int
    datatype: Datatype
    description: Fetched

    @property
    def size(self) -> int:
        """The size of the joined dataset, in bytes."""
        return self.length * len(self.used) * self.datatype.sample_bytes

    def joined(self) -> Fetched:
        """Interleave the channels."""
        columns = [_as_type(channel, self.length, self.datatype) for channel in self.used]
        return self.description._replace(dataset=np.stack(columns, axis=1).tobytes())


def choose_channels(
    files: Sequence[memoryview | JobError], urls: Sequence[str], sigmf: str, max_bytes: int, fewest: int
) -> Channels:
    """Decide which single-channel files are used, and how much of them. No samples are copied.

    Args:
        files: for each channel, its file or why it has none. A file is raw samples of the metadata's datatype, or a
            `.npy` array of shape (N,) complex64 or complex128, or (N, 2) int16.
        urls: the URLs of the files, for error messages.
        sigmf: the job's header `sigmf`.
        max_bytes: the maximum size of the dataset.
        fewest: the number of receivers that a fix needs.

    Raises:
        MalformedMetadata: the metadata have no datatype, or another number of channels.
        UnsupportedDatatype: the datatype is real-valued or unknown.
        TooLarge: the dataset would exceed `max_bytes`.
        TooFewSamples: too few files reach one of the job's windows.
        JobError: the first file's fault, if no file is usable, or if the metadata do not name the receivers.
    """
    metadata, declared = _metadata(sigmf, len(files))
    info = metadata["global"]
    files = _with_lost_headers_as_faults(files, urls)
    read = [_channel_or_fault(file, url, declared) for file, url in zip(files, urls, strict=True)]
    faults = {index: each for index, each in enumerate(read) if isinstance(each, JobError)}
    channels = {index: each for index, each in enumerate(read) if isinstance(each, _Channel)}
    lengths = {index: channel.samples.size for index, channel in channels.items()}
    windows = _windows(info)
    short = short_files(lengths, urls, windows, fewest)
    ids = _receiver_ids(info, len(files)) if faults or short else []
    if faults and not (channels and ids):
        raise next(iter(faults.values()))
    if ids:
        faults |= short
    lengths = {index: length for index, length in lengths.items() if index not in faults}
    common = common_part(lengths, urls, windows)
    used = [channels[index] for index in lengths]
    datatypes = {channel.datatype for channel in used}
    datatype = datatypes.pop() if len(datatypes) == 1 else _COMMON

    changes: dict[str, Any] = {} if datatype == declared else {"core:datatype": datatype.name}
    if faults:
        changes |= {"core:num_channels": len(used), _RECEIVERS: [info[_RECEIVERS][index] for index in lengths]}
    if common.windows != windows:
        changes[_WINDOWS] = [window.model_dump() for window in common.windows]
    changed = _encoded(metadata | {"global": info | changes}) if changes else None
    absent = tuple((ids[index], faults[index]) for index in sorted(faults))
    chosen = Channels(used, common.length, datatype, Fetched(b"", changed, absent, common.cut))
    if chosen.size > max_bytes:
        raise TooLarge(
            f"the files differ in type, and have {chosen.size} bytes as {datatype.name}; the limit is {max_bytes}: "
            "write them all in one type, or raise HEIMDALL_CLAIM_MAX_BYTES"
        )
    return chosen


def _metadata(sigmf: str, files: int) -> tuple[dict[str, Any], Datatype]:
    try:
        metadata: dict[str, Any] = orjson.loads(sigmf)
        name, channels = str(metadata["global"]["core:datatype"]), metadata["global"].get("core:num_channels", 1)
    except orjson.JSONDecodeError, KeyError, TypeError, AttributeError:
        raise MalformedMetadata("the header `sigmf` must be SigMF metadata with global/core:datatype") from None
    if channels != files:
        raise MalformedMetadata(
            f"the metadata has {channels} channels, but the claim has {files} files: give one file per channel"
        )
    try:
        return metadata, Datatype.parse(name)
    except DatatypeError as error:
        raise UnsupportedDatatype(str(error)) from None


def _encoded(metadata: Mapping[str, Any]) -> bytes:
    try:
        return orjson.dumps(metadata)
    except orjson.JSONEncodeError:  # orjson reads deeper documents than it writes.
        raise MalformedMetadata("the header `sigmf` is nested too deeply") from None


def _receiver_ids(info: Mapping[str, Any], channels: int) -> list[str]:
    """Return each channel's receiver, or nothing if the metadata do not name them all.

    Receivers without names are known only by their order, so none of them can be taken out.
    """
    try:
        receivers = [Receiver.model_validate(receiver) for receiver in info[_RECEIVERS]]
    except KeyError, TypeError, ValidationError:  # What is wrong is reported when the job is read.
        return []
    return [receiver.id for receiver in receivers] if len(receivers) == channels else []


def _windows(info: Mapping[str, Any]) -> list[SampleRange]:
    """Return the job's windows, or nothing if it has no valid ones."""
    try:
        return [SampleRange.model_validate(window) for window in info[_WINDOWS]]
    except KeyError, TypeError, ValidationError:  # What is wrong is reported when the job is read.
        return []


def _as_type(channel: _Channel, length: int, datatype: Datatype) -> NDArray[Any]:
    """Return a channel's first samples in its own datatype, or else in `_COMMON`."""
    samples = channel.samples[:length]
    if channel.datatype == datatype:
        return samples
    decoded = np.empty((1, length), np.complex64)
    decode_into(decoded, samples.tobytes(), channel.datatype, 1, [0])
    return _opaque(decoded.astype("<c8", copy=False).data, datatype)


def _opaque(dataset: memoryview, datatype: Datatype) -> NDArray[Any]:
    return np.frombuffer(dataset, np.dtype((np.void, datatype.sample_bytes)))


def _is_array(file: memoryview | JobError) -> bool:
    return isinstance(file, memoryview) and bytes(file[: len(npy.MAGIC_PREFIX)]) == npy.MAGIC_PREFIX


def _with_lost_headers_as_faults(
    files: Sequence[memoryview | JobError], urls: Sequence[str]
) -> Sequence[memoryview | JobError]:
    """Beside real arrays, a `.npy` file without a header is damaged. Read as raw samples, it would be shifted."""
    are_arrays = list(map(_is_array, files))
    if all(are_arrays) or not any(are_arrays):
        return files
    return [
        MalformedIq(f"{url} lacks the header of a numpy array, which the other files have")
        if not is_array and isinstance(file, memoryview) and file and url.lower().endswith(".npy")
        else file
        for file, url, is_array in zip(files, urls, are_arrays, strict=True)
    ]


def _channel_or_fault(file: memoryview | JobError, url: str, declared: Datatype) -> _Channel | JobError:
    try:
        return file if isinstance(file, JobError) else _channel(file, url, declared)
    except MalformedIq as error:
        return error.detach_traceback()


def _channel(dataset: memoryview, url: str, datatype: Datatype) -> _Channel:
    if _is_array(dataset):
        name, dataset = _array(dataset, url)
        datatype = Datatype.parse(name)
    if not dataset:
        raise MalformedIq(f"{url} has no samples")
    if len(dataset) % datatype.sample_bytes:
        raise MalformedIq(
            f"{url} has {len(dataset)} bytes, which is not a whole number of samples of {datatype.sample_bytes} bytes"
        )
    if datatype.kind == "f":
        values = np.frombuffer(dataset, datatype.numpy_name)
        if _LARGEST_SAMPLE < (peak := max(values.max(), -values.min())) < math.inf:
            raise MalformedIq(f"{url} has values up to {peak:.0e}, so it does not hold samples of {datatype.name}")
    return _Channel(datatype, _opaque(dataset, datatype))


def _array(dataset: memoryview, url: str) -> tuple[str, memoryview]:
    """Return the SigMF datatype and sample bytes of a `.npy` file.

    The file's header is untrusted, so no memory is allocated based on it.
    """
    try:
        prefix = _HEADER_LENGTH[dataset[len(npy.MAGIC_PREFIX)]]
        start = prefix.size + min(prefix.unpack_from(dataset)[0], _LONGEST_HEADER)
        shape, fortran_order, dtype = _array_header(dataset[:start].tobytes())
    except Exception as error:  # numpy parses the header as Python, which may raise almost anything.
        raise MalformedIq(f"{url} is not a readable numpy array: {error}"[:300]) from None
    samples = dataset[start:]
    name = _name(dtype, shape)
    if name is None or (fortran_order and len(shape) > 1):
        raise MalformedIq(
            f"{url} is an array of {dtype} {shape}; it must be (N,) complex64 or complex128, or (N, 2) int16 in C order"
        )
    if math.prod(shape) * dtype.itemsize != len(samples):
        raise MalformedIq(f"{url} has {len(samples)} bytes of samples, but its header says {shape} of {dtype}")
    return name, samples


@lru_cache(_CACHED_HEADERS)
def _array_header(header: bytes) -> tuple[tuple[int, ...], bool, np.dtype[Any]]:
    """Parse a `.npy` header. That takes longer than copying a usual file, and most files have the same header."""
    file = io.BytesIO(header)
    return _HEADERS[npy.read_magic(file)](file)


def _name(dtype: np.dtype[Any], shape: tuple[int, ...]) -> str | None:
    order = "be" if dtype.str.startswith(">") else "le"
    if dtype.kind == "c" and len(shape) == 1 and dtype.itemsize // _PAIR in _COMPLEX:
        return f"{_COMPLEX[dtype.itemsize // _PAIR]}_{order}"
    if dtype.kind == "i" and dtype.itemsize == _PAIR and len(shape) == _PAIR and shape[1] == _PAIR:
        return f"ci16_{order}"
    return None
