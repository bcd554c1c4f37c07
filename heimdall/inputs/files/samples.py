"""Access to a recording's samples without reading the whole file."""

import io
import os
import tempfile
import weakref
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate
from pathlib import Path
from threading import Lock
from typing import IO, Any, Final, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.notes import Implausible
from heimdall.inputs.job.iq import complex_datatype, decode, sample_bytes
from heimdall.numerics.signal.datatypes import decode_into
from heimdall.numerics.signal.streamed import StoredSamples
from heimdall.wire.sigmf import Datatype

_PACKED_BYTES: Final = 3
"""Size in bytes of a 24-bit I or Q value. SigMF has no 24-bit datatype."""
_READ_BYTES: Final = 1 << 22
_HELD_BYTES: Final = 8 * 1024**2
"""Size up to which piped or decompressed data stays in memory. Data that fits into a job never goes to disk."""
_LOUD: Final = 10.0
"""Amplitude above which floating-point samples are implausible: 20 dB above full scale."""
_NO_CONVERTER: Final = 2.0**32


class UnreadableFile(CaptureError):
    """A file's bytes cannot be read. The message begins with its path."""


@dataclass(frozen=True, kw_only=True)
class _Extents:
    """A sequence of byte ranges within a file, each given by its offset and length."""

    extents: tuple[tuple[int, int], ...]

    @property
    def size(self) -> int:
        """The total number of bytes in all ranges."""
        return self._starts[-1]

    @cached_property
    def _starts(self) -> list[int]:
        return list(accumulate((length for _, length in self.extents), initial=0))

    def part(self, first: int, count: int) -> Self:
        """Return a lazy view of `count` bytes, starting at offset `first`."""
        return self.select([(first, count)])

    def select(self, extents: Iterable[tuple[int, int]]) -> Self:
        """Return a lazy view that concatenates the given (offset, length) ranges."""
        return replace(self, extents=tuple(extent for first, count in extents for extent in self._within(first, count)))

    def _within(self, first: int, count: int) -> Iterator[tuple[int, int]]:
        for index, offset, length in _pieces(self._starts, first, count):
            yield self.extents[index][0] + offset, length


@dataclass(frozen=True)
class FileBytes(_Extents):
    """Parts of a file, read as if they were contiguous."""

    path: Path

    def changed_ns(self) -> int:
        """Return the file's modification time, in Unix nanoseconds.

        Raises:
            CaptureError: the file is unreadable.
        """
        try:
            return self.path.stat().st_mtime_ns
        except OSError as error:
            raise UnreadableFile(f"{self.path}: {error.strerror}") from None

    def read(self, first: int, count: int) -> bytes:
        """Read `count` bytes from offset `first`.

        Raises:
            CaptureError: the file is unreadable, or has become shorter.
        """
        parts = []
        try:
            with self.path.open("rb") as file:
                for at, length in self._within(first, count):
                    file.seek(at)
                    parts.append(file.read(length))
        except OSError as error:
            raise UnreadableFile(f"{self.path}: {error.strerror}") from None
        body = b"".join(parts)  # A single part is not copied.
        if len(body) != count:
            raise UnreadableFile(f"{self.path}: ends early, after {len(body)} of {count} bytes")
        return body


def _pieces(starts: Sequence[int], first: int, count: int) -> Iterator[tuple[int, int, int]]:
    """Map a range onto data that is stored in consecutive parts, which begin at the offsets `starts`.

    Yield (part index, offset, length) for each part that the range touches.
    """
    for index in range(max(0, bisect_right(starts, first) - 1), len(starts) - 1):
        if starts[index] >= first + count:
            return
        start, stop = max(first, starts[index]), min(first + count, starts[index + 1])
        if start < stop:
            yield index, start - starts[index], stop - start


class Spool:
    """Temporary storage for piped or decompressed data, kept in memory if small and in a file otherwise."""

    def __init__(self) -> None:
        self.file = tempfile.SpooledTemporaryFile(_HELD_BYTES)  # noqa: SIM115 - closed with this object
        self._lock = Lock()
        weakref.finalize(self, self.file.close)

    def append(self, pieces: Iterable[bytes], title: str) -> HeldBytes:
        """Append data to the spool, and return a view of the appended bytes.

        Raises:
            CaptureError: the folder for temporary files is full.
        """
        first = self.file.seek(0, os.SEEK_END)
        for piece in pieces:
            try:
                self.file.write(piece)
                self.file.flush()
            except OSError as error:
                raise CaptureError(f"{title}: cannot store it in {tempfile.gettempdir()}: {error.strerror}") from None
        return HeldBytes(self, extents=((first, self.file.tell() - first),))

    def read(self, first: int, count: int) -> bytes:
        """Read `count` bytes, starting at offset `first`."""
        with self._lock:
            self.file.seek(first)
            return self.file.read(count)


@dataclass(frozen=True)
class HeldBytes(_Extents):
    """Byte ranges in temporary storage (a `Spool`), read as if they were contiguous."""

    spool: Spool

    def read(self, first: int, count: int) -> bytes:
        """Read `count` bytes, starting at offset `first`."""
        return b"".join(self.spool.read(at, length) for at, length in self._within(first, count))


@dataclass(frozen=True)
class MemoryBytes(_Extents):
    """Ranges of bytes that are in memory already, read as if they were contiguous."""

    content: bytes

    def read(self, first: int, count: int) -> bytes:
        """Read `count` bytes, starting at offset `first`. All of the content is returned without a copy."""
        return b"".join([self.content[at : at + length] for at, length in self._within(first, count)])


def pieces_of(file: IO[bytes] | io.BufferedIOBase) -> Iterator[bytes]:
    """Iterate over the rest of a file in chunks."""
    return iter(lambda: file.read(_READ_BYTES), b"")


