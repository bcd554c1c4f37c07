"""A recording whose samples stay in the file until they are read."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import numpy as np
from pydantic import JsonValue

from heimdall.capture import Capture, CaptureSamples, scaled, with_time_sigma
from heimdall.dsp.streamed import Stream, StreamedSamples
from heimdall.files.notes import Routine
from heimdall.files.reading import Loaded, ReadOptions, Window, retuned
from heimdall.files.samples import JoinedSamples, Samples
from heimdall.files.windows import Stretch
from heimdall.iq import sample_bytes
from heimdall.text.instants import write_instant
from heimdall.wire.geo import Receiver
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.sigmf import SampleRange
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.transmitter import Transmitter

_SAME_INSTANT_NS: Final = 1000.0
"""Many recorders write times in microseconds."""
_SAME_RATE: Final = 1e-5
"""Relative difference between two measurements of one crystal's rate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredCapture:
    """One capture of a stored recording.

    Attributes:
        name: for display and session ids; includes the capture's number if there are several.
        title: the file name, for messages.
        files: all files that it is read from.
        samples: gives access to the samples.
        sample_rate: hertz.
        center_frequency: hertz; None if unknown.
        start_ns: Unix time of the first sample, nanoseconds; None if unknown.
        time_sigma_ns: standard deviation of the receiver's clock, nanoseconds; None if unknown.
        clock_fault: why the receiver's time cannot be trusted; None if nothing says so.
        receivers: one per channel, or empty.
        transmitter: what the file or the user states about it.
        ignored: always empty; only a scene of several files leaves receivers out.
        windows: sample ranges to locate, as the recording's metadata name them.
        description: other fields of the SigMF global object.
        index: of the capture within the file.
        growing: whether it may come again with more samples at its end, or fewer at its start.
        notes: messages for the user about how it was read.
    """

    name: str
    title: str
    files: tuple[Path, ...]
    samples: Samples
    sample_rate: float
    center_frequency: float | None = None
    start_ns: int | None = None
    time_sigma_ns: float | None = None
    clock_fault: str | None = None
    receivers: tuple[Receiver, ...] = ()
    transmitter: Transmitter | None = None
    ignored: tuple[IgnoredReceiver, ...] = ()
    windows: Sequence[SampleRange] = ()
    description: Mapping[str, JsonValue] = field(default_factory=dict)
    index: int = 0
    growing: bool = False
    notes: tuple[str, ...] = ()

    @property
    def length(self) -> int:
        """N, samples per channel."""
        return self.samples.length

    @property
    def channels(self) -> int:
        """R, number of channels."""
        return self.samples.channels

    @property
    def duration_s(self) -> float:
        """Length in seconds."""
        return self.length / self.sample_rate

    def read(self, stretch: Stretch, rate: float | None, shift_hz: float = 0.0, *, streamed: bool = False) -> Capture:
        """Read a stretch. Without resampling, the samples are exactly those in the file.

        Args:
            stretch: within the recording.
            rate: hertz; None = the recording's rate.
            shift_hz: raises the centre frequency.
            streamed: leave the samples in the file until they are needed.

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
        """Each channel from a fractional sample position on, with the centre frequency raised by `shift_hz`."""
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
        """Samples per channel at a sample rate."""
        return self.length if rate == self.sample_rate else int((self.length - 1) * rate / self.sample_rate) + 1

    def notes_at(self, rate: float) -> tuple[str, ...]:
        """Messages for the user about reading at a sample rate."""
        if rate == self.sample_rate:
            return self.notes
        return (*self.notes, Routine(f"{self.title}: resampled from {self.sample_rate:.12g} to {rate:.12g} S/s"))

    def _select(self, window: Window) -> tuple[int, int, str | None]:
        # A recording whose metadata name sample ranges is sent whole, as a batch job.
        if self.windows and window == Window():
            return 0, self.length, None
        frame = sample_bytes(self.samples.datatype) * self.channels
        return window.select(self.length, self.sample_rate, frame, self.title)

    def _capture(self, samples: CaptureSamples, rate: float, first: float, windows: Sequence[SampleRange]) -> Capture:
        as_it_lies = isinstance(samples, bytes)
        capture = Capture(
            samples=samples,
            datatype=self.samples.datatype if as_it_lies else "cf32_le",
            channels=self.channels if as_it_lies else None,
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
        """The recording's own sample ranges, converted to another rate."""
        if rate == self.sample_rate:
            return self.windows
        ratio = rate / self.sample_rate
        length = max(1, round(self.length * ratio))
        return [scaled(one, ratio, length) for one in self.windows]


