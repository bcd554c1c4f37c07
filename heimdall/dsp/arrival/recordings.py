"""Recordings that are aligned by their stated clock errors, and read in parts of bounded size."""

import math
from dataclasses import dataclass
from typing import Final, Self

import numpy as np
import numpy.typing as npt

from heimdall.dsp.arrival.bins import Floats, phasors
from heimdall.dsp.resampling import MARGIN, resample
from heimdall.dsp.streamed import StreamedSamples

Samples = npt.NDArray[np.complex64]
Span = tuple[int, int]
"""First and last + 1 of a range of samples or bins."""

PART_SAMPLES: Final = 1 << 21
"""Samples of all receivers that are processed at once: 16 MiB, of which a few copies exist at a time."""


@dataclass(frozen=True, eq=False, slots=True)
class AlignedRecordings:
    """A view of R recordings in which equal indices are equal true times, to the nearest sample.

    `cut` and `row` are the only ways to the samples, which may be in files. Several threads may call them at once.

    Attributes:
        iq: (R, N), streamed or complex64 with contiguous rows; never copied as a whole, and never written to.
        skipped: samples left out at the start of each row.
        length: samples that all rows have after that.
        time_error_s: what remains of each clock's error (R,).
        tuning_hz: by how much each row is shifted down as it is read; None = not at all.
        stretch: by which share each row is compressed towards its first sample as it is read; likewise.
    """

    iq: Samples | StreamedSamples
    rate_hz: float
    skipped: tuple[int, ...]
    length: int
    time_error_s: Floats
    tuning_hz: Floats | None = None
    stretch: Floats | None = None

    @classmethod
    def aligned(cls, iq: Samples | StreamedSamples, rate_hz: float, time_error_s: Floats) -> Self:
        """Align recordings with equal time stamps, where true time = time stamp - error."""
        errors_s = time_error_s.tolist()
        earliest_s, stored = min(errors_s), iq.shape[-1]
        skipped = tuple(round(min((error_s - earliest_s) * rate_hz, stored)) for error_s in errors_s)
        left_s = np.array([error_s - samples / rate_hz for error_s, samples in zip(errors_s, skipped, strict=True)])
        if not isinstance(iq, StreamedSamples) and iq.strides[-1] != iq.itemsize:
            iq = np.ascontiguousarray(iq)
        return cls(iq, rate_hz, skipped, stored - max(skipped), left_s)

    @classmethod
    def unaligned(cls, iq: Samples | StreamedSamples, rate_hz: float, time_error_s: Floats) -> Self:
        """Take recordings as they are, because their clocks' errors are small."""
        return cls(iq, rate_hz, (0,) * len(iq), iq.shape[-1], time_error_s)

    def __len__(self) -> int:
        """Number of receivers."""
        return len(self.iq)

    def cut(self, start: int, stop: int) -> Samples:
        """Samples (R, stop - start) of all receivers, which may be a view."""
        if self.tuning_hz is not None or self.stretch is not None:
            return np.array([self.row(row, start, stop) for row in range(len(self))])
        if isinstance(self.iq, StreamedSamples):
            return self.iq.shifted(self.skipped).read(start, stop)
        if not any(self.skipped):
            return self.iq[:, start:stop]
        return np.array(
            [row[skipped + start : skipped + stop] for row, skipped in zip(self.iq, self.skipped, strict=True)]
        )

    def row(self, row: int, start: int, stop: int) -> Samples:
        """Samples (stop - start,) of one receiver, which may be a view."""
        start, stop = start + self.skipped[row], stop + self.skipped[row]
        if self.stretch is None or not (stretch := float(self.stretch[row])):
            samples = self._stored(row, start, stop)
        else:
            last = self.iq.shape[-1] - 1
            first = min(max(math.floor(start * (1 + stretch)) - MARGIN, 0), last)
            stored = self._stored(row, first, max(math.ceil(stop * (1 + stretch)) + MARGIN, first + 1))[None]
            late = stretch * np.arange(start, stop, dtype=np.float64)
            samples = resample(stored, 1.0, 1.0, first=start - first, count=stop - start, late=late)[0]
        if self.tuning_hz is None:
            return samples
        step = -self.tuning_hz[row, None] / self.rate_hz
        return np.asarray(samples * phasors(step * start, step, stop - start)[0])

    def _stored(self, row: int, start: int, stop: int) -> Samples:
        if isinstance(self.iq, StreamedSamples):
            return np.asarray(self.iq.rows([row]).read(start, stop)[0])
        return self.iq[row, start:stop]

    def parts(self, span: Span, at_least: int = 1) -> list[Span]:
        """Divide a span into equal parts that fit into memory, unless they would be shorter than `at_least`."""
        start, length = span[0], span[1] - span[0]
        count = max(1, min(-(-length * len(self) // PART_SAMPLES), length // at_least))
        return [(start + index * (length // count), start + (index + 1) * (length // count)) for index in range(count)]


def around(middle: int, length: int, span: Span) -> Span:
    """The range of that length within a span that is closest to a sample."""
    start = max(span[0], min(middle - length // 2, span[1] - length))
    return start, min(start + length, span[1])
