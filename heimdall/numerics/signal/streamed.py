"""Decode samples from files on demand, so that memory use does not grow with a recording's length.

Nothing here keeps state, so several threads may read at once.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final, NamedTuple, Protocol

import numpy as np
from numpy.typing import DTypeLike, NDArray

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.numerics.signal.datatypes import count_clipped
from heimdall.numerics.signal.resampling import MARGIN, resample
from heimdall.wire.sigmf import Datatype

HELD_SAMPLES: Final = 1 << 22
"""Largest total number of samples (32 MiB) that is loaded into memory. Longer recordings are streamed."""
_PIECE_SAMPLES: Final = 1 << 18
"""Number of samples read at a time. It makes call overhead negligible, and roughly fits a CPU core's cache."""


class StoredSamples(Protocol):
    """Samples of one or more channels in a file."""

    @property
    def length(self) -> int:
        """Samples per channel."""

    @property
    def channels(self) -> int:
        """Number of channels."""

    @property
    def datatype(self) -> str:
        """SigMF datatype of what `read` returns."""

    def read(self, first: int, count: int) -> bytes | NDArray[np.complex64]:
        """Read samples of all channels, either as interleaved bytes or as an array of shape (channels, count)."""

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Decode the given channels into the rows of `out`, starting at sample `first`. Full scale becomes 1."""


class Oscillator(NamedTuple):
    """The sample-clock and tuning errors of a receiver's oscillator.

    Attributes:
        at: ascending sample positions at which the timing error is given. It is interpolated between them.
        late: the timing error at each position, as the number of samples by which the signal appears late.
        tuning_hz: the amount by which the receiver is tuned too high.
    """

    at: tuple[float, ...] = ()
    late: tuple[float, ...] = ()
    tuning_hz: float = 0.0

    def taken_out_of(self, samples: NDArray[np.complex64], rate_hz: float) -> NDArray[np.complex64]:
        """Return one receiver's samples, corrected for these timing and tuning errors."""
        if self.at:
            late = np.interp(np.arange(len(samples)), self.at, self.late)
            samples = resample(samples[None], rate_hz, rate_hz, count=len(samples), late=late)[0]
        return samples * _oscillator(self.tuning_hz / rate_hz, 0, len(samples)) if self.tuning_hz else samples


@dataclass(frozen=True, slots=True)
class Stream:
    """One receiver's stored samples, with the corrections to apply when they are read.

    Attributes:
        channel: the receiver's channel in the stored samples.
        first: position of the first sample to read, which may be fractional.
        shift_hz: amount by which to raise the centre frequency.
        at: positions, in stored samples, of the timing errors in `late`. See `Oscillator`.
    """

    stored: StoredSamples
    channel: int
    rate_hz: float
    first: float = 0.0
    shift_hz: float = 0.0
    at: tuple[float, ...] = ()
    late: tuple[float, ...] = ()


