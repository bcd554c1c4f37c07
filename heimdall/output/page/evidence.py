"""Compute the HTML report's diagnostics: a spectrogram, and the cross-correlation of each pair of receivers.

They are computed from the samples by simpler methods than the model's, so they provide an independent check. Recordings
are read in pieces.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from heimdall.inputs.job.capture import Capture
from heimdall.output.places import Array
from heimdall.wire.result import MeasuredArrival, Signal

Band = tuple[float, float]
Spectra = NDArray[np.complex64]

_PIECE_SAMPLES: Final = 1 << 19
"""Number of samples read at a time, summed over receivers."""
_LONGEST_FRAME: Final = 1 << 17
_COLUMNS: Final = 400
_LEAST_ROWS: Final = 200
_FRAME_OVER_DELAY: Final = 8
"""Minimum ratio of the FFT frame length to the largest delay between receivers.

With a Hann window, a correlation peak at the largest delay is then 10 % too low.
"""
_LEAST_BINS: Final = 32
"""Minimum number of bins in the signal's band, so that a carrier can be weighted separately from its sidebands."""
_SLICES: Final = (4, 24)
"""Minimum and maximum number of time slices in the plot of delay over time."""
_SLICE_GAIN: Final = 200.0
"""Target SNR of the correlation peak in each time slice of the delay-over-time plot, as a power ratio (23 dB).

The SNR of a slice is bandwidth · duration · coherence², so this target determines the slices' duration.
"""
_MOST_SUMS: Final = 1 << 22
"""Maximum number of cross-spectrum values held for all time slices and pairs (32 MiB)."""
_MOST_SAMPLES: Final = 1 << 25
"""Maximum number of IQ samples to correlate for the diagnostic plots, summed over all receivers.

If a signal is longer, only a part of each of its time slices is read.
"""
_OVERSAMPLING: Final = 8
"""Number of points at which a correlation is evaluated across the width of its peak."""


class Spectrogram(NamedTuple):
    """A spectrogram in decibels, of shape (frequencies, times), and its band in hertz from the centre."""

    level_db: Array
    band_hz: Band


class Correlation(NamedTuple):
    """The cross-correlation of two receivers.

    A delay is the first receiver's time of arrival minus the second's, after clock correction.

    Attributes:
        delays_s: the delays at which the correlation is evaluated, in ascending order.
        strength: the correlation's magnitude at each delay, from 0 to 1.
        times_s: the centre of each time slice.
        peak_delays_s: the delay of each slice's peak.
        peak_strengths: the height of each slice's peak, relative to the highest.
    """

    delays_s: Array
    strength: Array
    times_s: Array
    peak_delays_s: Array
    peak_strengths: Array


class PairSearch(NamedTuple):
    """A pair of channels to correlate, and the largest delay to evaluate."""

    first: int
    second: int
    reach_s: float


