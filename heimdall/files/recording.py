"""A recording whose samples stay in the file until they are read."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from pydantic import JsonValue

from heimdall.capture import Capture, scaled, with_time_sigma
from heimdall.dsp.resampling import MARGIN, resample
from heimdall.files.reading import Loaded, ReadOptions, Window, write_instant
from heimdall.files.samples import Samples
from heimdall.files.windows import Stretch
from heimdall.iq import sample_bytes
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import SampleRange
from heimdall.wire.time import NANOSECONDS


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRecording:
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
        receivers: one per channel, or empty.
        windows: sample ranges to locate, as the recording's metadata name them.
        description: other fields of the SigMF global object.
        index: of the capture within the file.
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
    receivers: tuple[Receiver, ...] = ()
    windows: Sequence[SampleRange] = ()
    description: Mapping[str, JsonValue] = field(default_factory=dict)
    index: int = 0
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

    def read(self, stretch: Stretch, rate: float | None) -> Capture:
        """Read a stretch. Without resampling, the samples are exactly those in the file.

        Args:
            stretch: within the recording.
            rate: hertz; None = the recording's rate.

        Raises:
            CaptureError: the file is unreadable or real-valued, or the rate is out of range.
        """
        first = stretch.start_ns * self.sample_rate / NANOSECONDS
        windows = self._windows(rate or self.sample_rate) if stretch.duration_s is None else ()
        if rate is None or rate == self.sample_rate:
            begin, count = _whole(first, stretch, self.sample_rate, self.length)
            return self._capture(self.samples.read(begin, count), self.sample_rate, begin, windows)
        duration_s = stretch.duration_s or (self.length - first) / self.sample_rate
        samples = self.read_at(first, rate, max(1, round(duration_s * rate)))
        return self._capture(samples, rate, first, windows)

    def read_at(self, first: float, rate: float, count: int) -> NDArray[np.complex64]:
        """Read at another rate, from any fractional sample position.

        Args:
            first: position of the first output sample, in samples of the recording.
            rate: hertz.
            count: number of output samples.

        Returns:
            (R, count) complex64.

        Raises:
            CaptureError: the file is unreadable or real-valued, or the rate is out of range.
        """
        # Include the neighbours that the filter needs, so that only the recording's own ends have edge effects.
        margin = 2 * MARGIN * math.ceil(max(1.0, self.sample_rate / rate)) + 1
        begin = max(0, math.floor(first) - margin)
        end = min(self.length, math.ceil(first + count * self.sample_rate / rate) + margin)
        samples = self.samples.decoded(begin, end - begin)
        return resample(samples, self.sample_rate, rate, first=first - begin, count=count)

    def load(self, options: ReadOptions) -> Loaded:
        """Read `options.window`, resampled to `options.resample`.

        Raises:
            CaptureError: the window is outside the recording; also whatever `read` raises.
        """
        first, count, note = self._select(options.window)
        whole = count == self.length
        capture = self._capture(self.samples.read(first, count), self.sample_rate, first, self.windows if whole else ())
        notes = [*self.notes, *filter(None, [note])]
        rate = options.resample
        if rate is not None and rate != self.sample_rate:
            notes.append(f"{self.title}: resampled from {self.sample_rate:.12g} to {rate:.12g} S/s")
            capture = capture.resampled(rate)
        return Loaded(self.title, capture, tuple(notes))

    def _select(self, window: Window) -> tuple[int, int, str | None]:
        # A recording whose metadata name sample ranges is sent whole, as a batch job.
        if self.windows and window == Window():
            return 0, self.length, None
        frame = sample_bytes(self.samples.datatype) * self.channels
        return window.select(self.length, self.sample_rate, frame, self.title)

    def _capture(
        self, samples: bytes | NDArray[np.complex64], rate: float, first: float, windows: Sequence[SampleRange]
    ) -> Capture:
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


def with_notes(recordings: Sequence[StoredRecording], notes: Iterable[str]) -> list[StoredRecording]:
    """Add notes about a file to the first of its recordings, so that they are shown once."""
    first, *others = recordings
    return [replace(first, notes=(*first.notes, *notes)), *others]


def _whole(first: float, stretch: Stretch, rate: float, length: int) -> tuple[int, int]:
    """The first sample and the number of samples of a stretch, at the recording's own rate."""
    begin = round(first)
    if stretch.duration_s is None:
        return begin, length - begin
    count = min(max(1, round(stretch.duration_s * rate)), length)
    return min(begin, length - count), count