def with_notes(recordings: Sequence[StoredCapture], notes: Iterable[str]) -> list[StoredCapture]:
    """Add notes about a file to the first of its recordings, so that they are shown once."""
    first, *others = recordings
    return [replace(first, notes=(*first.notes, *notes)), *others]


def is_same_instant(difference_ns: float, rate: float) -> bool:
    """Whether two stated times differ by no more than their rounding."""
    return abs(difference_ns) < min(_SAME_INSTANT_NS, NANOSECONDS / rate / 2)


def joined(recordings: Sequence[StoredCapture]) -> list[StoredCapture]:
    """Sort one receiver's recordings, which all have a start time, and join those that continue each other."""
    runs: list[list[StoredCapture]] = []
    for one in sorted(recordings, key=lambda one: one.start_ns or 0):
        if runs and _continues(runs[-1][-1], one):
            runs[-1].append(one)
        else:
            runs.append([one])
    return [_as_one(run) if run[1:] else run[0] for run in runs]


def _continues(one: StoredCapture, later: StoredCapture) -> bool:
    if one.files == later.files or (one.center_frequency, one.receivers) != (later.center_frequency, later.receivers):
        return False
    gap_ns = (later.start_ns or 0) - (one.start_ns or 0) - one.duration_s * NANOSECONDS
    if one.time_sigma_ns is None or later.time_sigma_ns is None:
        return one.sample_rate == later.sample_rate and is_same_instant(gap_ns, one.sample_rate)
    # Rates and times are measured, and a gap would be whole samples.
    same_rate = math.isclose(one.sample_rate, later.sample_rate, rel_tol=_SAME_RATE)
    return same_rate and abs(gap_ns) < NANOSECONDS / one.sample_rate / 4


def _as_one(run: Sequence[StoredCapture]) -> StoredCapture:
    first = run[0]
    whole = replace(
        first,
        samples=JoinedSamples(tuple(one.samples for one in run)),
        files=tuple(file for one in run for file in one.files),
    )
    if first.time_sigma_ns is None or first.start_ns is None:
        return whole
    # Each part has its own measured start and rate: fit one line to the times of their quarters.
    lengths, shares = np.array([one.length for one in run]), np.array([[0.25], [0.75]])
    positions = (np.cumsum(lengths) - lengths + shares * lengths).ravel()
    starts_ns = np.array([(one.start_ns or 0) - first.start_ns for one in run])
    times_ns = (starts_ns + shares * [one.duration_s * NANOSECONDS for one in run]).ravel()
    slope, offset = np.polyfit(positions, times_ns, 1, w=np.sqrt(np.tile(lengths, 2)))
    scatter_ns = float(np.std(times_ns - offset - slope * positions))
    return replace(
        whole,
        start_ns=first.start_ns + round(float(offset)),
        sample_rate=NANOSECONDS / float(slope),
        time_sigma_ns=math.hypot(max(one.time_sigma_ns or 0.0 for one in run), scatter_ns),
    )


def _whole(first: float, stretch: Stretch, rate: float, length: int) -> tuple[int, int]:
    """The first sample and the number of samples of a stretch, at the recording's own rate."""
    begin = round(first)
    if stretch.duration_s is None:
        return begin, length - begin
    count = min(max(1, round(stretch.duration_s * rate)), length)
    return min(begin, length - count), count
