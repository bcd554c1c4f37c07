"""A recording whose samples stay in the file until they are read."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate
from pathlib import Path
from typing import Final

import numpy as np
from pydantic import JsonValue

from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.reading import Loaded, ReadOptions, Window, retuned
from heimdall.inputs.files.samples import JoinedSamples
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.job.capture import Capture, CaptureSamples, scaled, with_time_sigma
from heimdall.inputs.job.iq import sample_bytes
from heimdall.inputs.receivers.assumptions import Assumptions, overridden_m
from heimdall.inputs.text.instants import write_instant
from heimdall.numerics.signal.streamed import StoredSamples, Stream, StreamedSamples
from heimdall.wire.geo import Receiver
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.sigmf import SampleRange
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.transmitter import Transmitter

_SAME_INSTANT_NS: Final = 1000.0
"""Tolerance for two timestamps to count as equal. Many recorders round times to microseconds."""
_SAME_RATE: Final = 1e-5
"""Relative tolerance for two measured sample rates to count as equal."""

SHORTEST_MARK: Final = 1024
"""Samples from which an annotation can mark a whole signal. A shorter one marks a detail of one, or an event."""
SpanS = tuple[float, float]
"""A start and an end, in seconds from the beginning of a recording."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredCapture:
    """One contiguous capture in a recording file. Its samples are read on demand.

    Attributes:
        name: the name used for display and session ids. It includes the capture's number if there are several.
        title: the file name to use in messages.
        files: all files that the capture is read from.
        samples: gives access to the samples.
        sample_rate: the sample rate, in hertz.
        center_frequency: the centre frequency in hertz, if known.
        start_ns: the Unix time of the first sample, if known.
        time_sigma_ns: the standard deviation of the receiver's clock, if known.
        clock_fault: the reason why the receiver's time is unreliable, if it is.
        receivers: one receiver per channel, or empty if they are unknown.
        own_receivers: the receivers that the file itself names, even if the user's have replaced them.
        marked_s: the parts that annotations mark as signals.
        transmitter: information about the transmitter, from the file or the user.
        ignored: always empty, because receivers are excluded only when several files are combined.
        windows: the sample ranges to locate, from the recording's metadata.
        description: other fields of the SigMF global object.
        index: the capture's index within the file.
        growing: whether the recording is live, so that it may gain samples at its end or lose some at its start.
        notes: messages for the user about how the file was read.
    """

    name: str
    title: str
    files: tuple[Path, ...]
    samples: StoredSamples
    sample_rate: float
    center_frequency: float | None = None
    start_ns: int | None = None
    time_sigma_ns: float | None = None
    clock_fault: str | None = None
    receivers: tuple[Receiver, ...] = ()
    own_receivers: tuple[Receiver, ...] = ()
    marked_s: tuple[SpanS, ...] = ()
    transmitter: Transmitter | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()
    windows: Sequence[SampleRange] = ()
    description: Mapping[str, JsonValue] = field(default_factory=dict)
    index: int = 0
    growing: bool = False
    notes: tuple[str, ...] = ()

    @property
    def length(self) -> int:
        """The number of samples per channel."""
        return self.samples.length

    @property
    def channels(self) -> int:
        """The number of channels."""
        return self.samples.channels

    @property
    def duration_s(self) -> float:
        """Length in seconds."""
        return self.length / self.sample_rate

    @property
    def assumed(self) -> Assumptions:
        """What is assumed in locating this capture."""
        reported = (receiver.geolocation for receiver in self.own_receivers)
        return Assumptions(overridden_m(zip(self.receivers, reported, strict=False)))

    def read(self, stretch: Stretch, rate: float | None, shift_hz: float = 0.0, *, streamed: bool = False) -> Capture:
        """Read a time range of the recording. Without resampling, the samples are exactly those in the file.

        Args:
            stretch: the time range, relative to the start of the recording.
            rate: the output sample rate in hertz, or None for the recording's rate.
            shift_hz: amount by which to raise the centre frequency.
            streamed: whether to leave the samples in the file until they are needed.

        Raises:
            CaptureError: the file is unreadable or real-valued, or the rate is out of range.
        """
        first = stretch.start_ns * self.sample_rate / NANOSECONDS
        windows = self._windows(rate or self.sample_rate) if stretch.duration_s is None else ()
        rate = rate or self.sample_rate
        if rate == self.sample_rate and not shift_hz:
            first, count = _whole(first, stretch, rate, self.length)
            if not streamed:
                return self._capture(self.samples.read(first, count), rate, first, windows)
        else:
            count = max(1, round((stretch.duration_s or (self.length - first) / self.sample_rate) * rate))
        samples = StreamedSamples(self.streams(first, shift_hz), rate, count)
        return replace(
            self._capture(samples if streamed else samples.read(), rate, first, windows),
            center_frequency=None if self.center_frequency is None else self.center_frequency + shift_hz,
            transmitter=retuned(self.transmitter, shift_hz),
        )

    def streams(self, first: float, shift_hz: float) -> tuple[Stream, ...]:
        """Return a stream per channel that starts at sample `first`, with the centre frequency raised by `shift_hz`."""
        return tuple(Stream(self.samples, index, self.sample_rate, first, shift_hz) for index in range(self.channels))

    def load(self, options: ReadOptions) -> Loaded:
        """Read `options.window`, resampled to `options.resample`.

        Raises:
            CaptureError: the window is outside the recording; also whatever `read` raises.
        """
        first, count, note = self._select(options.window)
        whole = count == self.length
        capture = self._capture(self.samples.read(first, count), self.sample_rate, first, self.windows if whole else ())
        rate = options.resample or self.sample_rate
        if rate != self.sample_rate:
            capture = capture.resampled(rate)
        return Loaded(self.title, capture, (*self.notes_at(rate), *filter(None, [note])), (), first / self.sample_rate)

    def length_at(self, rate: float) -> int:
        """Return the number of samples per channel at the given sample rate."""
        return self.length if rate == self.sample_rate else int((self.length - 1) * rate / self.sample_rate) + 1

    def notes_at(self, rate: float) -> tuple[str, ...]:
        """Return the notes to show to the user when the recording is read at the given sample rate."""
        if rate == self.sample_rate:
            return self.notes
        return (*self.notes, Routine(f"{self.title}: resampled from {self.sample_rate:.12g} to {rate:.12g} S/s"))

    def _select(self, window: Window) -> tuple[int, int, str | None]:
        # A recording whose metadata name sample ranges is sent whole, as a batch job.
        if self.windows and replace(window, ignores_annotations=False) == Window():
            return 0, self.length, None
        frame = sample_bytes(self.samples.datatype) * self.channels
        return window.select(self.length, self.sample_rate, frame, self.title)

    def _capture(self, samples: CaptureSamples, rate: float, first: float, windows: Sequence[SampleRange]) -> Capture:
        is_raw = isinstance(samples, bytes)
        capture = Capture(
            samples=samples,
            datatype=self.samples.datatype if is_raw else "cf32_le",
            channels=self.channels if is_raw else None,
            sample_rate=rate,
            center_frequency=self.center_frequency,
            receivers=self.receivers,
            capture_time=self._time_at(first),
            windows=windows,
            description=self.description,
            transmitter=self.transmitter,
        )
        return with_time_sigma(capture, self.time_sigma_ns)

    def _time_at(self, sample: float) -> str | None:
        if self.start_ns is None:
            return None
        return write_instant(self.start_ns + round(sample * NANOSECONDS / self.sample_rate), self.title)

    def _windows(self, rate: float) -> Sequence[SampleRange]:
        """Return the sample ranges from the recording's metadata, converted to the given sample rate."""
        if rate == self.sample_rate:
            return self.windows
        ratio = rate / self.sample_rate
        length = max(1, round(self.length * ratio))
        return [scaled(window, ratio, length) for window in self.windows]


