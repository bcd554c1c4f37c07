"""Align recordings of free-running receivers to one start time and one sample rate."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.capture import Capture
from heimdall.errors import CaptureError
from heimdall.files.reading import Loaded, ReadOptions, write_instant
from heimdall.files.recording import StoredRecording
from heimdall.files.windows import Stretch
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

_CF32_BYTES: Final = 8


@dataclass(frozen=True, slots=True)
class Span:
    """A time interval that every stream covers.

    Attributes:
        start_ns: Unix nanoseconds.
        end_ns: Unix nanoseconds, exclusive.
        streams: the capture of each stream that covers the interval.
    """

    start_ns: int
    end_ns: int
    streams: tuple[StoredRecording, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Aligned:
    """One stream per receiver over a shared time span. Reading aligns and resamples the streams.

    Attributes:
        name: for display and session ids; includes the span's number if there are several.
        title: the file name, for messages.
        files: all files that it is read from.
        streams: R recordings, each with one channel and a start time.
        start_ns: Unix nanoseconds.
        end_ns: Unix nanoseconds, exclusive.
        receivers: one per stream.
        index: of the span.
        notes: messages for the user about how it was read.
    """

    name: str
    title: str
    files: tuple[Path, ...]
    streams: tuple[StoredRecording, ...]
    start_ns: int
    end_ns: int
    receivers: tuple[Receiver, ...]
    index: int = 0
    notes: tuple[str, ...] = ()

    @property
    def sample_rate(self) -> float:
        """The lowest sample rate among the streams, hertz, so that no stream is upsampled."""
        return min(stream.sample_rate for stream in self.streams)

    @property
    def duration_s(self) -> float:
        """Length in seconds."""
        return (self.end_ns - self.start_ns) / NANOSECONDS

    def read(self, stretch: Stretch, rate: float | None) -> Capture:
        """Read the same stretch of every stream.

        Args:
            stretch: within the span.
            rate: hertz; None = the lowest rate among the streams.

        Raises:
            CaptureError: a file is unreadable or real-valued, or the rate is out of range.
        """
        rate = rate or self.sample_rate
        duration_s = stretch.duration_s or self.duration_s - stretch.start_ns / NANOSECONDS
        return self._capture(self.start_ns + stretch.start_ns, rate, max(1, round(duration_s * rate)))

    def load(self, options: ReadOptions) -> Loaded:
        """Read `options.window`, resampled to `options.resample`.

        Raises:
            CaptureError: the window is outside the span; also whatever `read` raises.
        """
        rate = options.resample or self.sample_rate
        # Times are whole nanoseconds; without the extra one, rounding could lose the last sample.
        length = (self.end_ns - self.start_ns + 1) * rate / NANOSECONDS
        first, count, note = options.window.select(int(length), rate, _CF32_BYTES * len(self.streams), self.title)
        capture = self._capture(self.start_ns + round(first * NANOSECONDS / rate), rate, count)
        brought = f"{self.title}: {len(self.streams)} streams share {length / rate:.3f} s; brought to {rate:.6f} S/s"
        return Loaded(self.title, capture, (brought, *self.notes, *filter(None, [note])))

    def _capture(self, start_ns: int, rate: float, count: int) -> Capture:
        stated = [_with_sigma(one, stream) for one, stream in zip(self.receivers, self.streams, strict=True)]
        samples, receivers = read_streams(self.streams, stated, start_ns, rate, count)
        return Capture(
            samples=samples,
            sample_rate=rate,
            center_frequency=self.streams[0].center_frequency,
            receivers=receivers,
            capture_time=write_instant(start_ns, self.title),
        )


def shared_spans(path: Path, streams: Sequence[Sequence[StoredRecording]]) -> tuple[list[Span], list[str]]:
    """Find the spans in which all streams record at the same frequency.

    Args:
        path: the file that lists the streams, for messages.
        streams: the captures of each stream, in order of time.

    Returns:
        At least one span, and notes about skipped spans and about captures without a time.

    Raises:
        CaptureError: a stream has no time, or the streams never overlap at the same frequency.
    """
    timed = [[one for one in captures if one.start_ns is not None] for captures in streams]
    for captures, known in zip(streams, timed, strict=True):
        if not known:
            raise CaptureError(
                f"{captures[0].title}: core:datetime is missing; without it the streams cannot be aligned"
            )
    untimed = [one for captures in streams for one in captures if one.start_ns is None]
    notes = [f"{one.title}: capture {one.index} has no core:datetime: ignored" for one in untimed]
    overlaps = _overlaps(timed)
    if not overlaps:
        raise CaptureError(f"{path}: the streams do not overlap in time: {_all_spans(timed)}")
    retuned = [span for span in overlaps if len({one.center_frequency for one in span.streams}) > 1]
    kept = [span for span in overlaps if span not in retuned]
    if not kept:
        raise CaptureError(f"{path}: the streams have different core:frequency: {_frequencies(retuned[0])}")
    shown = [f"{path}: {_written(one)}: different core:frequency, ignored: {_frequencies(one)}" for one in retuned]
    return kept, [*notes, *shown]


def read_streams(
    streams: Sequence[StoredRecording], receivers: Sequence[Receiver], start_ns: int, rate: float, count: int
) -> tuple[NDArray[np.complex64], tuple[Receiver, ...]]:
    """Read all streams from one instant, resampling those with another rate.

    Args:
        streams: R, each with one channel and a start time.
        receivers: one per stream.
        start_ns: Unix nanoseconds of the first sample.
        rate: hertz.
        count: samples per stream.

    Returns:
        (R, count) complex64, and the receivers. If a stream was cut at a whole sample, the receiver's `time_error_ns`
        includes the time from that sample to `start_ns`.

    Raises:
        CaptureError: a file is unreadable or real-valued.
    """
    if any(stream.sample_rate != rate or stream.length < count for stream in streams):
        return np.stack([_read_aligned(stream, start_ns, rate, count) for stream in streams]), tuple(receivers)
    cuts = [_whole_sample(stream, start_ns, count) for stream in streams]
    samples = [stream.samples.decoded(first, count)[0] for stream, (first, _) in zip(streams, cuts, strict=True)]
    cut = zip(receivers, cuts, strict=True)
    return np.stack(samples), tuple(_late_by(receiver, left_ns) for receiver, (_, left_ns) in cut)


def _read_aligned(stream: StoredRecording, start_ns: int, rate: float, count: int) -> NDArray[np.complex64]:
    """Read (count,) samples from an instant that may lie between two samples."""
    assert stream.start_ns is not None
    first = (start_ns - stream.start_ns) * stream.sample_rate / NANOSECONDS
    aligned: NDArray[np.complex64] = stream.read_at(first, rate, count)[0]
    return aligned


def _whole_sample(stream: StoredRecording, start_ns: int, count: int) -> tuple[int, float]:
    """The sample nearest to an instant, and the nanoseconds from that sample to the instant."""
    assert stream.start_ns is not None
    since_ns = start_ns - stream.start_ns
    nearest = round(since_ns * stream.sample_rate / NANOSECONDS)
    first = max(0, min(nearest, stream.length - count))
    return first, since_ns - first * NANOSECONDS / stream.sample_rate


def _with_sigma(receiver: Receiver, stream: StoredRecording) -> Receiver:
    """Copy the clock's uncertainty from the recording, unless the receiver already states one."""
    if stream.time_sigma_ns is None or receiver.time_sigma_ns is not None:
        return receiver
    return receiver.model_copy(update={"time_sigma_ns": stream.time_sigma_ns})


