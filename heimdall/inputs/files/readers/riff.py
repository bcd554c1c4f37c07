"""Read the chunks of a WAV file: RIFF and its 64-bit variants.

| bytes  | RIFF, RIFX               | RF64, BW64                                                        |
|--------|--------------------------|-------------------------------------------------------------------|
| 0-3    | the form; RIFX = big-endian | the form                                                       |
| 4-7    | length                   | 0xFFFFFFFF; the true lengths are in the chunk `ds64`              |
| 8-11   | `WAVE`                   | `WAVE`                                                            |
| 12-    | chunks: id, 32-bit length, content, padded to an even length                                 |

Sources: EBU Tech 3306 (RF64), ITU-R BS.2088 (BW64).
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.samples import Bytes

_HEADER_BYTES: Final = 12
_CHUNK_BYTES: Final = 8
_UNKNOWN: Final = 0xFFFFFFFF
_WRAPS_AT: Final = 1 << 32
_MAX_CHUNKS: Final = 1_000_000
_DS64_BYTES: Final = 24


@dataclass(frozen=True, slots=True)
class Chunk:
    """The position and size of a chunk.

    Attributes:
        name: the four-byte chunk id.
        first: offset of its content in the file.
        size: bytes of content in the file.
        stated: size according to its header; None if the recorder never wrote it.
    """

    name: bytes
    first: int
    size: int
    stated: int | None


def byte_order(data: Bytes, title: str) -> str:
    """Return the file's byte order as a `struct` prefix: `>` for RIFX, otherwise `<`.

    Raises:
        CaptureError: it is not a WAV file.
    """
    head = data.read(0, min(_HEADER_BYTES, data.size))
    if len(head) < _HEADER_BYTES or head[8:] != b"WAVE":
        raise CaptureError(f"{title}: it begins like a WAV file, but is not one")
    return ">" if head[:4] == b"RIFX" else "<"


def chunks(data: Bytes, order: str, title: str) -> Iterator[Chunk]:
    """Iterate over the chunks of a WAV file, in order; the last may be truncated.

    Raises:
        CaptureError: there are too many chunks.
    """
    at, long_data = _HEADER_BYTES, None
    for _ in range(_MAX_CHUNKS):
        if at + _CHUNK_BYTES > data.size:
            return
        name, stated = struct.unpack(f"{order}4sI", data.read(at, _CHUNK_BYTES))
        first = at + _CHUNK_BYTES
        left = data.size - first
        if name == b"data":
            stated = _data_size(data, order, first, stated if stated != _UNKNOWN else long_data)
        size = left if stated is None else min(stated, left)
        if name == b"ds64" and size >= _DS64_BYTES:
            (long_data,) = struct.unpack("<Q", data.read(first + 8, 8))
        yield Chunk(name, first, size, stated)
        at = first + size + size % 2
    raise CaptureError(f"{title}: more than {_MAX_CHUNKS} chunks")


def _data_size(data: Bytes, order: str, first: int, stated: int | None) -> int | None:
    """Return the size of the `data` chunk at offset `first`, or None if the recorder never filled in the size."""
    left = data.size - first
    if stated is None or (stated == 0 and left and not _starts_chunk(data, order, first)):
        return None
    # SDR++ and others also write files of more than 4 GiB, and the size begins again at 0.
    return stated + max(0, left - stated) // _WRAPS_AT * _WRAPS_AT


def _starts_chunk(data: Bytes, order: str, at: int) -> bool:
    """Return whether a plausible chunk starts at offset `at`: it has a printable name and fits into the file."""
    if at + _CHUNK_BYTES > data.size:
        return False
    name = data.read(at, 4)
    (size,) = struct.unpack(f"{order}I", data.read(at + 4, 4))
    fits = bool(at + _CHUNK_BYTES + size <= data.size)
    return fits and name.isascii() and name.decode("ascii").isprintable()
