"""Cut recordings into windows, each of which becomes a job."""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.notes import LeftOut, count_notes
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.numerics.signal.streamed import StreamedSamples
from heimdall.wire.time import NANOSECONDS

_ROUNDING_S: Final = 1e-6
"""Tolerance for the last window: rounding of the sample rate may make a recording a microsecond too short."""
_NEGLIGIBLE_S: Final = 0.001
"""Longest rest of a recording that is not worth a message."""


@dataclass(frozen=True, slots=True)
class Stretch:
    """A time range within a recording.

    Attributes:
        index: the window's number.
        start_ns: nanoseconds from the start of the recording.
        duration_s: the length in seconds, or None for the rest of the recording.
    """

    index: int
    start_ns: int
    duration_s: float | None


@dataclass(frozen=True, slots=True)
class Windows:
    """Windows of equal length at a regular interval.

    Attributes:
        window_s: length of a window in seconds. If None, the entire recording is one window.
        hop_s: seconds from the start of one window to the next. The default is `window_s`.

    Raises:
        CaptureError: a length is not positive and finite, or there is a hop without a window length.
    """

    window_s: float | None = None
    hop_s: float | None = None

    def __post_init__(self) -> None:
        if self.window_s is not None and not 0 < self.window_s < math.inf:
            raise CaptureError(f"a window must be longer than 0 ms, not {self.window_s * 1000:g} ms")
        if self.hop_s is not None and not 0 < self.hop_s < math.inf:
            raise CaptureError(f"the time between windows must be above 0 s, not {self.hop_s:g} s")
        if self.window_s is None and self.hop_s is not None:
            raise CaptureError("--windows-per-s needs a window length: give one, such as --window-ms 200")

    def count(self, duration_s: float) -> int:
        """Return the number of complete windows in a recording of the given duration."""
        if self.window_s is None:
            return 1
        left = duration_s + _ROUNDING_S - self.window_s
        return 0 if left < 0 else math.floor(left / self._hop_s) + 1

    def stretches(self, duration_s: float) -> Iterator[Stretch]:
        """Yield the windows of a recording in chronological order."""
        for index in range(self.count(duration_s)):
            yield Stretch(index, round(index * self._hop_s * NANOSECONDS), self.window_s)

    def on_the_clock(self, start_ns: int, duration_s: float) -> Iterator[Stretch]:
        """Yield the time windows of a recording, numbered from the Unix epoch rather than from its first sample.

        A window thus keeps its number when a live recording grows or loses its oldest samples.

        Args:
            start_ns: Unix time of the recording's first sample.
        """
        assert self.window_s is not None, "a recording that is still growing needs a window length"
        hop_ns, rounding_ns = max(1, round(self._hop_s * NANOSECONDS)), round(_ROUNDING_S * NANOSECONDS)
        last_ns = start_ns + round((duration_s - self.window_s) * NANOSECONDS) + rounding_ns
        for index in range(-((rounding_ns - start_ns) // hop_ns), last_ns // hop_ns + 1):
            yield Stretch(index, max(0, index * hop_ns - start_ns), self.window_s)

    def left_s(self, duration_s: float) -> float:
        """Return the number of seconds at the end of the recording that no window covers."""
        if self.window_s is None:
            return 0.0
        count = self.count(duration_s)
        covered = 0.0 if count == 0 else (count - 1) * self._hop_s + self.window_s
        return max(0.0, duration_s - covered)

    def rest_notes(self, name: str, duration_s: float) -> list[LeftOut]:
        """Return a note about the end of a recording that no window covers, unless that is negligible."""
        left_s = self.left_s(duration_s)
        note = f"{name}: skipping the last {left_s:.3g} s, which do not fill a window"
        return [LeftOut(note, "partial windows")] if left_s > _NEGLIGIBLE_S else []

    @property
    def _hop_s(self) -> float:
        return self.hop_s or self.window_s or 0.0


def covered_s(capture: Capture) -> float:
    """Return a capture's duration for cutting it into windows. Half a sample is added to allow for rounding."""
    return (capture.length + 0.5) / capture.sample_rate


def cut(
    capture: Capture, *, window_s: float, hop_s: float | None = None, report: InputReport | None = None
) -> Iterator[Capture]:
    """Cut a capture into windows, each with its own capture time.

    Args:
        capture: the capture to cut, of any length. Arrays are not copied, and streamed samples are not read.
        window_s: length of a window, seconds.
        hop_s: seconds from the start of one window to the next; default: `window_s`.
        report: counts the end of the capture, if it does not fill a window.

    Raises:
        CaptureError: a length is not positive and finite, or the samples are real-valued.
    """
    if not isinstance(capture.samples, StreamedSamples):
        datatype = "cf32_le" if isinstance(capture.samples, bytes) else capture.datatype
        capture = replace(capture, samples=capture.array(), datatype=datatype, channels=None)
    if report:
        count_notes(report, Windows(window_s, hop_s).rest_notes("the capture", covered_s(capture)))
    # If the capture is slightly too short for its last window, that window begins earlier or is shortened.
    count = min(max(1, round(window_s * capture.sample_rate)), capture.length)
    for stretch in Windows(window_s, hop_s).stretches(covered_s(capture)):
        first = min(round(stretch.start_ns * capture.sample_rate / NANOSECONDS), capture.length - count)
        yield capture.part(first, first + count)