def _late_by(receiver: Receiver, late_ns: float) -> Receiver:
    """Add `late_ns` to the receiver's clock error: its samples are stamped that much later than they were taken."""
    error_ns = (receiver.time_error_ns or 0.0) + late_ns
    return receiver.model_copy(update={"time_error_ns": error_ns}) if error_ns else receiver


def _overlaps(streams: Sequence[Sequence[StoredRecording]]) -> list[Span]:
    """The spans of at least one sample that every stream covers, in order of time."""
    queues = [sorted(captures, key=_start_ns) for captures in streams]
    at, spans = [0] * len(queues), []
    while all(index < len(queue) for index, queue in zip(at, queues, strict=True)):
        current = tuple(queue[index] for index, queue in zip(at, queues, strict=True))
        span = Span(max(map(_start_ns, current)), min(map(_end_ns, current)), current)
        if span.end_ns - span.start_ns >= NANOSECONDS / min(one.sample_rate for one in current):
            spans.append(span)
        first_to_end = min(range(len(current)), key=lambda stream: _end_ns(current[stream]))
        at[first_to_end] += 1
    return spans


def _start_ns(recording: StoredRecording) -> int:
    assert recording.start_ns is not None
    return recording.start_ns


def _end_ns(recording: StoredRecording) -> int:
    return _start_ns(recording) + math.floor(recording.length * NANOSECONDS / recording.sample_rate)


def _all_spans(streams: Sequence[Sequence[StoredRecording]]) -> str:
    return "; ".join(
        f"{one.name} {write_instant(_start_ns(one), one.title)} to {write_instant(_end_ns(one), one.title)}"
        for captures in streams
        for one in captures
    )


def _frequencies(span: Span) -> str:
    return ", ".join(f"{one.title} {one.center_frequency}" for one in span.streams)


def _written(span: Span) -> str:
    return f"from {write_instant(span.start_ns, '')} on"
