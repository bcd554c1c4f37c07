"""Join one file per receiver into one interleaved dataset, with the metadata that describe it.

The files start together, but separate recorders never stop on the same sample, so their common part is used. A receiver
without a usable file is taken out of the job. Whether the others are enough is for the model to say.
"""

import io
import math
from collections.abc import Mapping, Sequence
from statistics import median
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
    TooFewSamples,
    TooLarge,
    UnsupportedDatatype,
)
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.datatypes import decode_into
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import Datatype, DatatypeError

MOST_GROWTH: Final = 4
"""A joined dataset is at most so many times as large as its files: a sample of 2 bytes may become one of 8."""
_COMMON: Final = Datatype.parse("cf32_le")
"""The datatype to which files of different types are converted. Models compute in it anyway."""
_FRAGMENT_SHARE: Final = 0.25
"""A file below this share of the median length is a fragment: cutting all others to it would cost more than it adds."""
_LARGEST_SAMPLE: Final = 1e15
"""Unscaled 32-bit codes are far smaller. Text that is read as floats is larger, and its power overflows float32."""
_RECEIVERS: Final = "heimdall:receivers"
_COMPLEX: Final = {4: "cf32", 8: "cf64"}
"""SigMF complex float datatypes, keyed by the size in bytes of one I or Q component."""
_PAIR: Final = 2
_HEADERS: Final = {(1, 0): npy.read_array_header_1_0, (2, 0): npy.read_array_header_2_0}


class Fetched(NamedTuple):
    """The dataset that a job's claim refers to.

    Attributes:
        sigmf: the metadata of `dataset`, if the job's own header does not describe it.
        absent: the id of each receiver that has no channel in it, and why.
    """

    dataset: bytes
    sigmf: bytes | None = None
    absent: tuple[tuple[str, JobError], ...] = ()


class _Channel(NamedTuple):
    """One file's samples, as opaque values of fixed size."""

    datatype: Datatype
    samples: NDArray[np.void]


def joined(files: Sequence[bytes | JobError], urls: Sequence[str], sigmf: str, max_bytes: int) -> Fetched:
    """Interleave the common part of single-channel files.

    Args:
        files: for each channel, its file or why it has none. A file is raw samples of the metadata's datatype, or a
            `.npy` array of shape (N,) complex64 or complex128, or (N, 2) int16.
        urls: the URLs of the files, for error messages.
        sigmf: the job's header `sigmf`.
        max_bytes: the maximum size of the dataset.

    Raises:
        MalformedMetadata: the metadata have no datatype, or another number of channels.
        UnsupportedDatatype: the datatype is real-valued or unknown.
        TooLarge: the dataset would exceed `max_bytes`.
        JobError: the first file's fault, if no file is usable, or if the metadata do not name the receivers.
    """
    metadata, declared = _metadata(sigmf, len(files))
    read = [_channel_or_fault(file, url, declared) for file, url in zip(files, urls, strict=True)]
    faults = {index: each for index, each in enumerate(read) if isinstance(each, JobError)}
    channels = {index: each for index, each in enumerate(read) if isinstance(each, _Channel)}
    info = metadata["global"]
    ids = _receiver_ids(info, len(files))
    if faults and not (channels and ids):
        raise next(iter(faults.values()))
    if ids:
        faults |= _fragments(channels, urls)
    datatype, dataset = _interleaved([each for index, each in channels.items() if index not in faults], max_bytes)
    if not faults and datatype == declared:
        return Fetched(dataset)
    info["core:datatype"], info["core:num_channels"] = datatype.name, len(files) - len(faults)
    if faults:
        info[_RECEIVERS] = [receiver for index, receiver in enumerate(info[_RECEIVERS]) if index not in faults]
    return Fetched(dataset, _encoded(metadata), tuple((ids[index], faults[index]) for index in sorted(faults)))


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


