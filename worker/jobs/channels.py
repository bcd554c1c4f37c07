"""Join one file per receiver into the interleaved dataset that the metadata describes."""

import io
import math
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import orjson
from numpy.lib import format as npy
from numpy.typing import NDArray

from heimdall.support.job_errors import ClaimMismatch, MalformedIq, MalformedMetadata, UnsupportedDatatype
from heimdall.wire.sigmf import Datatype, DatatypeError

_COMPLEX: Final = {4: "cf32", 8: "cf64"}
"""SigMF complex float datatypes, keyed by the size in bytes of one I or Q component."""
_PAIR: Final = 2
_HEADERS: Final = {(1, 0): npy.read_array_header_1_0, (2, 0): npy.read_array_header_2_0}


def joined(datasets: Sequence[bytes], urls: Sequence[str], sigmf: str) -> bytes:
    """Interleave single-channel datasets into one multi-channel dataset.

    Args:
        datasets: one dataset per channel. Each is raw samples of the metadata's datatype, or a `.npy` array of
            shape (N,) complex64 or complex128, or (N, 2) int16.
        urls: the URLs of the datasets, for error messages.
        sigmf: the job's header `sigmf`.

    Returns:
        The dataset of all channels.

    Raises:
        MalformedMetadata: the metadata have no datatype, or another number of channels.
        UnsupportedDatatype: the datatype is real-valued or unknown.
        MalformedIq: a dataset does not match the datatype.
        ClaimMismatch: the datasets differ in length.
    """
    datatype = _datatype(sigmf, len(datasets))
    channels = [_channel(dataset, url, datatype) for dataset, url in zip(datasets, urls, strict=True)]
    for channel, url in zip(channels, urls, strict=True):
        if channel.size != channels[0].size:
            raise ClaimMismatch(
                f"{url} has {channel.size} samples, but {urls[0]} has {channels[0].size}: the files of a job must "
                "have the same length"
            )
    return np.stack(channels, axis=1).tobytes()


def _datatype(sigmf: str, files: int) -> Datatype:
    try:
        info: dict[str, Any] = orjson.loads(sigmf)["global"]
        name, channels = str(info["core:datatype"]), info.get("core:num_channels", 1)
    except (orjson.JSONDecodeError, KeyError, TypeError, AttributeError):
        raise MalformedMetadata("the header `sigmf` must be SigMF metadata with global/core:datatype") from None
    if channels != files:
        raise MalformedMetadata(
            f"the metadata has {channels} channels, but the claim has {files} files: give one file per channel"
        )
    try:
        return Datatype.parse(name)
    except DatatypeError as error:
        raise UnsupportedDatatype(str(error)) from None


def _channel(dataset: bytes, url: str, datatype: Datatype) -> NDArray[np.void]:
    """Return one channel's samples as an array of opaque fixed-size values, without decoding them."""
    if dataset.startswith(npy.MAGIC_PREFIX):
        name, dataset = _array(dataset, url)
        if name != datatype.name:
            raise MalformedIq(f"{url} is an array of {name}, but the metadata says {datatype.name}")
    if len(dataset) % datatype.sample_bytes:
        raise MalformedIq(
            f"{url} has {len(dataset)} bytes, which is not a whole number of samples of {datatype.sample_bytes} bytes"
        )
    return np.frombuffer(dataset, np.dtype((np.void, datatype.sample_bytes)))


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
