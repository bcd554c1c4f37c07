"""Access to a recording's samples without reading the whole file."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError
from heimdall.iq import decode, sample_bytes

_PACKED_BYTES: Final = 3
"""Size of a 24-bit component. SigMF has no datatype for it."""


@dataclass(frozen=True, slots=True)
class FileBytes:
    """Parts of a file, read as if they were contiguous.

    Attributes:
        path: of the file.
        extents: first byte and length of each part.
    """

    path: Path
    extents: tuple[tuple[int, int], ...]

    @property
    def size(self) -> int:
        """Bytes in all parts."""
        return sum(length for _, length in self.extents)

    def changed_ns(self) -> int:
        """When the file was last changed, Unix nanoseconds.

        Raises:
            CaptureError: the file is unreadable.
        """
        try:
            return self.path.stat().st_mtime_ns
        except OSError as error:
            raise CaptureError(f"{self.path}: {error.strerror}") from None

    def part(self, first: int, count: int) -> "FileBytes":
        """A part of these bytes, still unread."""
        return FileBytes(self.path, tuple(self._within(first, count)))

    def read(self, first: int, count: int) -> bytes:
        """Read `count` bytes from offset `first`.

        Raises:
            CaptureError: the file is unreadable, or has become shorter.
        """
        try:
            with self.path.open("rb") as file:
                pieces = []
                for at, length in self._within(first, count):
                    file.seek(at)
                    pieces.append(file.read(length))
        except OSError as error:
            raise CaptureError(f"{self.path}: {error.strerror}") from None
        body = b"".join(pieces)
        if len(body) != count:
            raise CaptureError(f"{self.path}: ends early, after {len(body)} of {count} bytes")
        return body

    def _within(self, first: int, count: int) -> Iterator[tuple[int, int]]:
        end, before = first + count, 0
        for at, length in self.extents:
            start, stop = max(first, before), min(end, before + length)
            if start < stop:
                yield at + start - before, stop - start
            before += length


@dataclass(frozen=True, slots=True)
class HeldBytes:
    """Bytes in memory, such as those from standard input."""

    body: bytes

    @property
    def size(self) -> int:
        """Number of bytes."""
        return len(self.body)

    def read(self, first: int, count: int) -> bytes:
        """`count` bytes from offset `first`."""
        return self.body[first : first + count]


Bytes = FileBytes | HeldBytes
"""Bytes that are read on demand."""


def whole_file(path: Path) -> FileBytes:
    """All bytes of a file, still unread.

    Raises:
        CaptureError: the file is unreadable.
    """
    try:
        return FileBytes(path, ((0, path.stat().st_size),))
    except OSError as error:
        raise CaptureError(f"{path}: {error.strerror}") from None


@dataclass(frozen=True, slots=True)
class Interleaved:
    """Samples interleaved as in SigMF.

    Attributes:
        data: gives access to the bytes.
        datatype: SigMF datatype.
        channels: R.
        shift_bits: left shift that brings integers to full scale if they do not use their upper bits.
        packed: components are 24 bits wide; `read` widens them to `ci32_le`.
    """

    data: Bytes
    datatype: str
    channels: int
    shift_bits: int = 0
    packed: bool = False

    @property
    def frame_bytes(self) -> int:
        """Size in the file of one sample of all channels, bytes."""
        sample = 2 * _PACKED_BYTES if self.packed else sample_bytes(self.datatype)
        return sample * self.channels

    @property
    def length(self) -> int:
        """N, whole samples per channel."""
        return self.data.size // self.frame_bytes

    @property
    def left_bytes(self) -> int:
        """Bytes after the last whole sample."""
        return self.data.size % self.frame_bytes

    def read(self, first: int, count: int) -> bytes:
        """Read `count` samples of all channels as interleaved bytes."""
        body = self.data.read(first * self.frame_bytes, count * self.frame_bytes)
        if self.packed:
            body = _unpacked(body)
        return _raised(body, self.datatype, self.shift_bits) if self.shift_bits else body

    def decoded(self, first: int, count: int) -> NDArray[np.complex64]:
        """Read samples as an array (R, count), full scale = 1."""
        return decode(self.read(first, count), self.datatype, self.channels)


@dataclass(frozen=True, slots=True, eq=False)
class ArraySamples:
    """An array of shape (R, N), in memory or mapped from a file."""

    array: NDArray[np.complexfloating[Any, Any]]
    datatype: str = "cf32_le"

    @property
    def length(self) -> int:
        """N, samples per channel."""
        return int(self.array.shape[1])

    @property
    def channels(self) -> int:
        """R, number of channels."""
        return int(self.array.shape[0])

    def read(self, first: int, count: int) -> NDArray[np.complex64]:
        """Read samples as an array (R, count)."""
        with np.errstate(over="ignore"):  # Values beyond single precision become infinite, which is refused later.
            return np.array(self.array[:, first : first + count], dtype=np.complex64)

    def decoded(self, first: int, count: int) -> NDArray[np.complex64]:
        """The same as `read`."""
        return self.read(first, count)


Samples = Interleaved | ArraySamples
"""Samples that are read on demand, as they are published: interleaved bytes, or an array of shape (R, N)."""


def _unpacked(body: bytes) -> bytes:
    """Widen 24-bit little-endian integers to 32 bits, scaled by 256."""
    components = np.frombuffer(body, np.uint8).reshape(-1, _PACKED_BYTES)
    wide = np.zeros((len(components), 4), np.uint8)
    wide[:, 1:] = components
    return wide.tobytes()


def _raised(body: bytes, datatype: str, bits: int) -> bytes:
    """Shift integers left by `bits`.

    Raises:
        CaptureError: a value would overflow.
    """
    order = ">" if datatype.endswith("_be") else "<"
    components = np.frombuffer(body, f"{order}i{sample_bytes(datatype) // 2}")
    raised = np.left_shift(components, bits)
    if not np.array_equal(np.right_shift(raised, bits), components):
        used = int(np.abs(components.astype(np.int64)).max()).bit_length() + 1
        raise CaptureError(f"the samples use {used} bits, more than its header or --bits says")
    return bytes(raised.astype(components.dtype, copy=False).tobytes())