def _fragments(channels: Mapping[int, _Channel], urls: Sequence[str]) -> dict[int, JobError]:
    """Return the faults of files that are far shorter than the others, unless a fix needs them."""
    usual = median(channel.samples.size for channel in channels.values())
    fragments: dict[int, JobError] = {
        index: TooFewSamples(f"{urls[index]} has only {channel.samples.size} samples, while others have {usual:.0f}")
        for index, channel in channels.items()
        if channel.samples.size < _FRAGMENT_SHARE * usual
    }
    return fragments if len(channels) - len(fragments) >= FEWEST_RECEIVERS else {}


def _interleaved(channels: Sequence[_Channel], max_bytes: int) -> tuple[Datatype, bytes]:
    length = min(channel.samples.size for channel in channels)
    datatypes = {channel.datatype for channel in channels}
    datatype = datatypes.pop() if len(datatypes) == 1 else _COMMON
    if (size := length * len(channels) * datatype.sample_bytes) > max_bytes:
        raise TooLarge(
            f"the files differ in type, and have {size} bytes as {datatype.name}; the limit is {max_bytes}: write "
            "them all in one type, or raise HEIMDALL_CLAIM_MAX_BYTES"
        )
    return datatype, np.stack([_as_type(channel, length, datatype) for channel in channels], axis=1).tobytes()


def _as_type(channel: _Channel, length: int, datatype: Datatype) -> NDArray[np.void]:
    """Return a channel's first samples in its own datatype, or else in `_COMMON`."""
    samples = channel.samples[:length]
    if channel.datatype == datatype:
        return samples
    decoded = np.empty((1, length), np.complex64)
    decode_into(decoded, samples.tobytes(), channel.datatype, 1, [0])
    return np.frombuffer(decoded.astype("<c8", copy=False).data, np.dtype((np.void, datatype.sample_bytes)))


def _channel_or_fault(file: bytes | JobError, url: str, declared: Datatype) -> _Channel | JobError:
    try:
        return file if isinstance(file, JobError) else _channel(file, url, declared)
    except MalformedIq as error:
        return error.detach_traceback()


def _channel(dataset: bytes, url: str, datatype: Datatype) -> _Channel:
    if dataset.startswith(npy.MAGIC_PREFIX):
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
    return _Channel(datatype, np.frombuffer(dataset, np.dtype((np.void, datatype.sample_bytes))))


def _array(dataset: bytes, url: str) -> tuple[str, bytes]:
    """Return the SigMF datatype and sample bytes of a `.npy` file.

    The file's header is untrusted, so no memory is allocated based on it.
    """
    file = io.BytesIO(dataset)
    try:
        shape, fortran_order, dtype = _HEADERS[npy.read_magic(file)](file)
    except Exception as error:  # numpy parses the header as Python, which may raise almost anything.
        raise MalformedIq(f"{url} is not a readable numpy array: {error}"[:300]) from None
    samples = dataset[file.tell() :]
    name = _name(dtype, shape)
    if name is None or (fortran_order and len(shape) > 1):
        raise MalformedIq(
            f"{url} is an array of {dtype} {shape}; it must be (N,) complex64 or complex128, or (N, 2) int16 in C order"
        )
    if math.prod(shape) * dtype.itemsize != len(samples):
        raise MalformedIq(f"{url} has {len(samples)} bytes of samples, but its header says {shape} of {dtype}")
    return name, samples


def _name(dtype: np.dtype[Any], shape: tuple[int, ...]) -> str | None:
    order = "be" if dtype.str.startswith(">") else "le"
    if dtype.kind == "c" and len(shape) == 1 and dtype.itemsize // _PAIR in _COMPLEX:
        return f"{_COMPLEX[dtype.itemsize // _PAIR]}_{order}"
    if dtype.kind == "i" and dtype.itemsize == _PAIR and len(shape) == _PAIR and shape[1] == _PAIR:
        return f"ci16_{order}"
    return None