def with_notes(recordings: Sequence[StoredCapture], notes: Iterable[str]) -> list[StoredCapture]:
    """Attach notes for the user to a file's first recording only, so that they are shown once."""
    first, *others = recordings
    return [replace(first, notes=(*first.notes, *notes)), *others]


def is_same_instant(difference_ns: float, rate: float) -> bool:
    """Return whether a difference between two timestamps is small enough to be due to rounding."""
    return abs(difference_ns) < min(_SAME_INSTANT_NS, NANOSECONDS / rate / 2)


def joined(recordings: Sequence[StoredCapture]) -> list[StoredCapture]:
    """Sort one receiver's recordings by start time, and join contiguous ones. All start times must be known."""
    runs: list[list[StoredCapture]] = []
    for recording in sorted(recordings, key=lambda recording: recording.start_ns or 0):
        if runs and _continues(runs[-1][-1], recording):
            runs[-1].append(recording)
        else:
            runs.append([recording])
    return [_as_one(run) if len(run) > 1 else run[0] for run in runs]


def _continues(earlier: StoredCapture, later: StoredCapture) -> bool:
    if earlier.files == later.files or (earlier.center_frequency, earlier.receivers) != (
        later.center_frequency,
        later.receivers,
    ):
        return False
    gap_ns = (later.start_ns or 0) - (earlier.start_ns or 0) - earlier.duration_s * NANOSECONDS
    if earlier.time_sigma_ns is None or later.time_sigma_ns is None:
        return earlier.sample_rate == later.sample_rate and is_same_instant(gap_ns, earlier.sample_rate)
    # Rates and times are measured, and a gap would be whole samples.
    same_rate = math.isclose(earlier.sample_rate, later.sample_rate, rel_tol=_SAME_RATE)
    return same_rate and abs(gap_ns) < NANOSECONDS / earlier.sample_rate / 4