def spectrogram(capture: Capture, channel: int, band_hz: Band) -> Spectrogram:
    """Compute the spectrogram of one channel within a band, over the whole capture."""
    rate, length = capture.sample_rate, capture.length
    frame = min(_power_of_two(_LEAST_ROWS * rate / (band_hz[1] - band_hz[0])), _LONGEST_FRAME, max(1, length // 8))
    bins, frequencies = _bins(frame, rate, band_hz)
    frames, window = length // frame, _hann(frame)
    columns = min(_COLUMNS, frames)
    power, counts = np.zeros((columns, len(bins))), np.zeros(columns)
    for first, count in _pieces(0, frames, frame * capture.num_channels):
        samples = capture.read(first * frame, (first + count) * frame)[channel].reshape(count, frame)
        column = np.arange(first, first + count) * columns // frames
        starts = np.flatnonzero(np.diff(column, prepend=-1))
        power[column[starts]] += np.add.reduceat(np.abs(np.fft.fft(samples * window)[:, bins]) ** 2, starts)
        counts[column[starts]] += np.diff(starts, append=count)
    level_db = 10 * np.log10(np.nan_to_num(power.T / counts) + np.finfo(np.float32).tiny)
    return Spectrogram(level_db, (frequencies[0] - rate / frame / 2, frequencies[-1] + rate / frame / 2))


def correlations(
    capture: Capture, signal: Signal, arrivals: Sequence[MeasuredArrival | None], pairs: Sequence[PairSearch]
) -> list[Correlation]:
    """Cross-correlate pairs of channels within a signal's band and time span.

    The result is empty if the time span is too short.

    Args:
        capture: the samples, with a receiver for each channel. Known clock errors are removed.
        arrivals: the measurement for each channel, whose frequency offset is removed.
    """
    rate, width_hz = capture.sample_rate, signal.band_hz[1] - signal.band_hz[0]
    errors_s = np.array([1e-9 * (receiver.time_error_ns or 0.0) for receiver in capture.receivers])
    offsets_hz = np.array([(arrival and arrival.offset_hz) or 0.0 for arrival in arrivals])
    coherence = min(((arrival.coherence or 1.0) for arrival in arrivals if arrival and arrival.heard), default=1.0)
    # Frames that hold the same stretch of the signal; otherwise leakage would pull a narrow band's peak towards zero.
    late_s = errors_s + [1e-9 * ((arrival and arrival.delay_ns) or 0.0) for arrival in arrivals]
    skipped = np.rint((late_s - late_s.min()) * rate).astype(int)
    errors_s -= skipped / rate
    first = round(signal.start_s * rate)
    length = min(round(signal.duration_s * rate), capture.length - first - int(skipped.max()))
    wanted = max(_FRAME_OVER_DELAY * max(pair.reach_s for pair in pairs), _LEAST_BINS / width_hz) * rate
    frame = min(_power_of_two(wanted), _LONGEST_FRAME, length // 4 * 2)
    if frame < _LEAST_BINS:
        return []
    bins, frequencies = _bins(frame, rate, signal.band_hz)
    frames = 2 * length // frame - 1  # They overlap by half.
    slices = int(np.clip(width_hz * signal.duration_s * coherence**2 / _SLICE_GAIN, *_SLICES))
    slices = max(1, min(slices, frames, _MOST_SUMS // (len(pairs) * len(bins))))
    edges = np.arange(slices + 1) * frames // slices
    most = max(1, 2 * _MOST_SAMPLES // (frame * slices * len(skipped)))
    reader = _FrameReader(capture, first, skipped, offsets_hz, frame)
    power = np.zeros((len(skipped), len(bins)))
    cross = np.zeros((len(pairs), slices, len(bins)), np.complex64)
    for index, (begin, end) in enumerate(pairwise(edges.tolist())):
        for start, count in _pieces(begin, min(end, begin + most), frame * len(skipped)):
            spectra = reader.spectra(start, count, bins)
            power += (np.abs(spectra) ** 2).sum(axis=1)
            for sums, (a, b, _) in zip(cross, pairs, strict=True):
                sums[index] += (spectra[a] * spectra[b].conj()).sum(axis=0)
    times_s = (first + (edges[:-1] + edges[1:] + 1) * frame / 4) / rate
    results = []
    for sums, (a, b, reach_s) in zip(cross, pairs, strict=True):
        on_time = sums * np.exp(2j * np.pi * frequencies * (errors_s[a] - errors_s[b]))
        results.append(_correlation(_weighted(on_time, power[a] * power[b]), rate / frame, reach_s, times_s))
    return results


class _FrameReader:
    """Computes spectra of half-overlapping frames, after aligning the channels in time and frequency."""

    def __init__(self, capture: Capture, first: int, skipped: NDArray[np.int_], offsets_hz: Array, frame: int) -> None:
        self._capture, self._first, self._skipped, self._frame = capture, first, skipped, frame
        self._turns = -2j * np.pi * offsets_hz[:, np.newaxis] / capture.sample_rate
        self._window = (_hann(frame) * np.exp(self._turns * np.arange(frame))).astype(np.complex64)

    def spectra(self, start: int, count: int, bins: NDArray[np.intp]) -> Spectra:
        """Return the spectra of `count` frames from frame `start` on, with shape (channels, frames, bins)."""
        hop = self._frame // 2
        first = self._first + int(start) * hop
        stop = first + (count + 1) * hop
        if self._skipped.max() <= stop - first:
            rows = self._capture.read(first, stop + int(self._skipped.max()))
            samples = np.array([row[skip : skip + stop - first] for row, skip in zip(rows, self._skipped, strict=True)])
        else:  # Clocks that are far apart.
            spans = enumerate(self._skipped)
            samples = np.array([self._capture.read(first + skip, stop + skip)[channel] for channel, skip in spans])
        frames = sliding_window_view(samples, self._frame, axis=1)[:, ::hop] * self._window[:, np.newaxis]
        phases = np.exp(self._turns * hop * np.arange(start, start + count)).astype(np.complex64)
        return np.asarray(np.fft.fft(frames)[..., bins] * phases[..., np.newaxis])


def _weighted(cross: Spectra, power_product: Array) -> Spectra:
    """Whiten cross-spectra and weight each bin by its coherence, so that a carrier cannot flatten the peak."""
    whitened = cross / np.sqrt(power_product + np.finfo(np.float64).tiny)
    coherence = np.abs(whitened).sum(axis=0)
    return np.asarray(whitened * coherence / (coherence.sum() or 1.0))


def _correlation(cross: Spectra, bin_hz: float, reach_s: float, times_s: Array) -> Correlation:
    size = max(_power_of_two(_OVERSAMPLING * cross.shape[1]), 2048)
    step_s = 1 / (size * bin_hz)
    reach = max(2, min(math.ceil(reach_s / step_s), size // 2 - 1))
    lags = np.arange(-reach, reach + 1)
    total, peaks, heights = np.zeros(len(lags)), [], []
    for spectrum in cross:
        strength = np.abs(np.fft.ifft(spectrum, size, norm="forward")[lags])
        total += strength
        best = 1 + int(strength[1:-1].argmax())
        before, peak, after = strength[best - 1 : best + 2]
        vertex = (before - after) / (2 * min(before - 2 * peak + after, -np.finfo(np.float64).tiny))
        peaks.append((lags[best] + np.clip(vertex, -1, 1)) * step_s)
        heights.append(peak)
    delays_s = np.multiply(lags, step_s, dtype=np.float64)
    return Correlation(delays_s, total, times_s, np.array(peaks), np.array(heights) / (max(heights) or 1.0))


def _bins(frame: int, rate: float, band_hz: Band) -> tuple[NDArray[np.intp], Array]:
    """Return the indices and frequencies of the bins that cover a band. There is always at least one bin."""
    low = max(math.floor(band_hz[0] * frame / rate), -(frame // 2))
    high = min(math.ceil(band_hz[1] * frame / rate), (frame - 1) // 2)
    bins = np.arange(low, max(low, high) + 1)
    return bins, np.multiply(bins, rate / frame, dtype=np.float64)


def _pieces(first: int, stop: int, samples_each: int) -> Iterator[tuple[int, int]]:
    """Split a range of frames into pieces that fit into memory, each given as (first frame, count)."""
    step = max(1, _PIECE_SAMPLES // samples_each)
    return ((start, min(step, stop - start)) for start in range(first, stop, step))


def _hann(length: int) -> NDArray[np.float32]:
    return np.hanning(length + 1)[:-1].astype(np.float32)


def _power_of_two(least: float) -> int:
    return 1 << math.ceil(math.log2(max(least, 1.0)))