@dataclass(frozen=True, eq=False, slots=True)
class StreamedSamples:
    """The samples of several receivers at a common rate, read lazily from files.

    Attributes:
        streams: one stream per receiver.
        rate_hz: the common sample rate. Streams with another rate are resampled as they are read.
        length: number of samples per receiver.
    """

    streams: tuple[Stream, ...]
    rate_hz: float
    length: int

    @property
    def shape(self) -> tuple[int, int]:
        """The number of receivers, and the number of samples per receiver."""
        return len(self.streams), self.length

    @property
    def size(self) -> int:
        """The total number of samples of all receivers."""
        return len(self.streams) * self.length

    @property
    def is_converted(self) -> bool:
        """Whether reading involves resampling or frequency shifting, which is much slower than decoding alone."""
        return any(
            stream.rate_hz != self.rate_hz or stream.shift_hz or stream.at or stream.first % 1
            for stream in self.streams
        )

    def __len__(self) -> int:
        """Return the number of receivers."""
        return len(self.streams)

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:  # noqa: FBT001
        """Read all samples into memory, so that `np.asarray` works."""
        return np.asarray(self.read(), dtype)

    def read(self, start: int = 0, stop: int | None = None) -> NDArray[np.complex64]:
        """Decode the samples from `start` to `stop` into a new array with one row per receiver.

        Raises:
            CaptureError: a file is unreadable or real-valued, the rate is out of range, or memory is short.
        """
        part = self.part(start, stop)
        try:
            out = np.empty(part.shape, np.complex64)
        except MemoryError:
            raise CaptureError(
                Message(
                    f"{part.length / self.rate_hz:.3g} s of {len(self)} channel(s) do not fit into memory: choose a "
                    "part with ",
                    option.START,
                    " and ",
                    option.DURATION,
                    ", or split it with ",
                    option.WINDOWS,
                )
            ) from None
        for row, alike in _groups(part.streams):
            _fill(out[row : row + len(alike)], alike, self.rate_hz)
        return out

    def part(self, start: int, stop: int | None = None) -> StreamedSamples:
        """Return a lazy view of the samples from `start` to `stop`. The bounds are clipped like those of a slice."""
        start, stop, _ = slice(start, stop).indices(self.length)
        return replace(self.shifted([start] * len(self)), length=max(0, stop - start))

    def shifted(self, samples: Sequence[float]) -> StreamedSamples:
        """Return a lazy view of the same length, in which receiver i starts `samples[i]` samples later."""
        streams = (
            replace(stream, first=stream.first + count * (stream.rate_hz / self.rate_hz))
            for stream, count in zip(self.streams, samples, strict=True)
        )
        return replace(self, streams=tuple(streams))

    def rows(self, rows: Sequence[int]) -> StreamedSamples:
        """Return a lazy view of the receivers with the given indices."""
        return replace(self, streams=tuple(self.streams[row] for row in rows))

    def resampled(self, rate_hz: float) -> StreamedSamples:
        """Return a lazy view of the same time span at another sample rate."""
        return replace(self, rate_hz=rate_hz, length=int((self.length - 1) * rate_hz / self.rate_hz) + 1)

    def steadied(self, oscillators: Sequence[Oscillator]) -> StreamedSamples:
        """Return a lazy view that compensates each receiver's clock drift and tuning error."""
        streams = []
        for stream, (at, late, tuning_hz) in zip(self.streams, oscillators, strict=True):
            step = stream.rate_hz / self.rate_hz
            warp = tuple(stream.first + step * position for position in at), tuple(step * delay for delay in late)
            streams.append(
                replace(
                    stream, shift_hz=stream.shift_hz - tuning_hz, at=warp[0] or stream.at, late=warp[1] or stream.late
                )
            )
        return replace(self, streams=tuple(streams))

    def pieces(self) -> Iterator[Piece]:
        """Yield the underlying stored samples in chunks, without decoding them."""
        for row, (stream, *_) in _groups(self.streams):
            stored = stream.stored
            start = max(0, math.floor(stream.first))
            stop = min(stored.length, math.ceil(stream.first + self.length * (stream.rate_hz / self.rate_hz)))
            step = max(1, _PIECE_SAMPLES // stored.channels)
            for first in range(start, stop, step):
                found = stored.read(first, min(step, stop - first))
                body = found if isinstance(found, bytes) else found.T.tobytes()
                yield Piece(body, Datatype.parse(stored.datatype), stored.channels, row, first - start)

    def full_scale_fraction(self) -> float:
        """Return the fraction of the stored samples that are clipped.

        Raises:
            NonFiniteIq: a sample is NaN or infinite.
        """
        clipped = total = 0
        for piece in self.pieces():
            clipped += count_clipped(piece.body, piece.datatype, piece.channels, (piece.row, piece.start))
            total += len(piece.body) // piece.datatype.sample_bytes
        return clipped / max(total, 1)


@dataclass(frozen=True, slots=True)
class Piece:
    """A chunk of interleaved samples in their stored format.

    Attributes:
        row: the receiver index of the chunk's first channel.
        start: the number of samples that precede this chunk.
    """

    body: bytes
    datatype: Datatype
    channels: int
    row: int
    start: int


def _groups(streams: Sequence[Stream]) -> Iterator[tuple[int, list[Stream]]]:
    """Group consecutive receivers whose samples can be read from one file together.

    Each group is yielded with the index of its first receiver.
    """
    row = 0
    for _, group in groupby(
        streams, lambda stream: (id(stream.stored), stream.rate_hz, stream.first, stream.shift_hz, stream.late)
    ):
        alike = list(group)
        yield row, alike
        row += len(alike)


def _fill(out: NDArray[np.complex64], alike: Sequence[Stream], rate_hz: float) -> None:
    """Decode several channels of the same file into the rows of `out`, resampling if necessary."""
    stream, channels = alike[0], [member.channel for member in alike]
    stored, step = stream.stored, stream.rate_hz / rate_hz
    is_plain = step == 1 and not stream.shift_hz and not stream.at
    # Include the neighbours that the filter needs, so that only the recording's own ends have edge effects.
    margin = 2 * MARGIN * math.ceil(max(1.0, step)) + 1
    size = max(1, int(_PIECE_SAMPLES / stored.channels / max(1.0, step)), 16 * MARGIN)
    for done in range(0, out.shape[1], size):
        part, at = out[:, done : done + size], stream.first + done * step
        if is_plain and at == int(at) and 0 <= at <= stored.length - part.shape[1]:
            stored.decode_into(part, int(at), channels)
            continue
        late = np.interp(at + step * np.arange(part.shape[1]), stream.at, stream.late) if stream.at else np.zeros(1)
        begin = min(max(0, math.floor(at + late[0]) - margin), stored.length - 1)
        end = min(stored.length, max(math.ceil(at + part.shape[1] * step + late[-1]) + margin, begin + 1))
        samples = np.empty((len(channels), end - begin), np.complex64)
        stored.decode_into(samples, begin, channels)
        with np.errstate(over="ignore", invalid="ignore"):  # What is not finite is reported later.
            if stream.shift_hz:
                samples *= _oscillator(-stream.shift_hz / stream.rate_hz, begin, end)
            part[:] = resample(samples, stream.rate_hz, rate_hz, first=at - begin, count=part.shape[1], late=late)


def _oscillator(cycles_per_sample: float, begin: int, end: int) -> NDArray[np.complex64]:
    """Generate a complex tone with zero phase at sample 0. For speed, it is an outer product of two short tones."""
    width = math.isqrt(end - begin) + 1
    coarse, fine = (
        np.exp(2j * np.pi * (cycles_per_sample * at % 1)).astype(np.complex64)
        for at in (np.arange(begin, end, width), np.arange(width))
    )
    return np.outer(coarse, fine).ravel()[: end - begin]
