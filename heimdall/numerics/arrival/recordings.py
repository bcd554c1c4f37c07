"""Align recordings in time using their known clock errors, and read them in parts of bounded size."""

import math
from dataclasses import dataclass, replace
from typing import Final, Self

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import Floats, phasors
from heimdall.numerics.signal.resampling import MARGIN, resample
from heimdall.numerics.signal.streamed import StreamedSamples

Samples = npt.NDArray[np.complex64]
Span = tuple[int, int]
"""A half-open range (start, stop) of samples or bins."""

PART_SAMPLES: Final = 1 << 21
"""Number of samples processed at a time, summed over receivers.

These samples take 16 MiB, and a few copies of them exist at once.
"""
_DC_SAMPLES: Final = 1 << 16
"""Number of samples from which a DC offset is measured. Its error is then 48 dB below the signal."""
_DC_POWER_SHARE: Final = 0.005
"""Power of a DC offset, relative to the rest of its recording, from which it may pass for a transmitter.

An offset that all receivers share, as from biased rounding, does so from about 0.01.
"""


@dataclass(frozen=True, eq=False, slots=True)
class AlignedRecordings:
    """A view of several receivers' recordings, aligned in true time to the nearest sample.

    The samples may be in files, so read them only through `cut` and `row`. Both are thread-safe.

    Attributes:
        iq: samples of shape (receivers, samples), either streamed or complex64 with contiguous rows. They are never
            modified, or copied as a whole.
        skipped: number of samples skipped at the start of each row to align it.
        length: number of aligned samples that all rows have.
        time_error_s: each receiver's clock error that remains after alignment.
        tuning_hz: optional frequency offset to remove from each row as it is read.
        stretch: optional relative sample-clock offset to remove from each row. The first sample stays in place.
        dc_offset: optional constant to subtract from each row as it is read.
    """

    iq: Samples | StreamedSamples
    rate_hz: float
    skipped: tuple[int, ...]
    length: int
    time_error_s: Floats
    tuning_hz: Floats | None = None
    stretch: Floats | None = None
    dc_offset: Samples | None = None

    @classmethod
    def aligned(cls, iq: Samples | StreamedSamples, rate_hz: float, time_error_s: Floats) -> Self:
        """Align recordings that have the same start timestamp, given that true time = timestamp - error."""
        errors_s = time_error_s.tolist()
        earliest_s, stored = min(errors_s), iq.shape[-1]
        skipped = tuple(round(min((error_s - earliest_s) * rate_hz, stored)) for error_s in errors_s)
        left_s = np.array([error_s - samples / rate_hz for error_s, samples in zip(errors_s, skipped, strict=True)])
        if not isinstance(iq, StreamedSamples) and iq.strides[-1] != iq.itemsize:
            iq = np.ascontiguousarray(iq)
        return cls(iq, rate_hz, skipped, stored - max(skipped), left_s)

    @classmethod
    def unaligned(cls, iq: Samples | StreamedSamples, rate_hz: float, time_error_s: Floats) -> Self:
        """Wrap recordings without shifting them, for use when their clock errors are small."""
        return cls(iq, rate_hz, (0,) * len(iq), iq.shape[-1], time_error_s)

    def __len__(self) -> int:
        """Return the number of receivers."""
        return len(self.iq)

    def cut(self, start: int, stop: int) -> Samples:
        """Return the samples from `start` to `stop`, with one row per receiver. The result may be a view."""
        if self.tuning_hz is not None or self.stretch is not None or self.dc_offset is not None:
            return np.array([self.row(row, start, stop) for row in range(len(self))])
        if isinstance(self.iq, StreamedSamples):
            return self.iq.shifted(self.skipped).read(start, stop)
        if not any(self.skipped):
            return self.iq[:, start:stop]
        return np.array(
            [row[skipped + start : skipped + stop] for row, skipped in zip(self.iq, self.skipped, strict=True)]
        )

    def row(self, row: int, start: int, stop: int) -> Samples:
        """Return one receiver's samples from `start` to `stop`. The result may be a view."""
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
            samples = np.asarray(self.iq.rows([row]).read(start, stop)[0])
        else:
            samples = self.iq[row, start:stop]
        return samples if self.dc_offset is None else samples - self.dc_offset[row]

    def without_dc(self, span: Span) -> Self | None:
        """Return the recordings less their DC offsets, as measured in `span`, or None if all offsets are weak."""
        middle = around(sum(span) // 2, _DC_SAMPLES, span)
        samples = replace(self, tuning_hz=None, stretch=None).cut(*middle)
        mean = samples.mean(axis=1, dtype=np.complex128).astype(np.complex64)
        is_strong = np.square(np.abs(mean)) > _DC_POWER_SHARE * (samples - mean[:, None]).var(axis=1)
        return replace(self, dc_offset=mean) if is_strong.any() else None

    def parts(self, span: Span, at_least: int = 1) -> list[Span]:
        """Divide a range of samples into equal parts that fit into memory.

        The minimum part length, `at_least`, takes priority over the memory limit.
        """
        start, length = span[0], span[1] - span[0]
        count = max(1, min(-(-length * len(self) // PART_SAMPLES), length // at_least))
        return [(start + index * (length // count), start + (index + 1) * (length // count)) for index in range(count)]


def around(middle: int, length: int, span: Span) -> Span:
    """Return a range of up to `length` samples within `span`, centred as closely as possible on `middle`."""
    start = max(span[0], min(middle - length // 2, span[1] - length))
    return start, min(start + length, span[1])
