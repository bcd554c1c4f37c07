"""Samples that stay where they are stored, and are decoded span by span, so that memory does not grow with length.

Nothing here keeps state, so several threads may read at once.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final, NamedTuple, Protocol

import numpy as np
from numpy.typing import DTypeLike, NDArray

from heimdall.dsp.datatypes import count_clipped
from heimdall.dsp.resampling import MARGIN, resample
from heimdall.errors import CaptureError
from heimdall.wire.sigmf import Datatype

HELD_SAMPLES: Final = 1 << 22
"""Up to this many samples of all receivers, 32 MiB, are decoded once and held. Only more are worth streaming."""
_PIECE_SAMPLES: Final = 1 << 18
"""Samples that are read at once: enough to make the cost of a call negligible, and about a core's cache."""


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
        """Samples of all channels: interleaved bytes, or an array (channels, count)."""

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Fill an array with a row for each of some channels, full scale = 1."""


class Oscillator(NamedTuple):
    """What a receiver's oscillator has done to its samples.

    Attributes:
        at: ascending positions of samples; between them, `late` is interpolated.
        late: by how many samples that which belongs to each of these positions comes later.
        tuning_hz: by how much the receiver is tuned too high.
    """

    at: tuple[float, ...] = ()
    late: tuple[float, ...] = ()
    tuning_hz: float = 0.0

    def taken_out_of(self, samples: NDArray[np.complex64], rate_hz: float) -> NDArray[np.complex64]:
        """One receiver's samples (N,) as a perfect oscillator would have given them."""
        if self.at:
            late = np.interp(np.arange(len(samples)), self.at, self.late)
            samples = resample(samples[None], rate_hz, rate_hz, count=len(samples), late=late)[0]
        return samples * _oscillator(self.tuning_hz / rate_hz, 0, len(samples)) if self.tuning_hz else samples


@dataclass(frozen=True, slots=True)
class Stream:
    """One receiver's stored samples.

    Attributes:
        channel: of the stored samples.
        first: position of the first sample that is wanted; it may lie between two.
        shift_hz: raises the centre frequency.
        at: with `late`, as in `Oscillator`, in stored samples.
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
    """The samples (R, N) of several receivers at one rate, which are not in memory.

    Attributes:
        streams: one per row.
        rate_hz: streams at another rate are resampled as they are read.
        length: N.
    """

    streams: tuple[Stream, ...]
    rate_hz: float
    length: int

    @property
    def shape(self) -> tuple[int, int]:
        """(R, N)."""
        return len(self.streams), self.length

    @property
    def size(self) -> int:
        """Samples of all receivers."""
        return len(self.streams) * self.length

    @property
    def is_converted(self) -> bool:
        """Whether reading resamples or retunes, which takes far longer than to decode."""
        return any(one.rate_hz != self.rate_hz or one.shift_hz or one.at or one.first % 1 for one in self.streams)

    def __len__(self) -> int:
        """Number of receivers."""
        return len(self.streams)

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:  # noqa: FBT001
        """Read everything, for `np.asarray`."""
        return np.asarray(self.read(), dtype)

    def read(self, start: int = 0, stop: int | None = None) -> NDArray[np.complex64]:
        """Decode a span, by default all, into a new array (R, stop - start).

        Raises:
            CaptureError: a file is unreadable or real-valued, the rate is out of range, or memory is short.
        """
        part = self.part(start, stop)
        try:
            out = np.empty(part.shape, np.complex64)
        except MemoryError:
            raise CaptureError(
                f"{part.length / self.rate_hz:.3g} s of {len(self)} channel(s) do not fit into memory: choose a part "
                "with --start and --duration, or --window-ms"
            ) from None
        for row, alike in _groups(part.streams):
            _fill(out[row : row + len(alike)], alike, self.rate_hz)
        return out

    def part(self, start: int, stop: int | None = None) -> "StreamedSamples":
        """A span, still unread. Like a slice, it ends where the samples end."""
        start, stop, _ = slice(start, stop).indices(self.length)
        return replace(self.shifted([start] * len(self)), length=max(0, stop - start))

    def shifted(self, samples: Sequence[float]) -> "StreamedSamples":
        """The same length, with each row beginning so many samples later."""
        streams = (
            replace(one, first=one.first + count * (one.rate_hz / self.rate_hz))
            for one, count in zip(self.streams, samples, strict=True)
        )
        return replace(self, streams=tuple(streams))

    def rows(self, rows: Sequence[int]) -> "StreamedSamples":
        """Some receivers, still unread."""
        return replace(self, streams=tuple(self.streams[row] for row in rows))

    def resampled(self, rate_hz: float) -> "StreamedSamples":
        """The same span at another rate, still unread."""
        return replace(self, rate_hz=rate_hz, length=int((self.length - 1) * rate_hz / self.rate_hz) + 1)

    def steadied(self, oscillators: Sequence[Oscillator]) -> "StreamedSamples":
        """The samples without the errors of each receiver's oscillator, still unread."""
        streams = []
        for one, (at, late, tuning_hz) in zip(self.streams, oscillators, strict=True):
            step = one.rate_hz / self.rate_hz
            warp = tuple(one.first + step * each for each in at), tuple(step * each for each in late)
            streams.append(
                replace(one, shift_hz=one.shift_hz - tuning_hz, at=warp[0] or one.at, late=warp[1] or one.late)
            )
        return replace(self, streams=tuple(streams))

    def pieces(self) -> Iterator["Piece"]:
        """The stored samples that these are made from, undecoded."""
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
        """Share of the stored samples that are clipped.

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
    """Interleaved samples as they are stored.

    Attributes:
        row: of the first channel, among all receivers.
        start: samples before this piece.
    """

    body: bytes
    datatype: Datatype
    channels: int
    row: int
    start: int


def _groups(streams: Sequence[Stream]) -> Iterator[tuple[int, list[Stream]]]:
    """Adjacent channels of one file, which are read together, with the row of the first."""
    row = 0
    for _, group in groupby(streams, lambda one: (id(one.stored), one.rate_hz, one.first, one.shift_hz, one.late)):
        alike = list(group)
        yield row, alike
        row += len(alike)


def _fill(out: NDArray[np.complex64], alike: Sequence[Stream], rate_hz: float) -> None:
    """Fill a row for each of several streams that differ only in their channel."""
    stream, channels = alike[0], [one.channel for one in alike]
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
    """A complex tone whose phase is zero at sample 0, as the product of two short ones."""
    width = math.isqrt(end - begin) + 1
    coarse, fine = (
        np.exp(2j * np.pi * (cycles_per_sample * at % 1)).astype(np.complex64)
        for at in (np.arange(begin, end, width), np.arange(width))
    )
    return np.outer(coarse, fine).ravel()[: end - begin]