def _as_one(run: Sequence[StoredCapture]) -> StoredCapture:
    first = run[0]
    starts_s = accumulate((part.duration_s for part in run), initial=0.0)
    whole = replace(
        first,
        marked_s=tuple(
            (at_s + start_s, at_s + end_s)
            for part, at_s in zip(run, starts_s, strict=False)
            for start_s, end_s in part.marked_s
        ),
        samples=JoinedSamples(tuple(part.samples for part in run)),
        files=tuple(file for part in run for file in part.files),
    )
    if first.time_sigma_ns is None or first.start_ns is None:
        return whole
    # Each part has its own measured start and rate: fit one line to the times of their quarters.
    lengths, shares = np.array([part.length for part in run]), np.array([[0.25], [0.75]])
    positions = (np.cumsum(lengths) - lengths + shares * lengths).ravel()
    starts_ns = np.array([(part.start_ns or 0) - first.start_ns for part in run])
    times_ns = (starts_ns + shares * [part.duration_s * NANOSECONDS for part in run]).ravel()
    slope, offset = np.polyfit(positions, times_ns, 1, w=np.sqrt(np.tile(lengths, 2)))
    scatter_ns = float(np.std(times_ns - offset - slope * positions))
    return replace(
        whole,
        start_ns=first.start_ns + round(float(offset)),
        sample_rate=NANOSECONDS / float(slope),
        time_sigma_ns=math.hypot(max(part.time_sigma_ns or 0.0 for part in run), scatter_ns),
    )


def _whole(first: float, stretch: Stretch, rate: float, length: int) -> tuple[int, int]:
    """Convert a time range to an integer start index and a sample count, both limited to the recording."""
    begin = round(first)
    if stretch.duration_s is None:
        return begin, length - begin
    count = min(max(1, round(stretch.duration_s * rate)), length)
    return min(begin, length - count), count