Bytes = FileBytes | HeldBytes | MemoryBytes
"""Bytes that are read on demand."""


def whole_file(path: Path) -> FileBytes:
    """Return a lazy view of all bytes of a file.

    Raises:
        CaptureError: the file is unreadable.
    """
    try:
        return FileBytes(path, extents=((0, path.stat().st_size),))
    except OSError as error:
        raise CaptureError(f"{path}: {error.strerror}") from None


@dataclass(frozen=True, slots=True)
class Interleaved:
    """Samples interleaved as in SigMF.

    Attributes:
        data: gives access to the bytes.
        datatype: SigMF datatype.
        channels: the number of channels.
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
        """The stored size in bytes of one sample of all channels."""
        sample = 2 * _PACKED_BYTES if self.packed else sample_bytes(self.datatype)
        return sample * self.channels

    @property
    def length(self) -> int:
        """The number of complete samples per channel."""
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
        """Read samples as an array of shape (channels, count), scaled so that full scale is 1."""
        return decode(self.read(first, count), self.datatype, self.channels)

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Decode the given channels into the rows of `out`, starting at sample `first`. Full scale becomes 1."""
        decode_into(out, self.read(first, out.shape[1]), complex_datatype(self.datatype), self.channels, channels)


@dataclass(frozen=True, slots=True, eq=False)
class ArraySamples:
    """Samples held in an array of shape (channels, samples)."""

    array: NDArray[np.complexfloating[Any, Any]]
    datatype: str = "cf32_le"

    @property
    def length(self) -> int:
        """The number of samples per channel."""
        return int(self.array.shape[1])

    @property
    def channels(self) -> int:
        """The number of channels."""
        return int(self.array.shape[0])

    def read(self, first: int, count: int) -> NDArray[np.complex64]:
        """Read samples as an array of shape (channels, count)."""
        return as_array(self, first, count)

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Copy the given channels into the rows of `out`, starting at sample `first`."""
        with np.errstate(over="ignore"):  # Values beyond single precision become infinite, which is refused later.
            out[:] = self.array[list(channels), first : first + out.shape[1]]


@dataclass(frozen=True, eq=False)
class JoinedSamples:
    """The samples of one or more consecutive files, presented as a single recording."""

    parts: tuple[StoredSamples, ...]
    datatype: str = "cf32_le"

    @cached_property
    def _starts(self) -> list[int]:
        return list(accumulate((part.length for part in self.parts), initial=0))

    @property
    def length(self) -> int:
        """The number of samples per channel."""
        return self._starts[-1]

    @property
    def channels(self) -> int:
        """The number of channels."""
        return self.parts[0].channels

    def read(self, first: int, count: int) -> NDArray[np.complex64]:
        """Read samples as an array of shape (channels, count)."""
        return as_array(self, first, count)

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Decode the given channels into the rows of `out`, starting at sample `first`."""
        for index, at, length in _pieces(self._starts, first, out.shape[1]):
            done = self._starts[index] + at - first
            self.parts[index].decode_into(out[:, done : done + length], at, channels)


@dataclass(frozen=True, slots=True, eq=False)
class StackedSamples:
    """Samples that are stored one whole channel after another, rather than interleaved."""

    rows: tuple[Interleaved, ...]
    datatype: str = "cf32_le"

    @property
    def length(self) -> int:
        """The number of samples per channel."""
        return self.rows[0].length

    @property
    def channels(self) -> int:
        """The number of channels."""
        return len(self.rows)

    def read(self, first: int, count: int) -> NDArray[np.complex64]:
        """Read samples as an array of shape (channels, count)."""
        return as_array(self, first, count)

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Decode the given channels into the rows of `out`, starting at sample `first`."""
        for row, channel in enumerate(channels):
            self.rows[channel].decode_into(out[row : row + 1], first, [0])


def as_array(samples: StoredSamples, first: int, count: int) -> NDArray[np.complex64]:
    """Decode samples into an array with one row per channel, in chunks to limit temporary memory."""
    out = np.empty((samples.channels, min(count, samples.length - first)), np.complex64)
    step = max(1, _READ_BYTES // (out.itemsize * samples.channels))
    for done in range(0, out.shape[1], step):
        samples.decode_into(out[:, done : done + step], first + done, range(samples.channels))
    return out


def implausible(samples: NDArray[np.complexfloating] | bytes, datatype: str, title: str) -> str | None:
    """Return a warning with the likely cause if floating-point samples are not finite or far above full scale."""
    if not isinstance(samples, bytes):
        values = samples.view(np.float32) if samples.flags.c_contiguous else np.abs(samples)
    elif datatype.startswith("cf"):
        values = np.frombuffer(samples, Datatype.parse(datatype).numpy_name)
    else:
        return None
    with np.errstate(invalid="ignore"):
        peak = max(float(values.max()), -float(values.min()))
    if peak <= _LOUD:
        return None
    if peak <= _NO_CONVERTER:
        return Implausible(
            f"{title}: the samples are far above full scale (1.0), probably because raw ADC values were stored as "
            "floating point. Times of arrival are not affected, but signal levels are wrong"
        )
    what = "absurdly large" if np.isfinite(peak) else "not finite (NaN or infinity)"
    return Implausible(
        f"{title}: some samples are {what}. The file may hold integers, another byte order or a header: check ",
        option.DATATYPE,
        ". It is also possible that the recorder filled a gap with NaN",
    )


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
        raise CaptureError(Message(f"the samples use {used} bits, more than the header or ", option.BITS, " states"))
    return bytes(raised.astype(components.dtype, copy=False).tobytes())
